#!/bin/sh
# Compares mrc with ssh and sshfs. Usage, as root: tests/data/beds/mrc/bench.sh MOS_BINARY [MEBIBYTES]
set -eu
if [ -z "${scenario-}" ]; then
    here=$(dirname "$(readlink -f "$0")") scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    mkdir "$scratch/bin"
    ln -s "$(readlink -f "$1")" "$scratch/bin/mosrun"
    MEBIBYTES=${2:-1024} unshare --net --mount --pid --fork --kill-child --mount-proc \
        sh "$here/../sshd.sh" "$scratch" "$here/bench.sh" </dev/null
    exit
fi
. "${scenario%/*}/common.sh"
target 2
work root
# Both machines see /run, so sshfs reads the same files, in the opposite direction.
mkdir /run/data /run/data/small mounted
for n in $(seq 200); do head -c 4096 /dev/urandom >/run/data/small/$n; done
head -c "${MEBIBYTES}M" /dev/urandom >/run/data/large
printf 'Host far\nHostName host2\nProxyCommand python3 %s/delay.py %%h %%p 5\n' $T >~/.ssh/config
timed='start=$(date +%s%N); eval "$0" >/dev/null; echo $((($(date +%s%N) - start) / 1000000))'

# report LABEL OTHER prints the medians of the times in the files ours and theirs.
report() {
    median() { sort -n "$1" | awk '{ time[NR] = $1 } END { print time[(NR + 1) / 2] }'; }
    echo "$1: mrc $(median ours) ms, $2 $(median theirs) ms"
    rm ours theirs
}

# compare LABEL HOST COMMAND times a command in new mounts.
compare() {
    for round in 1 2 3; do
        mrc -r /run/data=/mnt -C /mnt "$2" sh -ec "$timed" "$3" >>ours
        sshfs "$2:/run/data" mounted
        (cd mounted; sh -ec "$timed" "$3") >>theirs
        umount -n mounted
    done
    report "$1" sshfs
}

mrc host2 true
for round in $(seq 11); do
    sh -ec "$timed" 'mrc host2 true' >>ours
    sh -ec "$timed" 'ssh host2 true' >>theirs
done
report "true, second run" ssh
compare "200 files of 4 KiB, 10 ms round trip" far 'cat small/*'
compare "one file of $MEBIBYTES MiB, no added delay" host2 'cat large'
