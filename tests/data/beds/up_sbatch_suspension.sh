# Part of up_sbatch.sh: a job is suspended for longer than the home timeout.
start_pool '-t 60 -c 2 -w host2' --home-timeout 20s
continues
job=$(own_jobs RUNNING)
preempt
logs pool "Slurm has suspended job $job"
sleep 50
is_in_state "$job" SUSPENDED || fail "the job is not kept"
scancel "$urgent"
progresses pool
is_in_state "$job" RUNNING || fail "the job has ended"
finish pool
lacks lost
is_over
echo "an unprotected process waits"

protection=--survive
start_pool '-t 60 -c 2' --home-timeout 20s
continues
job=$(own_jobs RUNNING)
scontrol suspend "$job"
continues
is_in_state "$job" SUSPENDED || fail "the job is not kept"
touch pool.end
ended pool 0
# Slurm ends a suspended job with SIGKILL, which leaves the node's directory to the next node.
await has_jobs
rm -r tmp/mos-up-host[23]+*
is_over
echo "a protected process continues elsewhere"
