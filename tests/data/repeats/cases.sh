cd $MOSIX_ROOT
# Without a journal, no recovery point can save a worker.
export XDG_CACHE_HOME=$PWD/cache FREEZE_DIR=$PWD/missing PYTHONPATH=$data/site
unset PYTHONUNBUFFERED
python=$(python) options=

# gives OUTCOME REPEATS POOL KIND
gives() {
    want=$1 repeats=$2; shift 2; case=$*
    rm -rf job; mkdir job
    (cd job; CASE=$case timeout 200 mosrun --workers=2 -L -h $options $python -B $data/job.py "$@") >out 2>said
    [ "$(tail -n 1 out)" = "$want" ] && [ $(grep -c 'repeating the task' said) = $repeats ] ||
        fail "$case: $(cat out said)"
}
says() { grep -qe "$1" said || fail "$case: no '$1' in: $(cat said)"; }
wrote() { [ "$(echo $(cat job/log))" = "$1" ] || fail "$case: $(cat job/log)"; }

use_joblib() {
    $python -c 'import joblib; joblib.Parallel' 2>/dev/null || python=/usr/bin/python3
    $python -c 'import joblib; joblib.Parallel' || skip python3-joblib
}

by_default() {
    use_joblib
    for kind in first moves maps asks_location; do gives right 1 remote_loky $kind; done
    gives right 1 remote_loky printed
    [ $(grep -c finished out) = 1 ] || fail "$(cat out)"
    options=--summary gives right 1 remote_loky wrote_before
    wrote 0; says 'repeated: 1 task'
}

other_pools() {
    for pool in pool spawn_pool limited_pool; do gives WorkerLostError 0 $pool first; says --retry-tasks; done
    for pool in pool limited_pool; do gives WorkerLostError 0 $pool later; says --retry-tasks; done
    for kind in first later; do gives BrokenProcessPool 0 executor $kind; says --retry-tasks; done
    grep -q 'or --retry-tasks to repeat' said || fail "$(cat said)"
}

with_joblib() {
    use_joblib
    gives right 1 joblib later
    gives right 1 loky later
    for kind in exit_handler finalizer initializer_module; do gives TerminatedWorkerError 0 loky $kind; done
}

# refuses KIND
refuses() { gives TerminatedWorkerError 0 remote_loky $1; }

refusals() {
    use_joblib
    for kind in writes writes_at_home initializer; do refuses $kind; wrote 1; done
    for kind in stores reads_pipe reads_fifo buffered; do refuses $kind; done
}

hidden_effects() {
    use_joblib
    refuses reloads; wrote '1 1'
    refuses flushed_by_import
    [ $(grep -c unfinished out) = 1 ] || fail "$(cat out)"
}

hidden_output() {
    options=--retry-tasks
    for kind in native_file compressed child thread used_proxy; do gives WorkerLostError 0 pool $kind; done
    gives right 1 pool unused_proxy
    gives right 1 spawn_pool opened_by_import; wrote finished
    gives right 1 spawn_pool second_buffer
    [ $(grep -c finished out) = 1 ] || fail "$(cat out)"
    options=; use_joblib
    for kind in installed_handler log_records duplicate; do refuses $kind; done
}

failed_migration() {
    use_joblib
    refuses writes_after_staying; wrote 1
}

replacements() {
    use_joblib
    gives right 1 remote_loky replacement_at_home
    gives TerminatedWorkerError 1 remote_loky replacement_exits; says 'instead of repeating'
}

on_request() {
    options=--retry-tasks
    for pool in pool executor spawn_pool; do gives right 1 $pool writes; wrote '1 1'; done
    gives right 1 limited_pool later
    gives right 1 pool first
    gives right 1 pool buffered; wrote 0
    for kind in half_sent writes_before_loss installed_handler; do gives right 1 pool $kind; done
    gives right 1 pool large
    mosrun --retry-tasks true 2>&1 | grep -q 'needs --workers' || fail "without --workers"
}

cut_files() {
    options=--retry-tasks
    gives right 1 pool creates_files
    for name in new empty absolute in_directory; do
        [ "$(cat job/$name)" = whole ] || fail "$name: $(cat job/$name said)"
    done
    says 'removed the incomplete [^;]*/new'
    for name in existing placeholder shared linked of_child; do
        [ -e job/$name ] && ! grep -qx whole job/$name || fail "$name: $(cat said)"
        says "; [^;]*/$name\\b[^;]* may be incomplete"
    done
    grep -q parent job/shared || fail "$(cat job/shared)"
    ! grep -q '/out\b\|/closed' said && ! ls -A job | grep -q '^\.' || fail "$(cat said; ls -A job)"
    # These files are not those of the lost task.
    gives right 1 pool buffered; wrote 0; says '/log may be incomplete'
    gives right 1 pool initializer_file; wrote 'started started'
}

failures() {
    options=--retry-tasks
    gives WorkerLostError 2 pool always; says 'lost 3 times'
    gives BrokenProcessPool 0 executor crashes
    TMPDIR=$PWD/missing gives WorkerLostError 0 pool large; says 'could not be stored'
}

# Node 2 stops answering, and so sends nothing that would end its connections.
silence() {
    nft 'add table t; add chain t c { type filter hook input priority 0; }' || fail nft
    node=$(address 2)
    mosrun --workers=2 -L -h --retry-tasks $python $data/any_cluster.py 2 >out 2>said & job=$!
    until_ok grep waiting out
    nft "add rule t c ip saddr $node drop; add rule t c ip daddr $node drop"
    until_ok grep 'sum 3' out; wait $job || fail "$(cat said)"
    says 'repeating the task'; nft delete table t
}

without_a_loss() {
    for options in '' --retry-tasks; do
        timeout 200 mosrun --workers=2 -L -h $options $python $data/native.py >out 2>&1 && [ ! -s out ] ||
            fail "$options: $(cat out)"
    done
}
