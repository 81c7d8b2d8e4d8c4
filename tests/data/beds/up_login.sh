# What waits for a node instead of computing on node 1.
. "${scenario%/*}/up_joins.sh"
ln -s home-1 "$D/home-2"
bare_machine 2 /bin/sh 2001
cat >/run/bed/command.py <<'END'
import os, sys, threading, time
def work():
    end = time.monotonic() + float(sys.argv[1])
    while time.monotonic() < end and not os.path.exists("job.end"):
        sum(range(100_000))
if sys.argv[2] == "thread":
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
else:
    work()
END
are_frozen() { [ "$(me env MOSIX_ROOT="$(cat job.root)" mosps | awk '$5 == "P"' | wc -l)" = 2 ]; }
# waits SCRIPT: two of its processes are frozen, until a node joins.
waits() {
    rm -f job.go job.end
    start job 1 mos up --listen join -- sh -c "printf \$MOSIX_ROOT >job.root; until [ -e job.go ]; do sleep 0.3; done; $1"
    logs job "run this on it"
    start first 2 mos up --join join --cpus 2
    logs job "has joined"
    tell first TERM
    logs job "has left"
    touch job.go
    await are_frozen
    touch job.end
    start second 2 mos up --join join --cpus 2
    ended job 0
    lacks "computes on this machine"
    ended second
}

waits 'until [ -e job.end ]; do seq 20 | xargs -n 1 -P 2 /usr/bin/python3 /run/bed/command.py 1.5 first; done'
echo "short commands wait"

# Another user leaves them a fraction of one CPU.
cpu=$(awk '/^Cpus_allowed_list/ { print $2 + 0 }' /proc/self/status)
threaded="taskset -c $cpu /usr/bin/python3 /run/bed/command.py 1000 thread"
taskset -c "$cpu" sh -c 'while :; do :; done' & other=$!
waits "$threaded & $threaded; wait"
kill $other
echo "threads wait"
nothing_is_left 1 2
