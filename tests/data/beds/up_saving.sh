# mos up -C saves a pool, and later clusters with other nodes continue it.
. "${scenario%/*}/up_joins.sh"
cp "${scenario%/*}/saved_job.py" /run/bed
unset MOS_SSH
machine 2
machine 3
# The machines share a kernel, so each would count the processes of the others as its load.
sed 's/^procs_running .*/procs_running 1/' /proc/stat >/run/bed/stat
for m in 1 2 3; do on $m mount -n --bind /run/bed/stat /proc/stat; done
# A checkpoint would warn of the files that other tests have there.
mount -n -t tmpfs shm /dev/shm
# A user namespace can mount /proc only if one is fully visible.
mkdir /run/bed/proc
mount -n -t proc proc /run/bed/proc
taskset -cp "$(taskset -cp $$ | sed 's/.*[ ,-]//')" $$ >/dev/null
export MOS_PLACEMENT_TIMEOUT=30
runs_on() { me mos ps | grep " $1 .*saved_job"; }

# The job reopens its output in each restart.
me touch first.log
start first 1 mos up host2 --workers=3 -C run -- /usr/bin/python3 /run/bed/saved_job.py
await runs_on host2
progresses job
exits 127 mos up host3 --continue run
says "its job is still running, as process $(cat first.pid) "
exits 0 mos up --save run
says "saved in $PWD/run.1; to continue it, run: mos up host2 --continue $PWD/run$"
ended first 75
says "to continue it"
echo "it is saved and stopped"

start second 1 mos up host3 --continue run --save-on-term
await runs_on host3
progresses job
kill "$(cat second.pid)"
ended second 75
says "saved in $PWD/run.2"
lacks warning
echo "it continues on another node, until SIGTERM"

start third 1 mos up host2 -R run.2
is_protected() { me mos ps -w | grep " host2 .*saved_job" >"$D/out" && ! grep unprotected "$D/out"; }
me touch job.pause
await test -e job.paused
await is_protected
on 2 sh -c 'kill $(cat /tmp/mos-up-*/up.temporary /run/home/tester/tmp/mos-up-host2*/up.temporary 2>/dev/null)'
logs third "was lost"
rm job.pause
me touch job.end
ended third 0
cp first.log "$D/out"
says "^3 workers ran each task once$"
says "^mos ps works$"
echo "it survives the loss of a server"

nothing_is_left 1 2 3
[ ! -e .run.lock ] || fail "the lock file is left"
echo "nothing is left"
