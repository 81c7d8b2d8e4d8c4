# Part of up_sbatch.sh: only squeue shows that a job will end early.
on 2 mount -n --bind /bin/false "$(command -v srun)"
start_pool '-t 60 -p cancel'
continues
! has_step || fail "a step has started"
echo "a node without a step joins"

preempt
logs pool "has left: its time limit is near"
scancel "$urgent"
continues
echo "its pre-emption is noticed"

job=$(own_jobs RUNNING)
scontrol update JobId="$job" TimeLimit=2
await has_logged pool 2 "has left"
continues
is_in_state "$job" COMPLETED || fail "the job has reached its limit"
finish pool
is_over
echo "a lowered time limit is noticed"
