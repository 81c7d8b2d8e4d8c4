# Runs the commands of docs/tutorial.md with a lower LIMIT. The bed has installed mos already.
. "${scenario%/*}/up_jobs.sh"
page=${scenario%/*}/../../../docs/tutorial.md
# With one CPU, the job lasts long enough to be watched on any machine.
taskset -cp "$(taskset -cp $$ | sed 's/.*[ ,-]//')" $$ >/dev/null
machine 2
machine 3
# The machines share a kernel, so each would count the processes of the others as its load.
sed 's/^procs_running .*/procs_running 1/' /proc/stat >/run/bed/stat
for m in 1 2 3; do on $m mount -n --bind /run/bed/stat /proc/stat; done
export MOS_PLACEMENT_TIMEOUT=30
printf 'Host beta\nHostName host2\nHost gamma\nHostName host3\n' | me tee .ssh/config >/dev/null
PATH=/run/bed/bin:/usr/bin:$PATH

# block LANGUAGE N: the text of that code block.
block() { awk -v start='```'"$1" -v n="$2" '/^```/ { on = $0 == start && ++seen == n; next } on' "$page"; }
[ "$(grep -c '^```sh' "$page")" = 6 ] || fail "the page has other blocks than this test"
grep -qxF "$(block sh 1)" "${page%/*}/../README.md" || fail "the README installs differently"
block python 1 | sed 's/^LIMIT = .*/LIMIT = 1_500_000/' >primes.py
primes=114155

start() { me sh -ec "$(block sh "$1")" >job.out 2>&1 & job=$!; }
runs_on() { me mos ps | grep " $1  *python3 primes.py"; }
finish() {
    status=0
    wait $job || status=$?
    cp job.out "$D/out"
    [ $status = 0 ] || fail "status $status"
    says "^$primes$"
}

start 2
waitfor runs_on beta
waitfor runs_on gamma
echo "it runs"
exits 0 sh -ec "$(block sh 3)"
says "STAYS .*HOST"
says "^Job .*(primes.py)"
says 10.88.0.3
finish
says "^mosrun: CPU time"
echo "it can be watched"

start 4
waitfor runs_on gamma
exits 0 sh -ec "$(block sh 5)"
finish
says "node 3 (gamma, .*was lost"
says "(python3) was lost on gamma"
echo "it survives"

start 6
waitfor runs_on gamma
finish
for m in 1 2 3; do waitfor has_no_process $m; done
echo "it is kept"
