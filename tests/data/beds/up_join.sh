# mos up --listen and --join. The nodes are on machine 2, which accepts no connections.
. "${scenario%/*}/up_joins.sh"
ln -s home-1 "$D/home-2"
bare_machine 2 /bin/sh 2001
me mkfifo input
start job 1 mos up --listen join --jobs 2 -- -L sh -c \
    'printf $MOSIX_ROOT >job.root; echo $$ >job.pids; echo "$MOS_WORKERS workers"; exec cat input'
logs job "run this on it: /run/bed/bin/mos up --join /run/home/tester/join"

[ "$(stat -c %a join)" = 600 ] || fail "the file is readable"
me sh -c 'umask 077; sed "s/^secret .*/secret mos-key-$(printf %064d 0)/" join >wrong; cp join open; chmod 640 open'
for case in "wrong:refused the secret" "open:other users have access" "missing:no such file"; do
    start refused 2 mos up --join "${case%:*}"
    ended refused 1
    says "${case#*:}"
done
echo "the secret is required"

start first 2 mos up --join join --cpus 3
logs job "^6 workers"
exec 7>input
start second 2 mos up --join join --cpus 1
logs job "node 3 (host2+3) has joined with 1 CPU"
! on 2 sh -c 'cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ' 2>/dev/null | grep -aq mos-key || fail "exposed"
run_on() {
    await me env MOSIX_ROOT="$(cat job.root)" mosmigrate --wait "$(cat job.pids)" "$1"
    echo "line $2" >&7
    logs job "^line $2"
    are_at job "$1" || fail "not on node $1"
}
run_on 3 one
run_on 2 two
echo "two nodes share a machine"

tell first TERM
ended first 0
logs job "node 2 (host2) has left: it has received a signal"
await_reuse
start third 2 mos up --join join --cpus 2
logs job "node 2 (host2) has joined with 2 CPUs"
run_on 2 three
echo "a node leaves, and its number is reused"

exec 7>&-
ended job 0
nothing_is_left 1 2
echo "nothing is left"
