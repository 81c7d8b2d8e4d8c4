# A cluster for one command, over ssh.
. "${scenario%/*}/up_jobs.sh"
machine 2
machine 3
me mkdir tmp
export TMPDIR=$PWD/tmp
is_removed() {
    for m in 1 2 3; do waitfor has_no_process $m; done
    has_no_node 2 && has_no_node 3 && ! ls tmp | grep mos-up || fail "files remain"
}
# start NAME [OPTION...]: sets $up to the PID of mos up, which leads a process group.
start() {
    name=$1
    shift
    me setsid env --default-signal mos up "$@" host2 host3 -- -L --survive $pool $name >$name.out 2>&1 &
    shell=$!
    place $name 1 host3
    up=$(cat $name.up)
}
ends_with() {
    status=0
    wait $shell || status=$?
    cp $name.out "$D/out"
    [ $status = "$1" ] || fail "$name: status $status"
}

exits 0 mos up -- host2
start_job
migrate_job 2
echo input | exits 7 mos up host2 host3 -- sh -c 'cat; mosbatch -rhost3 hostname; echo $MOS_WORKERS; exit 7'
says_only "input host3 $((3 * $(me mos nproc) / 2))"
nodes_are 1 2
job_works still
end_job
exits 0 mos down
is_removed
echo "a standing cluster is not affected"

exits 0 mos up --summary unknown host2 -- sh -c 'setsid tail -f /dev/null & mosnative tail -f /dev/null &
    mos up host3 -- true; :'
says "^mos up: unknown: .*Could not resolve"
says "continuing with 2 nodes"
says "already runs in a cluster"
says "outlived the command: [0-9]* (tail)"
says "^mosrun: elapsed"
! pgrep -x tail || fail "a process remains"
exits 127 mos up unknown -- echo started
lacks started
exits 127 mos up -- true
says "no hosts"
exits 2 mos up --system host2 -- true
is_removed
echo "failures are reported"

# Only ssh is open on host 3.
on 3 ip rule add dport 24000 prohibit
ip rule add to 10.88.0.3 dport 24000 prohibit
start signals --port 24000
has_signals() { [ "$(grep ^SIG signals.out | xargs)" = "$*" ]; }
kill -STOP $up
kill -INT -$up
waitfor has_signals SIGINT
kill -CONT $up
kill -USR1 $up
waitfor has_signals SIGINT SIGUSR1
kill -INT $up
waitfor has_signals SIGINT SIGUSR1 SIGINT
touch signals.end
ends_with 0
says "sum 2470"
lacks lost
exits 0 env --default-signal --ignore-signal=CHLD,PIPE mos up host2 -- grep SigIgn /proc/self/status
says "^SigIgn:.*11000$"
is_removed
echo "each signal arrives once"

for group in "" -; do
    start killed$group
    kill -KILL $group$up
    ends_with 137
    is_removed
done
echo "SIGKILL leaves nothing"

crash() { on 3 sh -c 'pids=$(pgrep "^(mos|python)"); kill -STOP $pids; kill -KILL $pids || :'; }
me mos up host3 -- --no-survive -L -rhost3 /usr/bin/python3 -uc 'import signal; print(); signal.pause()' >plain.out 2>&1 &
name=plain shell=$!
waitfor grep -x "" plain.out
crash
waitfor grep "Lost communication" plain.out
ends_with 137
start lost
crash
waitfor grep "node 3 (host3.*was lost" lost.out
touch lost.end
ends_with 0
says "sum 2470"
cp "${scenario%/*}/../repeats/any_cluster.py" .
me mos up --retry-tasks host3 -- -L -h /usr/bin/python3 any_cluster.py 2 >retried.out 2>&1 &
name=retried shell=$!
waitfor grep -x waiting retried.out
crash
ends_with 0
says "repeating the task"
says "sum 3"
echo "a lost node is survived"

fill() { on 2 sh -c 'mount -n -t tmpfs -o size=4k full $0; echo >$0/file' "$1"; }
fill /tmp
exits 0 mos up host2 -- true
says_only ""
fill /var/tmp
fill /dev/shm
exits 0 mos up host2 host3 -- true
says "host2: cannot create a directory .*set TMPDIR"
# This includes the directory of the lost node.
is_removed
echo "full disks are avoided"
