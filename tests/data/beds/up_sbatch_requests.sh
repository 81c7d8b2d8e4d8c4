# Part of up_sbatch.sh: what is submitted, and when.
exits 127 mos up --sbatch '-p nowhere' -- true
says "sbatch: error: invalid partition"
exits 127 mos up --sbatch '-N 2' -- true
says "has several nodes"
exits 127 mos up --sbatch '-t 1' -- no-such-program
says "command not found"
exits 1 mos up --sbatch '-p nowhere'
[ ! -e .local/state/mos ] || fail "a node is left"
me mkdir -m 700 /run/home/tester/unshared
on 2 mount -t tmpfs none /run/home/tester/unshared
exits 127 mos up --sbatch '-w host2 -o failed' --listen unshared/file -- true
says "has ended without joining"
grep -q "does not share that directory" failed || fail "no reason"
is_over
echo "failures are reported"

partition DOWN
start waiting 1 mos up --sbatch "--comment='a; \$(touch expanded)'" --jobs 3 -- true
logs waiting "3 jobs are pending (PartitionDown)"
[ "$(squeue -h -o %k | uniq)" = 'a; $(touch expanded)' ] && [ ! -e expanded ] || fail "changed options"
tell waiting INT
ended waiting 130
has_jobs || fail "jobs are left"
partition UP
echo "Ctrl-C cancels the jobs"

# Only one job fits.
start pool 1 mos up --sbatch '-c 2 -w host2' --jobs 2 --idle-timeout 5s -- $lasting pool pool 10
await are_at pool "2 2 2 2"
await has_jobs PENDING RUNNING
echo "work begins with the first job"

touch pool.pause
logs pool "has left: it is idle"
await has_jobs
rm pool.pause
await is_remote pool
progresses pool
finish pool
is_over
echo "idle jobs are released and requested again"

exits 0 mos up --sbatch '-c 2' --jobs 2
exits 0 mos nproc
says_only 4
await shows "2 nodes with 4 CPUs"
start kept 1 mosrun --workers $lasting kept pool 10
await are_at kept "2 2 3 3"
finish kept
exits 0 mos down
is_over
echo "a cluster is kept"
