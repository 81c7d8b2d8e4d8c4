# Workers that fit neither at home nor all on their node. Machine 1 has a real memory limit. Needs root.
. "${scenario%/*}/up_joins.sh"
ln -s home-1 "$D/home-2"
bare_machine 2 /bin/sh 2001
group=$(dirname "$LIMIT_FILE")
echo $$ >"$group/cgroup.procs"
# node NAME OPTIONS...: a node outside that limit.
node() {
    echo $$ >"$group/../cgroup.procs"
    name=$1
    shift
    start "$name" 2 mos up --join join "$@"
    echo $$ >"$group/cgroup.procs"
}
limit() { echo "$1M" >"$LIMIT_FILE"; }
all() { yes "$1" | head -n "$2" | xargs; }
peak_kb() { awk '/^VmHWM/ { print $2 }' "/proc/$1/status"; }
have_grown() { [ "$(on 2 ps -C python3 -o rss= | awk -v mb="$2" '$1 > mb * 1024' | wc -l)" = "$1" ]; }

exits 127 env FREEZE_DIR=/no/such mos up --listen join -- true
says "cannot create files in /no/such (FREEZE_DIR)"

limit 1000
start pool 1 mos up --listen join -- --workers=8 $lasting pool pool 300
logs pool "run this on it"
node first --cpus 8
await have_grown 8 300
# A worker may have allocated before it first left.
for pid in $(cat pool.pids); do
    echo 5 >"/proc/$pid/clear_refs"
    peak_kb "$pid" >"peak-$pid"
done
tell first TERM
ended first 0
await are_at pool "$(all frozen 8)"
node second --cpus 8
await is_remote pool
progresses pool
for pid in $(cat pool.pids); do
    [ $(($(peak_kb "$pid") - $(cat "peak-$pid"))) -lt 50000 ] || fail "$pid was loaded at home"
done
finish pool
ended second 0
echo "eight workers wait on a small home"

limit 250
start large 1 mos up --listen join -- --workers=1 $lasting large pool 400
logs large "run this on it"
node first
await have_grown 1 400
tell first TERM
await are_at large frozen
tell large INT
ended large 130
echo "Ctrl-C ends a worker that is larger than home"

start turns 1 mos up --listen join -- --workers=2 $lasting turns pool 400
logs turns "run this on it"
node first
await have_grown 2 400
await test -s turns.lines
tell first TERM
await are_at turns "frozen frozen"
node second --memory 700
# The parent takes the results in order, so each worker must finish tasks.
await has_more_lines turns $(($(wc -l <turns.lines) + 8))
places turns | grep -q frozen || fail "both fit"
finish turns
lacks "computes on this machine"
echo "workers take turns"

limit 1000
mkdir small
mount -n -t tmpfs -o size=20m small small
start full 1 env FREEZE_DIR="$PWD/small" mos up --listen join -- --workers=1 --no-survive $lasting full pool 100
logs full "run this on it"
node first
logs full "warning: the processes have up to .* MB, but .*/small can take only 20 MB"
await have_grown 1 100
tell first TERM
ended first 0
logs full "cannot be frozen as its node leaves: No space to freeze"
node second
finish full
nothing_is_left 1 2
echo "a full disk is reported"
