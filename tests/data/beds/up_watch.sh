# Commands in a second terminal find a temporary cluster.
. "${scenario%/*}/up_jobs.sh"
machine 2
me mkdir private
# start NAME: the job has a TMPDIR that other commands do not know.
start() {
    me env TMPDIR="$PWD/private" mos up host2 -- -L $pool $1 >$1.out 2>&1 &
    place $1 1 host2
}
lists() { says "^ *$(head -n 1 $1.pids) .* 2  *here .* host2  *.*pool_job.py $1"; }

start one
one=$!
exits 0 mos ps
lists one
exits 0 mosps --json
lacks host2
exits 0 mos nproc
says_only $((2 * $(nproc)))
exits 0 mosctl status 2
says "^Host: *host2"
exits 0 mosmon --json
says 10.88.0.2
says '"host": *"host2"'
exits 0 mosmon
says "^ *2 10.88.0.2 .* host2$"
exits 0 mosq listall
# The machine may be too busy for a queued job to start by itself.
me sh -c 'echo $$ >queued.pid; MOSIX_ROOT=$(cat one.root) exec mosrun -q -L -2 true' &
waitfor test -s queued.pid
has_history() { me env MOSIX_ROOT="$(cat one.root)" mosq run "$(cat queued.pid)"; me script -qc "mosq history" /dev/null | grep " host2 " && ! me mosq history | grep host2; }
waitfor has_history
me sh -c 'echo $$ >web.pid; exec mosmon --web 18253' >web.out &
waitfor /usr/bin/python3 -c 'from urllib.request import *
assert b"10.88.0.2" in build_opener(ProxyHandler({})).open("http://127.0.0.1:18253/metrics").read()'
kill "$(cat web.pid)"
echo "views find it"

for command in "mosctl block" "mosmigrate $(head -n 1 one.pids) home" "mosq abort 1" "mosq wait"; do
    exits 1 $command
    says "^  MOSIX_ROOT=$(cat one.root)  # pid $(cat one.up): mos up host2 -- "
done
exits 0 mos ps
lists one
if [ "$users" != tester ]; then
    user=root
    exits 1 mos ps
    lacks MOSIX_ROOT
    user=tester
fi
exits 1 env SLURM_JOB_ID=7 mos nproc
echo "changes, other users and other jobs do not"

start two
two=$!
exits 1 mos ps
says "several clusters"
exits 0 env "$(grep -o 'MOSIX_ROOT=[^ ]*  .* two$' "$D/out" | cut -d ' ' -f 1)" mos ps
lists two
lacks "pool_job.py one"
exits 0 mos ps --help
# The directory and the daemon of this cluster remain.
agents=$(pgrep -P "$(cat two.up)" -f ^mos-agent)
agents="$agents $(pgrep -P "$agents" -f ^mos-agent)"
kill -STOP "$(cat two.up)" $agents
kill -KILL "$(cat two.up)" $agents
wait $two || :
test -S "$(cat two.root)/etc/mosix/var/mosd.sock"
exits 0 mos ps
lists one
echo "one of several is selected"

exits 0 mos up host2
exits 0 mos ps -A
lacks pool_job
lacks MOSIX_ROOT
exits 0 script -qec "mos ps" /dev/null </dev/null
says "showing the kept cluster"
says "MOSIX_ROOT=$(cat one.root) "
exits 0 mos down
touch one.end
wait $one
exits 1 env MOSIX_ROOT="$(cat one.root)" mos ps
says "the temporary cluster has ended"
echo "a kept cluster takes precedence"
