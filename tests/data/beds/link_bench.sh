#!/bin/sh
# Usage: tests/data/beds/link_bench.sh BINARY [gigabit|pool]
# Measures relayed links between two machines of one CPU each. Needs root. See docs/benchmarks.md.
if [ -z "${scenario:-}" ]; then
    binary=$(realpath -e "${1:?usage: $0 BINARY [gigabit|pool]}") && dir=$(mktemp -d) || exit
    trap 'rm -rf "$dir"' EXIT
    mkdir "$dir/bin"
    ln -s "$binary" "$dir/bin/mosrun"
    self=$(realpath "$0")
    CASE=${2:-gigabit} unshare --net --mount --pid --fork --kill-child --mount-proc \
        taskset -c 1 sh "${self%/*}/sshd.sh" "$dir" "$self"
    exit
fi
. "${scenario%/*}/up_common.sh"
machine 2
taskset -pc 0 $$ >/dev/null
export MOS_LATE=never
ratio() { awk -v unit="$4" "BEGIN { printf \"$1: %.1f / %.1f %s = %.2f\n\", $2, $3, unit, $2 / $3 }"; }
seconds() { start=$(date +%s.%N); exits 0 "$@"; awk "BEGIN { print $(date +%s.%N) - $start }"; }

# delay SECONDS: each machine sends its packets through delay.c.
delay() {
    gcc -O2 -DONE_WAY_SECONDS="$1" -o /run/bed/delay "${scenario%/*}/delay.c"
    ip link set port2 mtu 60000
    for m in 1 2; do
        on $m taskset -c $((m - 1)) /run/bed/delay >"$D/delay-$m" &
        waitfor test -s "$D/delay-$m"
        on $m sh -ec 'for it in lan relay; do ip link set $it mtu 60000 up; done
            cd /proc/sys/net/ipv4/conf
            echo 1 | tee all/forwarding relay/accept_local; echo 0 | tee */rp_filter
            ip route add 10.88.0.0/24 dev relay src 10.88.0.$0 table 7
            ip rule add priority 9 iif lo lookup 7' $m >/dev/null
    done
}
# path TEXT N...: creates the cluster after blocking the connections that machines N... open.
path() {
    for m in $2; do on $m ip rule add priority 1 dport 24000 prohibit; done
    exits 0 mos up --port 24000 host2
    says "$1"
}
# Sets $call (microseconds) and $rate (MB/s) to the medians of three runs.
measure() {
    for run in 1 2 3; do me mosrun -L -h /run/bed/bench; done >"$D/runs"
    call=$(cut -d ' ' -f 1 "$D/runs" | sort -n | sed -n 2p)
    rate=$(cut -d ' ' -f 2 "$D/runs" | sort -n | sed -n 2p)
}

if [ "$CASE" = pool ]; then
    delay 15e-3
    path "over TCP" 2
    cat >/run/bed/pool.py <<END
import multiprocessing, time
def work(_):
    end = time.process_time() + 5
    while time.process_time() < end:
        sum(range(1_000_000))
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(work, range(12), 1)
END
    # Natively, twelve tasks of 5 CPU seconds take at least 30 s on two CPUs.
    ratio "pool, ideal / mos" 30 "$(seconds mosrun -b /usr/bin/python3 /run/bed/pool.py)" s
else
    gcc -O2 -static -o /run/bed/bench "${scenario%/*}/../encryption/bench.c"
    delay 100e-6
    path "migrated" ""
    for m in 1 2; do echo off >"$(etc $m)/encryption"; done
    path "direct" ""
    measure
    direct=$call
    ratio "migration, direct / link" "$rate" 125 MB/s
    path "over TCP" 2
    measure
    ratio "syscall, TCP relay / direct" "$call" "$direct" us
    ratio "migration, TCP relay / link" "$rate" 125 MB/s
    exits 0 mos down
    path "over ssh" 1
    measure
    copy() { seconds sh -c "head -c $1 /dev/zero | ssh host2 'cat >/dev/null'"; }
    ratio "syscall, ssh relay / direct" "$call" "$direct" us
    ratio "migration, ssh relay / ssh cat" "$rate" "(300 / ($(copy 300MB) - $(copy 0)))" MB/s
fi
