# Runs a job with the obstacle $CASE, and again with the remedy that --summary gives for it.
# Home declares one CPU, and the server six or more.
cd "$D"
export XDG_CACHE_HOME="$D/cache" MOS_PROGRAMS=
# A wrapper in PATH would add a serial part.
python=$(python3 -c 'import sys; print(sys.executable)')
PATH=${python%/*}:$PATH
job="${scenario%/*}/obstacle_job.py"
# A job computes for four seconds on any machine. In a shorter one, start-up would be the obstacle.
export STEPS=$(python3 -c 'import time, timeit
print(int(8e6 / timeit.timeit("x = x * 48271 % 2147483647", "x = 1", time.process_time, 2_000_000)))')
cpus=$(($(nproc --all) * 3 + 3))

stop='pid=$MOSIX_ROOT/etc/mosix/var/mosd.pid; kill $(cat $pid); flock $pid true'
sh -c "$stop"
on2 sh -c "$stop"
[ "$CASE" != unlike ] || echo avx2 >node-2/etc/mosix/hidefeatures
mosd -f --cpus 1 >mosd-1 2>&1 &
# The server's own load must not slow down home.
[ "$CASE" != servers ] || pin="taskset -c $(python3 -c 'import os; print(max(os.sched_getaffinity(0)))')"
on2 ${pin-} mosd -f --cpus $cpus >mosd-2 2>&1 &
takes_workers() {
    mosrun --workers=3 --portable python3 -c 'import multiprocessing as mp, os, sys, time
def node(_): time.sleep(0.2); return os.open("/proc/self/whereami", os.O_CREAT)
sys.exit(not any(mp.get_context("fork").Pool().map(node, range(9))))'
}
waitfor takes_workers
# Without the hook, Python now sizes its pools for a home with one CPU.
echo 0 >online
case $CASE in option | path) mount -n --bind online /sys/devices/system/cpu/online ;; esac

protection=--no-survive
run() {
    name=$1
    shift
    mosrun --workers --summary=json $protection "$@" 2>"$name.log" || { cat "$name.log"; exit 1; }
}

# expect WORDS MEASURE: only the first run has these words in its obstacle, and the second does better.
expect() {
    python3 - "$@" <<'END'
import json, sys
words, measure = sys.argv[1:]
runs = [json.loads(open(name).readlines()[-1]) for name in ("before.log", "after.log")]
for it in runs:
    it["remote_seconds"] = sum(node["cpu_seconds"] for node in it["nodes"] if not node["home"])
    it["spare_cpu_seconds"] = -it["cpu_seconds"]
    print(it, file=sys.stderr)
before, after = runs
assert words in str(before["obstacle"]), "it was not recognized"
print("recognized")
assert after[measure] > before[measure] + abs(before[measure]) / 5, "the remedy did not help"
print("remedied")
END
}

case $CASE in
serial | threads | size)
    run before python3 "$job" $CASE
    run after python3 "$job" $CASE fixed
    case $CASE in
    serial) expect "computed alone" average_cpus ;;
    threads) expect "instead of threads" remote_seconds ;;
    size) expect "replace the fixed pool size" average_cpus ;;
    esac ;;
option)
    run before python3 -I "$job" plain
    run after python3 "$job" plain
    expect "option -I has disabled the hook" average_cpus ;;
path)
    run before env PYTHONPATH=/nowhere python3 "$job" plain
    run after sh -c 'PYTHONPATH=$PYTHONPATH:/nowhere exec python3 "$0" plain' "$job"
    expect "PYTHONPATH has disabled the hook" average_cpus ;;
start)
    run before python3 "$job" start
    run after python3 "$job" start fixed
    expect "importing modules" spare_cpu_seconds ;;
unlike)
    run before --no-portable python3 "$job" plain
    run after --portable python3 "$job" plain
    expect "with --portable" remote_seconds ;;
servers)
    # With autogroups, all processes of one session together get only the share of one worker.
    on2 $pin mosrun -L -h sh -c 'for _ in $(seq $0); do setsid sh -c "while :; do :; done" & done; wait' $cpus &
    is_busy() { [ "$(on2 pgrep -cx sh)" -gt $cpus ]; }
    waitfor is_busy
    run before python3 "$job" long
    on2 pkill -P "$(on2 pgrep -of 'while :')"
    waitfor takes_workers
    run after python3 "$job" long
    expect "other nodes were busy" average_cpus ;;
home)
    run before python3 "$job" writes
    run after python3 "$job" writes fixed
    expect "CPUs of this node" average_cpus ;;
link)
    tc qdisc add dev cable root tbf rate 15mbit burst 16k latency 200ms
    run before python3 "$job" data
    run after python3 "$job" data fixed
    expect "link was saturated" average_cpus ;;
recovery)
    on2 tc qdisc add dev cable root tbf rate 20mbit burst 16k latency 200ms
    protection=--survive
    run before python3 "$job" memory
    protection=--no-survive
    run after python3 "$job" memory
    expect "recovery points" average_cpus ;;
esac
