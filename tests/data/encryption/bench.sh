# Compares a forwarded syscall and a migration with a bare kernel TLS connection: medians of three
# alternating runs. $1 is the mos binary. Without kernel TLS, run this through tests/data/beds/vm.sh,
# with VM_OPTIONS="-smp 2" for real time.
set -eu
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT
gcc -static -o "$dir/bench" "${0%/*}/bench.c"
MOS_LATE=never MOS_PLAYGROUND_ENCRYPTION=required "$1" playground -n 2 --no-balance -- sh -ec '
    cd "$0"; for run in 1 2 3; do ./bench bare >>bare; mosrun -L -h ./bench >>mos; done' "$dir"
median() { cut -d ' ' -f "$2" "$dir/$1" | sort -n | sed -n 2p; }
row() {
    echo "$(median mos "$2") $(median bare "$2")" |
        awk -v name="$1" '{ printf "%s: mos %s, bare %s, ratio %.2f\n", name, $1, $2, $1 / $2 }'
}
row "syscall (us)" 1
row "migration (MB/s)" 2
