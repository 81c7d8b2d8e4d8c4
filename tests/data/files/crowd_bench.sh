#!/bin/bash
# Usage, as root: crowd_bench.sh MOS [ROUNDS]
# Prints the seconds that an ordinary user's jobs take alone, and beside 5,000 idle processes of
# root or of the same user. Each of the 20 readers makes mos search for other users of its input.
set -eu
[ "$1" = --inside ] || exec unshare --pid --fork --kill-child --mount-proc --net "$0" --inside "$@"
ip link set lo up
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp "$2" "${0%/*}/../../bench/jobs/primes.py" "$work"
cd "$work"
head -c 100000 /dev/urandom >data
cat >jobs <<'END'
TIMEFORMAT=%R
time mosrun --workers /usr/bin/python3 primes.py 10 >/dev/null
time for _ in {1..20}; do mosrun -L -2 perl -e '1 while sysread STDIN, $_, 100' <data; done
END
chown -R 4711 .
as() { setpriv --reuid="$1" --regid="$1" --clear-groups env HOME="$work" TMPDIR="$work" "${@:2}"; }

echo "neighbors pool readers"
for _ in $(seq "${3:-3}"); do
    for row in none:0:0 root:0:5000 own:4711:5000; do
        IFS=: read -r name uid count <<<"$row"
        # shellcheck disable=SC2016
        coproc as "$uid" perl -e 'for (1..shift) { fork or <STDIN>, exit } syswrite STDOUT, "\n"; <STDIN>; 1 while wait > 0' "$count"
        crowd=$! input=${COPROC[1]}
        read -r <&"${COPROC[0]}"
        seconds=$(as 4711 ./mos playground -n 2 -- bash -e jobs 2>&1)
        echo "$name ${seconds//$'\n'/ }"
        exec {input}>&-
        wait $crowd
    done
done
