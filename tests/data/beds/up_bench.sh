#!/bin/sh
# Usage: tests/data/beds/up_bench.sh BINARY
# Times "mos up" of three empty hosts, including its migration tests, against one scp of the binary.
if [ -z "${scenario:-}" ]; then
    binary=$(realpath -e "${1:?usage: $0 BINARY}") && dir=$(mktemp -d) || exit
    trap 'rm -rf "$dir"' EXIT
    mkdir "$dir/bin"
    ln -s "$binary" "$dir/bin/mosrun"
    self=$(realpath "$0") as_user=
    [ "$(id -u)" = 0 ] || as_user="--user --map-current-user --keep-caps"
    unshare $as_user --net --mount --pid --fork --kill-child --mount-proc \
        sh "${self%/*}/sshd.sh" "$dir" "$self"
    exit
fi
. "${scenario%/*}/up_common.sh"
for number in 2 3 4; do machine $number; done
# Both sides use OpenSSH's default key exchange.
sed -i /KexAlgorithms/d /etc/ssh/ssh_config

milliseconds() {
    start=$(date +%s%N)
    exits 0 "$@" >&2
    echo $((($(date +%s%N) - start) / 1000000))
}
for round in 1 2 3 4 5; do
    milliseconds scp /run/bed/bin/mos host2:copy >>"$D/scp"
    rm "$D/home-2/tester/copy"
    milliseconds mos up host2 host3 host4 >>"$D/up"
    exits 0 mos down
    is_clean 2 3 4
done
sort -n "$D/scp" >"$D/sorted"
sort -n "$D/up" | paste - "$D/sorted" | awk '{ up[NR] = $1; scp[NR] = $2 } END {
    printf "mos up: %d ms (%d-%d), scp: %d ms (%d-%d), ratio of medians: %.2f\n",
        up[3], up[1], up[5], scp[3], scp[1], scp[5], up[3] / scp[3] }'
