# Part of up_sbatch.sh: real jobs are stopped in the middle of their tasks, and continue to their native
# results. LIMIT_FILE is the memory limit of an empty cgroup.
cp "${scenario%/*}"/continued/* .
PATH=/usr/bin:$PATH
slurm="-t 30 -c 2 --mem 3500"
me touch first.log

# prepare CMD...: runs it natively, and closes the stages again.
prepare() {
    rm -f run.* .run.* result
    touch open.1 open.2 open.3
    me "$@" >expected
    rm -f open.* reached.* holding.* lines ./*.sum
}
# begin OPTIONS CMD...: the job prints to result, and keeps first.log as its standard error.
begin() {
    options=$1
    shift
    current=first
    start first 1 mos up --sbatch "$slurm" $options -C run -- sh -c 'exec "$@" >result' - "$@"
}
resume() {
    current=later
    start later 1 mos up --sbatch "$slurm" "$@" --continue run
}
has_remote_process() { me mos ps | grep " host[23] "; }
stop() {
    exits 0 mos up --save run
    ended $current 75
    is_over
}
expect_native_result() {
    ended $current 0
    cmp result expected || fail "another result: $(cat result)"
    is_over
}

stop_three_times() {
    prepare "$@"
    begin "" "$@"
    for stage in 1 2 3; do
        await test -e reached.$stage
        await has_remote_process
        stop
        resume
        touch open.$stage
    done
    expect_native_result
    echo "$*: stopped three times"
}
stop_three_times python3 grid.py
stop_three_times python3 lines.py
stop_three_times Rscript apply.R
stop_three_times make -sf pipes.mk

prepare python3 grid.py
begin -A1 python3 grid.py
await test -e run.1
touch open.1
await test -e reached.2
# The allocations are on the other machines, whose processes have other PID namespaces.
while pkill -KILL -u tester --ns $$ --nslist pid; do sleep 0.1; done
scancel -u tester
await has_jobs
touch open.2 open.3
resume
ended $current 0
cmp result expected || fail "another result: $(cat result)"
await has_jobs
rm -rf tmp/mos-* .cache/mos/join*
echo "it continues after a crash of its home"

# limited CMD...: what it starts has 1 GB.
limited() {
    echo $$ >"${LIMIT_FILE%/*}/cgroup.procs"
    "$@"
    echo $$ >"${LIMIT_FILE%/*}/../cgroup.procs"
}
are_holding() { [ "$(echo holding.* | wc -w)" = 8 ]; }
echo 1G >"$LIMIT_FILE"
prepare python3 large.py
limited begin "--jobs 2 --workers=8" python3 large.py
await are_holding
exits 0 mos up --save run
ended $current 75
limited resume --jobs 2
await has_remote_process
touch open.1
ended $current 0
cmp result expected || fail "another result: $(cat result)"
await has_jobs
echo "a job that is larger than its home continues"
