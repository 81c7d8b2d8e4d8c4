# mos up in Slurm jobs. Machine 1 is the controller and login node. Machines 2 to 9 run only slurmd,
# and share the home directory. Needs root.
. "${scenario%/*}/up_jobs.sh"
nodes="2 3 4 5 6 7 8 9"
dir=/run/slurm
mkdir $dir
export SLURM_CONF=$dir/slurm.conf MOS_SSH=false
cat >$SLURM_CONF <<END
ClusterName=bed
SlurmctldHost=$(hostname -s)(10.88.0.1)
AuthInfo=socket=$dir/munge
StateSaveLocation=$dir/state
SlurmdSpoolDir=$dir/%n
SlurmdPidFile=$dir/%n.pid
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
ProctrackType=proctrack/linuxproc
TaskPlugin=task/affinity
TaskProlog=$dir/prolog
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
DefMemPerCPU=500
NodeName=host[2-3] CPUs=4 RealMemory=4000
NodeName=host[4-9] CPUs=1 RealMemory=1500
PartitionName=all Nodes=ALL Default=YES
END
printf '#!/bin/sh\n[ ! -e /tmp/broken ]\n' >$dir/prolog
chmod 755 $dir/prolog
(umask 077; head -c 128 /dev/urandom >$dir/key)
munged --foreground --force --socket=$dir/munge --key-file=$dir/key --pid-file=$dir/munge.pid \
    --seed-file=$dir/munge.seed >"$D/munged" 2>&1 &
waitfor test -S $dir/munge
slurmctld -D >"$D/slurmctld" 2>&1 &
for m in $nodes; do
    ln -s home-1 "$D/home-$m"
    bare_machine $m /bin/sh 2001
    on $m slurmd -D >"$D/slurmd-$m" 2>&1 &
done
all_idle() { [ "$(sinfo -h -o %T)" = idle ]; }
waitfor all_idle

# submit NAME SCRIPT OPTION...: starts a batch job. finished NAME STATE: for says and lacks.
submit() (
    name=$1 script=$2
    shift 2
    me sbatch --quiet -J $name -o $name.out "$@" --wrap "$script"
)
has_ended() { [ -z "$(squeue -h -n "$1")" ]; }
finished() {
    waitfor has_ended "$1"
    cp "$1.out" "$D/out"
    [ "$(squeue -h -t all -n "$1" -o %T)" = "$2" ] || fail "$1 is not $2"
}
cat >sizes <<'END'
for node; do
    mosctl status $node --json | /usr/bin/python3 -c 'import json, sys
it = json.load(sys.stdin)["status"]
print(sys.argv[1] + ":", it["cpus"], "CPUs,", it["memory_total_bytes"] >> 20, "MB")' $node
done
echo "$MOS_WORKERS workers on $(hostname), $SLURM_NTASKS tasks"
END

exits 0 salloc -Q -N8 -n8 mos up -- sh sizes
says_only "8 workers on host2, 8 tasks"
[ ! -e .cache/mos/bin ] || fail "a shared binary was copied"
echo "eight nodes"

# Slurm checks time limits every 30 s, so other jobs run meanwhile.
submit late "mos up -- -L $pool late" -w 'host[8-9]' -t 5
place late 8 host9
scontrol update "JobId=$(squeue -h -n late -o %i)" TimeLimit=0

submit uneven "SLURM_LABELIO=1 mos up -- sh sizes host2 host4" -w host2,host4 -N2 -n4 --mem-per-cpu=300
finished uneven COMPLETED
says "4 workers on host2"
says "host2: 3 CPUs, 900 MB"
says "host4: 1 CPUs, 300 MB"
exits 0 salloc -Q -w host2,host4 --exclusive --mem=0 mos up -- sh sizes host2 host4
says "host2: 4 CPUs, 4000 MB"
says "host4: 1 CPUs, 1500 MB"
# A batch script is bound to all of the job's CPUs on its node, and so is the command.
bound="grep Cpus_allowed_list /proc/self/status"
submit bound "$bound" -w host2,host4 -N2 -n3
finished bound COMPLETED
exits 0 salloc -Q -w host2,host4 -N2 -n3 mos up -- mosnative $bound
says "^$(cat bound.out)$"
echo input | exits 7 salloc -Q -N1 mos up -- sh -c 'cat; srun echo own step; exit 7'
says input
says "own step"
echo "resources are those of the job"

for name in one two; do submit $name "mos up -- -L $pool $name" -w 'host[2-3]'; done
for name in one two; do place $name 2 host3; done
id_of() { squeue -h -n "$1" -o %i; }
exits 0 mos --job "$(id_of two)" ps
says " host3 .*pool_job.py two"
lacks "pool_job.py one"
scancel -n one
finished one CANCELLED
touch two.end
finished two COMPLETED
says_only "sum 2470"
echo "jobs share nodes"

# The cluster's home is not the job's first node.
submit watched "echo running; sleep infinity" -w 'host[2-3]'
waitfor grep running watched.out
id=$(id_of watched)
exits 1 mos --job "$id" ps
says "job $id is not running \"mos up"
me srun --jobid "$id" --overlap -N1 -n1 -w host3 mos up -- -L $pool watched >step.out 2>&1 &
step=$!
place watched 3 host2
exits 0 mos --job="$id" ps
says " host2 .*pool_job.py watched"
exits 0 script -qec "mos --job $id ps -w" /dev/null </dev/null
says " host2 .*pool_job.py watched"
me sh -c 'echo $$ >web.pid; exec mos --job $0 mon --web' "$id" >web.out 2>&1 &
waitfor grep Dashboard web.out
grep -q "ssh -L 8253:127.0.0.1:8253 host3" web.out
kill -INT "$(cat web.pid)"
exits 0 mos --job "$id" migrate --wait "$(head -n 1 watched.pids)" home
exits 2 mos --job "$id" down
user=root
exits 1 mos --job "$id" ps
says "belongs to another user"
user=tester
touch watched.end
wait $step || { cp step.out "$D/out"; fail "the step"; }
scancel "$id"
waitfor has_ended watched
exits 1 mos --job "$id" ps
says "job $id is not running$"
echo "a job is watched by its ID"

cat >saves <<'END'
trap '/bin/echo saved; exit' TERM
echo started
while :; do sleep 1; done
END
submit saves "exec mos up -- sh saves" -w host6
waitfor grep started saves.out
scancel -n saves
finished saves CANCELLED
says saved
# Without both processes of srun, Slurm does not end the step or its input.
submit killed "mos up -- -L $pool killed; sleep infinity" -w 'host[2-3]'
place killed 2 host3
on 2 sh -c 'pids="$0 $(pgrep -x srun)"; kill -STOP $pids; kill -KILL $pids' "$(cat killed.up)"
for m in 2 3; do waitfor has_no_process $m; done
scancel -n killed
echo "signals end the command"

cp "${scenario%/*}/warned_job.py" /run/bed
warned="-L -2 /usr/bin/python3 /run/bed/warned_job.py"
signals="USR1 USR2 HUP INT QUIT TERM ALRM URG XCPU"
submit warned "exec mos up -- $warned $signals" -w 'host[2-3]'
waitfor grep "on 2" warned.out
for signal in $signals; do
    scancel -s $signal -n warned
    scancel --batch -s $signal -n warned
    waitfor grep -x $signal warned.out
done
touch warned.end
finished warned COMPLETED
sed -i /^slurmstepd/d "$D/out"
says_only "on 2 $signals on 2"
echo "warning signals leave the nodes"

cat >typed <<'END'
[ $SLURM_PROCID = 0 ] || exit 0
mos up -- sh sizes
sbatch --quiet -J inner -o inner.out -N2 -n2 --wrap 'exec mos up -- sh sizes'
END
exits 0 srun -w 'host[2-3]' -n4 sh typed
says "^4 workers on host2"
finished inner COMPLETED
says "^2 workers"
submit idle "echo running; sleep infinity" -w 'host[2-3]' -n3
waitfor grep running idle.out
exits 0 srun --jobid "$(squeue -h -n idle -o %i)" --overlap -N1 -n1 mos up -- sh sizes
says "^3 workers"
scancel -n idle
echo "a shell in a step can start it"

second_network 2 3
exits 0 salloc -Q -w 'host[2-3]' mos up --interface ib0 -- mossetpe -r
says 10.99.0.3
lacks 10.88
echo "the network can be chosen"

# Only the first node has this binary.
on 2 cp /run/bed/bin/mos /tmp/mos
on 4 touch /tmp/broken
on 5 ip rule add dport 24000 prohibit
on 2 ip rule add to 10.88.0.5 dport 24000 prohibit
submit broken "/tmp/mos up --port 24000 -- sh sizes" -w 'host[2-5]'
finished broken COMPLETED
says "^mos up: host4: the job step failed (.*TaskProlog"
says "^mos up: host5: no connection on TCP port 24000"
says "^2 workers"
on 4 rm /tmp/broken
exits 127 salloc -Q -n1 env SLURM_HET_SIZE=2 mos up -- true
says heterogeneous
exits 127 srun -N1 -n2 mos up -- echo it ran
lacks "^it ran"
says "run it without srun"
echo "failures are reported"

submit lost "mos up -- -L --survive $pool lost" -w host2,host7 --no-kill
place lost 2 host7
scontrol update NodeName=host7 State=DOWN Reason=test
waitfor grep "node 2 (host7.*was lost" lost.out
touch lost.end
finished lost COMPLETED
says "sum 2470"
echo "a lost node is survived"

finished late TIMEOUT
for m in 1 $nodes; do waitfor has_no_process $m; done
# Slurm's SIGKILL can leave a directory, which the next job removes.
exits 0 salloc -Q -N7 mos up -- true
for m in 2 3 4 5 6 8 9; do has_no_node $m; done
echo "nothing is left"
