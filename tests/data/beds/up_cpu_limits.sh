# ulimit -t on the login node, and in the job. With ALL_LIMITS, also on the nodes, and the warnings.
. "${scenario%/*}/up_joins.sh"
ln -s home-1 "$D/home-2"
bare_machine 2 /bin/sh 2001
# Each argument is a number of CPU seconds to use, a node to migrate to, or "lift" to remove the limit.
cat >burn.py <<'END'
import os, resource, subprocess, sys, time
for step in sys.argv[1:]:
    if step.startswith("@"):
        while subprocess.run(["mosmigrate", "--wait", str(os.getpid()), step[1:]], capture_output=True).returncode:
            time.sleep(0.1)
    elif step == "lift":
        resource.setrlimit(resource.RLIMIT_CPU, (resource.RLIM_INFINITY,) * 2)
    else:
        end = time.process_time() + float(step)
        while time.process_time() < end:
            sum(range(100000))
print("finished")
END
burn="/usr/bin/python3 burn.py"

# The limits of the login node and of the nodes are in the syntax of prlimit.
# run LOGIN_LIMIT NODE_LIMIT NODES STATUS COMMAND...
run() {
    login=$1 on_nodes=$2 nodes=$(seq "$3") wanted=$4
    shift 4
    start job 1 prlimit --core=0 --cpu="$login" mos up --listen join -- -L "$@"
    logs job "run this on it"
    for node in $nodes; do start "node$node" 2 prlimit --cpu="$on_nodes" mos up --join join --cpus 1; done
    ended job "$wanted"
    for node in $nodes; do await test -s "node$node.status"; done
}

run 2 unlimited 1 0 $burn @2 3.2
says finished
lacks "(python3).*ulimit"
echo "an inherited limit counts only the time at home"

run 100 unlimited 1 137 prlimit --cpu=1 $burn @2 30
says "(python3) has reached the CPU time limit of 1 s (ulimit -t); it counts the time on all nodes"
echo "the job's own limit counts all"
[ -n "${ALL_LIMITS-}" ] || exit 0

# Slurm passes on the soft limit. The kernel of neither node sees that much time.
run 3:100 3:unlimited 2 152 $burn @2 2 @3 2.5
says "(python3) has reached the CPU time limit of 3 s (ulimit -t), which its allocation has"
echo "a limit that was passed on counts all"

run 2:100 2:100 1 0 prlimit --cpu=100: $burn @2 3.2
says finished
echo "a program may raise its soft limit"

run unlimited 2:unlimited 1 0 prlimit --cpu=unlimited $burn @2 3.2
says finished
run unlimited 2:unlimited 1 0 $burn @2 lift 3.2
says finished
says "warning: .*(python3) has passed the CPU time limit of 2 s (ulimit -t), which its allocation has as a soft limit"
run unlimited 2:unlimited 1 0 prlimit --cpu=100: $burn @2 3.2
run unlimited 1:2 1 137 $burn @2 3.2
run 100 2:unlimited 1 152 sh -c "prlimit --cpu=1 true; exec $burn @2 3.2"
echo "a program may lift a node's soft limit, although home has none"

run unlimited unlimited 1 0 -h /usr/bin/python3 -c 'import resource as r, signal as s
s.signal(s.SIGALRM, lambda *_: None); s.setitimer(s.ITIMER_REAL, 1e-4, 1e-4)
for _ in range(20000): r.setrlimit(r.RLIMIT_CPU, (1000, 1000))
s.setitimer(s.ITIMER_REAL, 0)'
echo "a signal does not interrupt a change of the limit"

run unlimited 2 1 0 $burn 2.5 @2 1
says finished
echo "a node's own limit counts only the time there"

# The node's kernel acts before the next report. Neither a return nor a recovery may follow.
for limit in 152,2:unlimited 137,2; do
    run 100 "${limit#*,}" 1 "${limit%,*}" --survive $burn @2 2.4
    says "(python3) has reached the CPU time limit of 2 s (ulimit -t), which its allocation has"
    lacks "finished\|lost\|resumed"
done
echo "a node's kernel is not evaded"

run 2 unlimited 1 137 $burn 30
says "warning: .*(python3) has used 1 s on this machine, .* will reach the CPU time limit of 2 s (ulimit -t)"
says "(python3) is about to be ended by the CPU time limit of 2 s (ulimit -t)"
echo "a process at home is warned"

start job 1 prlimit --core=0 --cpu=4 mos up --listen join -- -L -2 perl -e 'open F, "/dev/zero"; 1 while sysread F, $_, 1 << 20'
logs job "run this on it"
start node1 2 mos up --join join --cpus 1
logs job "warning: .*(mos-link) has used 2 s on this machine, .*may lose its remote processes"
tell job TERM
ended job
ended node1
echo "a process of mos is watched"

# The directory is on another filesystem than mos, so mos would be copied.
on 1 sh -c 'mkdir /run/small && mount -t tmpfs -o mode=1777,size=$(($(stat -Lc %s "$(command -v mos)") + 500000)) small /run/small'
for limit in unlimited,"little space is left" 5000000,"file too large"; do
    start job 1 prlimit --fsize="${limit%,*}" mos up --listen /run/small/join -- dd if=/dev/zero of=/run/small/result bs=1M count=1
    logs job "run this on it"
    on 1 sh -c 'cp -p /run/small/join /run/home/tester/join'
    start node1 2 mos up --join join --cpus 1
    ended job 0
    says "warning: cannot copy mos to .*: ${limit#*,}"
    ended node1
    on 1 rm /run/home/tester/join
done
echo "the copy of mos leaves room for results"

machine 3 /bin/sh 2001
on 3 sh -c 'prlimit --pid $(pgrep -o -x sshd) --cpu=600'
start job 1 env -u MOS_SSH prlimit --as=$((64 << 30)) mos up --via host3 --listen join -- true
logs job "run this on it"
tell job TERM
ended job
says "warning: host3: the CPU time limit of 600 s (ulimit -t) applies to the process that forwards"
says "warning: this machine's limit of .* (ulimit -v) also applies to processes on other nodes"
nothing_is_left 1 2 3
echo "other limits are named"
