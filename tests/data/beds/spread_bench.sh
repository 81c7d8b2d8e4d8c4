#!/bin/bash
usage="usage: $0 BINARY [pool] [make] [pipeline] [counter] [import] [headers] [find] [grep] [readers] [loopback] [gigabit]"
# Times "mosrun -b" on two one-CPU nodes, alternating with native runs and with another tool. All outputs must be equal.
# The default is these four cases on both links. Run it as root; it uses namespaces of its own.
#
#   case      native     other tool
#   pool      two CPUs   a running Dask cluster with one worker on each node
#   make      two CPUs   distcc
#   pipeline  two CPUs   socat, with the second stage placed on node 2
#   counter   one CPU    none
#
# The other cases measure file access. They run under "mosrun -L -2". Except for "readers", a second run is timed.
#
# "speed" is native time / time. "mos-first" has no usage history. The "-map" rows leave out the interpreter's startup, imports
# and connecting to Dask; they include starting the pool.
# Variables: ROUNDS (3), SIZE (100, in percent), PYTHON (python3; needs dask and distributed).
set -euo pipefail
self=$(realpath "$0")
export ROUNDS=${ROUNDS:-3} SIZE=${SIZE:-100} PYTHON=${PYTHON:-python3} LC_ALL=C
# Dask would otherwise compile its modules in every run.
unset PYTHONDONTWRITEBYTECODE

die() { echo "$*" >&2; exit 1; }
serve() { taskset -c "$@" >>servers.log 2>&1 & servers+=($!); }
await_port() {
    for _ in {1..600}; do [ -z "$(ss -Hltn sport = "$1")" ] || return 0; sleep 0.1; done
    die "nothing listens on port $1: $(tail servers.log)"
}

# Each prepare_CASE creates the inputs, and sets the shell command `job`. If the other tool is installed, it starts its servers
# and sets `peer_job`. For that tool, 127.0.0.1 is node 1, and connections to 127.0.0.2 cross the link.
prepare_pool() {
    cat >pool.py <<END
import multiprocessing, sys, time

def work(x):
    for _ in range($SIZE * 1000):
        x = x * 48271 % 2147483647
    return x

if __name__ == "__main__":
    if sys.argv[1:]:
        from distributed import Client
        client = Client(sys.argv[1])
        client.wait_for_workers(2, timeout=60)
        start = time.monotonic()
        print(client.gather(client.map(work, range(1, 201), pure=False)))
    else:
        start = time.monotonic()
        with multiprocessing.Pool(2) as pool:
            print(pool.map(work, range(1, 201)))
    with open("map-time", "w") as file:
        print(int((time.monotonic() - start) * 1e6), file=file)
END
    job="$PYTHON pool.py" peer=dask
    "$PYTHON" -c 'import distributed' 2>/dev/null || return 0
    serve 0 "$PYTHON" -m distributed.cli.dask_scheduler --host 0.0.0.0 --port 8786 --no-dashboard
    await_port 8786
    for node in 1 2; do
        serve $((node - 1)) "$PYTHON" -m distributed.cli.dask_worker 127.0.0.$node:8786 --host 127.0.0.$node \
            --nthreads 1 --no-nanny --no-dashboard
    done
    peer_job="$job 127.0.0.1:8786"
}

prepare_make() {
    for unit in {10..25}; do
        printf '#include <%s.h>\n' stdio stdlib string >unit$unit.c
        for n in $(seq $((SIZE / 5 + 1))); do
            echo "int f${unit}_$n(int *v, int n) { int s = $n; for (int i = 0; i < n; i++) for (int j = 0; j < i; j++)
                s += v[j] % $unit ? v[i] * j : printf(\"%d\", s / $n); return s; }"
        done >>unit$unit.c
    done
    printf 'CC = gcc\nCFLAGS = -O2\nall: %s\n\tcat $^ | cksum\n' "$(echo unit{10..25}.o)" >Makefile
    job="make -sB -j4" peer=distcc
    command -v distccd >/dev/null || return 0
    serve 1 distccd --daemon --no-detach --log-stderr --user nobody --listen 127.0.0.2 --allow 127.0.0.0/8 --jobs 2
    await_port 3632
    peer_job="DISTCC_DIR=$PWD DISTCC_FALLBACK=0 DISTCC_HOSTS='127.0.0.2/2 localhost/2' $job CC='distcc gcc'"
}

prepare_pipeline() {
    seq $((SIZE * 25000)) >input
    job="bzip2 <input | xz -T1 | cksum" peer=socat
    command -v socat >/dev/null || return 0
    serve 1 socat -t60 TCP-LISTEN:7000,bind=127.0.0.2,fork,reuseaddr 'EXEC:xz -T1'
    await_port 7000
    peer_job="bzip2 <input | socat -t60 - TCP:127.0.0.2:7000 | cksum"
}

prepare_counter() {
    gcc -O2 -o counter -xc - <<END
#include <stdio.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>
int main(void) {
    _Atomic long *counter = mmap(0, 8, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    int child = fork();
    for (long i = 0; i < $SIZE * 1500000L; i++)
        ++*counter;
    if (child && wait(0) == child)
        printf("%ld\n", *counter);
}
END
    job=./counter native_cpus=0
}

on_node_2() { job=$1 native_cpus=1 mode=--time-second options="-L -2"; }

prepare_import() { on_node_2 "$PYTHON -c 'import numpy; print(numpy.pi)'"; }

prepare_headers() {
    for n in {1..200}; do
        seq -f "int f${n}_%g(const char *name, long size);" 100 >h$n.h
        echo "#include <h$n.h>"
    done >unit.c
    on_node_2 "cc -isystem $PWD -c unit.c && echo compiled"
}

make_tree() {
    mkdir -p $(seq -f tree/%g $((SIZE * 5)))
    for directory in tree/*; do for n in {1..20}; do printf '%2000s\n' "$directory/$n" >"$directory/$n"; done; done
}
prepare_find() { make_tree; on_node_2 "find tree -name 7"; }
prepare_grep() { make_tree; on_node_2 "grep -rl tree/1/7 tree"; }

# Each run starts with an empty cache.
prepare_readers() {
    head -c $((SIZE * 5))M /dev/urandom >input
    sync input
    on_node_2 "for _ in 1 2 3 4 5 6 7 8; do cksum input & done; wait"
    mode=--time
}

# Sends all packets through delay.c, except those from 127.0.0.1 to itself.
delay_packets() {
    gcc -O2 -o delay "${self%/*}/delay.c"
    read -r < <(./delay)
    ip link set relay mtu 60000 up
    for setting in relay/{route_localnet,accept_local}=1 {relay,all}/rp_filter=0; do
        echo "${setting#*=}" >"/proc/sys/net/ipv4/conf/${setting%=*}"
    done
    ip route add 127.0.0.0/8 dev relay src 127.0.0.1 table 7
    ip rule add priority 1 from 127.0.0.1 to 127.0.0.1 lookup local
    ip rule add priority 2 iif lo lookup 7
    ip rule add priority 3 lookup local
    ip rule del priority 0
}

describe_link() {
    "$PYTHON" - "$1" <<'END'
import os, socket, statistics, sys, time

def exchange(address, size, count):
    server = socket.create_server((address, 0))
    near, far = socket.create_connection(server.getsockname()), server.accept()[0]
    child = os.fork()
    os.sched_setaffinity(0, {0 if child else 1})
    times, data = [], bytes(size)
    for _ in range(count):
        start = time.monotonic()
        if child:
            near.sendall(data), near.recv(1)
        else:
            far.recv(size, socket.MSG_WAITALL), far.send(b"x")
        times.append(time.monotonic() - start)
    os.wait() if child else os._exit(0)
    return statistics.median(times)

print(f"{sys.argv[1]}: round trip {exchange('127.0.0.2', 1, 200) * 1e3:.3f} ms",
      f"({exchange('127.0.0.1', 1, 200) * 1e3:.3f} ms within a node), {40 / exchange('127.0.0.2', 5_000_000, 5):.0f} Mbit/s")
END
}

# time_run SIDE COMMAND...: appends the time in microseconds to SIDE.us.
time_run() {
    local side=$1 start=${EPOCHREALTIME/./}
    timeout 120 "${@:2}" >output 2>errors </dev/null || die "$side: status $?: $(tail errors)"
    echo $((${EPOCHREALTIME/./} - start)) >>"$side.us"
    if [ -e map-time ]; then cat map-time >>"$side-map.us"; rm map-time; fi
    [ -e expected ] || cp output expected
    [ -s output ] && cmp -s output expected || die "$side: the output differs from the native output"
}

time_mos() {
    "$binary" playground -n 2 --cpus 0/1 -- env MOS_PROGRAMS="$PWD/history" "$self" $mode "$1" mosrun $options sh -c "$job" </dev/null
}

# Prints the median, minimum and maximum in seconds.
summary() { sort -n "$1.us" | awk '{ t[NR] = $1 / 1e6 } END { print (t[int((NR + 1) / 2)] + t[int(NR / 2) + 1]) / 2, t[1], t[NR] }'; }

measure() {
    local job peer= peer_job= native_cpus=0,1 mode=--time options=-b servers=()
    "prepare_$1"
    # Servers are stopped during the other runs, because idle Dask processes use CPU time.
    signal_servers() { [ -z "$peer_job" ] || kill "-$1" "${servers[@]}"; }
    [ -z "$peer_job" ] || taskset -c 0 sh -c "$peer_job" >errors 2>&1 || die "$peer: $(tail errors servers.log)"
    for round in $(seq "$ROUNDS"); do
        [ ! -t 2 ] || printf '  %s: round %d of %d\r' "$1" "$round" "$ROUNDS" >&2
        signal_servers STOP
        time_run native taskset -c $native_cpus sh -c "$job"
        [ "$round" != 1 ] || [ $mode != --time ] || time_mos mos-first
        time_mos mos
        signal_servers CONT
        [ -z "$peer_job" ] || time_run $peer taskset -c 0 sh -c "$peer_job"
    done
    signal_servers TERM
    for part in '' -map; do for side in native mos-first mos $peer; do
        [ ! -e "$side$part.us" ] || echo "$1 $side$part $(summary "$side$part") $(summary "native$part")"
    done; done | awk '{ printf "  %-9s %-14s %6.2f s (%.2f-%.2f)  speed %.2f\n", $1, $2, $3, $4, $5, $6 / $3 }'
    [ -z "$peer" ] || [ -n "$peer_job" ] || echo "  $1: $peer is not installed"
}

case ${1:-} in
--time) time_run "${@:2}" ;;
--time-second) "${@:3}" >/dev/null; time_run "${@:2}" ;;
--link)
    ip link set lo up
    [ "$2" = loopback ] || delay_packets
    describe_link "$2"
    for name in "${@:3}"; do (mkdir "$2-$name"; cd "$2-$name"; measure "$name"); done
    ;;
*)
    [ -x "${1:-}" ] || die "$usage"
    binary=$(realpath "$1") cases= links=
    for word in "${@:2}"; do
        case $word in
        pool | make | pipeline | counter | import | headers | find | grep | readers) cases+=" $word" ;;
        loopback | gigabit) links+=" $word" ;;
        *) die "$usage" ;;
        esac
    done
    PYTHON=$("$PYTHON" -c 'import sys; print(sys.executable)') scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    # distccd needs a temporary directory after it drops its privileges.
    cd "$scratch"; chmod 711 .; mkdir -m 1777 tmp
    export binary TMPDIR=$scratch/tmp
    for link in ${links:-loopback gigabit}; do
        unshare --net --pid --fork --kill-child --mount-proc "$self" --link "$link" ${cases:-pool make pipeline counter}
    done
    ;;
esac
