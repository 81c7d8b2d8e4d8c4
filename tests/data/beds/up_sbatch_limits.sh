# Part of up_sbatch.sh: jobs outlive their allocations.
start pool 1 mos up --sbatch '-t 1 -c 1 -w host2' -- --workers=2 $lasting pool pool 100
await is_remote pool
await has_logged pool 2 "has left: its successor has started"
! grep frozen pool.log || fail "a successor was late"
! grep -r mos-key $dir || fail "Slurm has stored the secret"
echo "successors take over"

partition DOWN
await are_at pool "frozen frozen"
logs pool "has left: its time limit is near"
logs pool "1 job is pending (PartitionDown)"
partition UP
await is_remote pool
progresses pool
echo "workers wait for a late one"

# As at pre-emption, Slurm sends SIGCONT and SIGTERM to all processes.
scancel -t RUNNING
logs pool "has left: it has received a signal"
await is_remote pool
progresses pool
finish pool
lacks lost
lacks "node [5-9]"
is_over
echo "a cancelled job is replaced"

start limited 1 mos up --sbatch '-t 5' --cpu-hours 0.008 -- $lasting limited pool 10
await is_remote limited
await are_at limited frozen
logs limited "no more jobs are submitted, because the CPU hours are used up"
await has_jobs
me sbatch -Q -o /dev/null -t 5 --wrap "exec $(sed -n 's/.*yourself, submit: //p' limited.log)"
await is_remote limited
finish limited
is_over
echo "the CPU hours are kept"

start single 1 mos up --sbatch '-t 10' -- $lasting single single 100
await is_remote single
finish single
is_over
echo "a single process leaves the login node"
