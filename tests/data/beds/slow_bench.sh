#!/bin/sh
# Usage, as root: slow_bench.sh BINARY TASKS SECONDS [chatty]
# Times slow_pool.py on two one-CPU nodes, 30 ms and 50 Mbit/s apart. The tasks use a fixed CPU
# time, which gives lower bounds for the native runs.
if [ -z "${scenario:-}" ]; then
    set -eu
    self=$(realpath "$0") dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    mkdir "$dir/bin"
    "$1" --install "$dir/bin" >/dev/null
    shift
    POOL="$*" unshare -nmpf --kill-child --mount-proc sh "${self%/*}/two_machines.sh" "$dir" "$self"
    exit
fi
pin1="taskset -c 0" pin2="taskset -c 1"
. "${scenario%/*}/slow_common.sh"
start=$(date +%s.%N)
$pin1 mosrun -b python3 "${scenario%/*}/slow_pool.py" $POOL
echo "$start $(date +%s.%N) $POOL" | awk '{ time = $2 - $1; speed = $3 * $4 / time
    printf "%.1f s: %.2f of the speed of one CPU, %.2f of two\n", time, speed, speed / 2 }'
grep -e "link to" -e migrated mosd-1 || :
