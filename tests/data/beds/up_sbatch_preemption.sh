# Part of up_sbatch.sh: a job must end before its time limit.
has_new_step() { step=$(has_step) && [ "$step" != "$1" ]; }
is_preempted_early() {
    await has_step
    preempt
    PATIENCE=40 logs pool "has left: it has received a signal"
    await is_in_state "$urgent" RUNNING
}

start_pool '-t 60 -p cancel'
continues
await has_step
# As for --signal without and with "B:", and for all processes.
for options in "-s USR1" "-s TERM" "-f -s USR2"; do
    before=$(has_step)
    scancel $options "$(own_jobs RUNNING)"
    await has_new_step "$before"
done
scancel -b -s USR1 "$(own_jobs RUNNING)"
progresses pool
! grep "has left" pool.log || fail "a warning has ended the node"
echo "warning signals are survived"

is_preempted_early
scancel "$urgent"
continues
finish pool
is_over
echo "the grace time is used"

start_pool '-t 60 -p requeue --requeue'
continues
is_preempted_early
scancel "$urgent"
continues
finish pool
is_over
echo "a requeued job does not remain"
