#!/bin/sh
# bench.sh MOS: the cost of intercepted syscalls, with and without WAIT_KILLABLE_RECV.
set -eu
mask=$(mktemp)
trap 'rm -f "$mask"' EXIT
gcc -o "$mask" "$(dirname "$0")/mask.c"
echo "with the flag:"
"$1" bench open away-getppid away-read
echo "without the flag:"
"$mask" "$1" bench open away-getppid away-read
