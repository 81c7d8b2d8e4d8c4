# Part of up_sbatch.sh: Slurm provides no jobs for a while.
start_pool '-t 60 -w host2'
continues

partition DRAIN
dismiss
logs pool "partition not available.*mos keeps trying"
partition UP
continues
echo "a drained partition is awaited"

touch $dir/limited
dismiss
logs pool "violates accounting/QOS policy.*mos keeps trying"
rm $dir/limited
continues
echo "a limit on submissions is awaited"

stop_controller
progresses pool
dismiss
await are_at pool frozen
logs pool "Unable to contact slurm controller.*mos keeps trying"
start_controller
continues
finish pool
is_over
echo "the controller is awaited"

partition DOWN
start waiting 1 mos up --sbatch '-t 60' -- true
logs waiting "1 job is pending"
stop_controller
tell waiting INT
ended waiting 130
says "a background process cancels the jobs"
# With -R, the partition stays down.
start_controller -R
is_over
is_in_state "$(squeue -h -t all -o %i | sort -n | tail -n 1)" CANCELLED || fail "the job has run"
echo "jobs are cancelled after an outage"
