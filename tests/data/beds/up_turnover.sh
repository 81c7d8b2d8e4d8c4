# Nodes of mos up --listen reach their time limits, fail and lose their home.
. "${scenario%/*}/up_joins.sh"
for m in 2 3; do
    ln -s home-1 "$D/home-$m"
    bare_machine $m /bin/sh 2001
done
went_home() { grep -E "process ($(paste -sd '|' "$1.pids")) .*migrated from .* to node 1 " "$(cat "$1.root")/etc/mosix/var/mosd.log"; }

start pool 1 mos up --listen join --jobs 2 -- $lasting pool pool 30
logs pool "run this on it"
start first 2 mos up --join join --cpus 1 --time-limit 50s
await are_at pool "2 2"
start second 3 mos up --join join --cpus 2
ended first 0
logs pool "node 2 (host2) has left: its time limit is near"
are_at pool "3 3" || fail "not on the other node"
await_reuse
# It gets the signal before it has heard of the new node.
tell second STOP
start third 2 mos up --join join --cpus 2
logs pool "node 2 (host2) has joined with 2 CPUs"
tell second TERM
tell second CONT
# nsenter stops with its child.
pkill -CONT -x nsenter
ended second 0
are_at pool "2 2" || fail "not on the newest node"
! went_home pool || fail "a worker has passed through home"
echo "guests move to other nodes"

tell third TERM
await are_at pool "frozen frozen"
logs pool "frozen until a node has room"
start fourth 3 mos up --join join --cpus 2
await is_remote pool
progresses pool
echo "without a node they are frozen"

kill -KILL "$(cat "$(cat pool.root)/etc/mosix/var/mosd.pid")"
on 3 kill -KILL "$(cat tmp/mos-up-host3+*/etc/mosix/var/mosd.pid)"
logs pool "mosd had died, and was restarted"
tell fourth TERM
ended fourth 0
await are_at pool "frozen frozen"
start fourth 3 mos up --join join --cpus 2
progresses pool
finish pool
lacks "lost"
ended fourth 0
echo "mosd is restarted"

start single 1 mos up --listen join -- $lasting single single 30
logs single "run this on it"
start first 2 mos up --join join
await test -s single.pids
await me env MOSIX_ROOT="$(cat single.root)" mosmigrate --wait "$(cat single.pids)" 2
progresses single
tell first TERM
await are_at single frozen
tell single INT
ended single 130
says KeyboardInterrupt
echo "Ctrl-C ends a frozen job"

start locked 1 mos up --listen join -- -L --no-survive $lasting locked single 1
logs locked "run this on it"
start first 2 mos up --join join
logs locked "(python3) computes on this machine: it is locked"
echo "computing at home is reported"

await me env MOSIX_ROOT="$(cat locked.root)" mosmigrate --wait "$(cat locked.pids)" 2
progresses locked
on 2 kill -KILL $(on 2 pgrep '^(mos|exe$)') 2>/dev/null || true
ended locked 137
says "node 2 (host2) was lost"
says "process .* was lost on host2"
echo "a killed node is reported"

start cut 1 mos up --listen join --home-timeout 40s -- --workers=1 $lasting cut pool 1
logs cut "run this on it"
start first 2 mos up --join join
await are_at cut 2
progresses cut
ip link set port2 down
sleep 10
ip link set port2 up
on 2 ss -K -t dst 10.88.0.1 >/dev/null 2>&1 || true
progresses cut
await are_at cut 2
[ ! -e first.status ] || fail "a short outage has ended the node"
start second 3 mos up --join join
logs cut "node 3 (host3) has joined"
ip link set port3 down
ended second 1
says "node 1 has been unreachable for 40 s"
ip link set port3 up
logs cut "node 3 (host3) was lost"
kill -KILL "$(cat cut.pid)"
ended first
rm -r join mos-for-join
nothing_is_left 1 2 3
echo "a node without a home ends"

exits 0 mos up --listen join
exits 1 mos up --listen other
says "already keep a cluster"
exits 1 mos up host2
says "hosts cannot be added"
start kept 1 mosrun --workers=2 $lasting kept pool 30
await are_at kept "frozen frozen"
await shows "2 processes are frozen"
exits 1 mos down
says "is frozen"
start first 2 mos up --join join --cpus 3
await are_at kept "2 2"
exits 0 mos nproc
says_only 3
exits 0 mos down
ended first 0
progresses kept
finish kept
nothing_is_left 1 2
[ ! -e .local/state/mos ] || fail "the node is left"
echo "a kept cluster is removed"
