//! Jobs that need more memory than their home has.

use mos::sys::abilities::is_at_least;

use crate::support::{require, scripts};

/// `limit_home MB` creates a memory cgroup, in which `small COMMAND &` runs a job.
const PRELUDE: &str = concat!(
    "data=",
    env!("CARGO_MANIFEST_DIR"),
    r#"/tests/data/memory
    cd $MOSIX_ROOT; python=$(python)
    export XDG_CACHE_HOME=$PWD/cache MOS_PROGRAMS=
    limit_home() {
        group=/sys/fs/cgroup/memory$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup) file=memory.limit_in_bytes
        [ -d $group ] || group=/sys/fs/cgroup/memory
        [ -d $group ] || group=/sys/fs/cgroup file=memory.max
        group=$group/mos-small-$$
        mkdir $group 2>/dev/null || skip "a memory cgroup (root)"
        remove_group() { kill -9 $(cat $group/cgroup.procs); rmdir $group; }
        trap 'until_ok remove_group' EXIT
        echo $1M >$group/$file || skip "a memory cgroup (root)"
        [ ! -e $group/memory.swap.max ] || echo 0 >$group/memory.swap.max
        [ ! -e $group/memory.memsw.limit_in_bytes ] || echo $1M >$group/memory.memsw.limit_in_bytes
    }
    small() { echo $BASHPID >$group/cgroup.procs && exec "$@"; }
    ends() { until_ok test ! -e /proc/$1; wait $1; }
    "#
);

fn run(script: &str) {
    scripts::playground(3, &format!("{PRELUDE}{script}"));
}

#[test]
fn a_return_that_can_never_fit_fails_with_its_reason() {
    run(r#"
        limit_home 64
        small mosrun $python $data/returns.py syscall 80 2>errors &
        ends $!; [ $? = 137 ] || fail "$(cat errors)"
        grep -q 'cannot return home (.*timer.*): it needs [0-9]* MB of memory.* of 64 MB' errors || fail "$(cat errors)"
    "#);
}

/// Each needs more than half of the memory.
#[test]
fn processes_take_turns_at_home() {
    run(r#"
        limit_home 200
        small mosrun $python $data/returns.py turns 100 >out 2>errors & job=$!
        until_ok grep 'waits to return home (.*timer.*): it needs' errors
        mosps -w | grep -q 'waits to return home' || fail "$(mosps -w)"
        touch unlock
        ends $job && [ "$(xargs <out)" = '0 0' ] || fail "$(cat out errors)"
    "#);
}

#[test]
fn a_worker_between_two_tasks_keeps_its_room() {
    run(r#"
        limit_home 200
        small mosrun $python $data/returns.py regrow 100 >out 2>errors & job=$!
        until_ok grep 'waits to return home' errors; touch unlock
        ends $job || fail "$(cat out errors)"
    "#);
}

#[test]
fn a_process_that_would_only_be_faster_at_home_stays() {
    run(r#"
        limit_home 64
        small mosrun $python $data/returns.py shared 80 >out & job=$!
        has_asked() { mosps -w | grep accesses/s; }
        until_ok has_asked; touch stop
        ends $job && grep -qx 2 out || fail "$(cat out)"
    "#);
}

#[test]
fn processes_that_need_home_for_shared_memory_say_so_and_take_turns() {
    run(r#"
        limit_home 160; mkdir turns
        small mosrun $python $data/returns.py sharers 80 >out 2>errors &
        ends $! && [ "$(xargs <out)" = '0 0' ] || fail "$(cat out errors)"
        grep -q 'runs slowly.*shared memory.*needs [0-9]* MB of memory at home' errors || fail "$(cat errors)"
    "#);
}

#[test]
fn sleeping_workers_leave_when_their_parent_grows() {
    let script = r#"
        limit_home 320
        small mosrun $python $data/growth.py $group/memory.stat 320 >out 2>errors &
        ends $! && [ $(grep -c '^[23]$' out) = 4 ] || fail "$(cat out errors)"
    "#;
    scripts::placing(&["-n", "3"], &format!("{PRELUDE}{script}"));
}

#[test]
fn only_an_order_brings_a_process_to_a_home_that_is_smaller_than_its_peak() {
    run(r#"
        limit_home 64
        small mosrun $python $data/returns.py shrunk 80 >out & job=$!
        until_ok test -e ready
        mos at 2 mosctl expel; at_node $job 3 || fail "$(mosps -w)"
        mosctl bring & bring=$!
        waits() { mosps -w | grep 'waits to return home: it needs [0-9]* MB'; }
        until_ok waits
        mosmigrate --wait $job home; ends $bring || fail bring
        touch stop; ends $job && grep -qx 0 out || fail "$(cat out)"
    "#);
}

#[test]
fn a_recall_for_a_writer_is_not_optional() {
    run(r#"
        limit_home 64; echo old >table
        small mosrun $python $data/returns.py mapped 80 2>errors & job=$!
        until_ok test -e ready
        echo new 1<>table
        grep -q 'cannot return home (a file that it maps is being written)' errors || fail "$(cat errors)"
        ends $job; [ $? = 137 ] || fail "$(cat errors)"
    "#);
}

/// A sibling at home has freed its memory, and spins until the process has run out of fds.
#[test]
fn a_last_chance_to_return_is_not_refused_on_an_estimate() {
    run(r#"
        limit_home 200
        small mosrun $python $data/returns.py fds 100 >out 2>errors &
        ends $! && [ "$(xargs <out)" = '0 0' ] || fail "$(cat out errors)"
    "#);
}

#[test]
fn a_process_returns_to_keep_its_protection_only_if_home_has_ample_room() {
    run(r#"
        limit_home 300
        for pair in 20:0 170:2; do
            small mosrun --survive $python $data/returns.py limit ${pair%:*} >out 2>errors &
            ends $! && grep -qx ${pair#*:} out || fail "$pair: $(cat out errors)"
        done
    "#);
}

#[test]
fn an_evicted_process_that_does_not_fit_goes_to_another_server() {
    run(r#"
        limit_home 64
        for option in -l --survive; do
            rm -f ready stop; mos at 2 mosctl noblock
            small mosrun $option $python $data/returns.py idle 80 >out & job=$!
            until_ok test -e ready
            mos at 2 mosctl expel & expel=$!
            until_ok at_node $job 3; wait $expel; touch stop
            ends $job && grep -qx 3 out || fail "$(cat out)"
        done
    "#);
}

#[test]
fn an_evicted_process_that_fits_nowhere_says_so_and_waits_for_a_server() {
    run(r#"
        limit_home 64; mos at 3 mosctl block
        small mosrun --survive $python $data/returns.py idle 80 >out 2>errors & job=$!
        until_ok test -e ready
        mos at 2 mosctl expel & expel=$!
        until_ok grep 'waits to return home (its node has evicted it): it needs [0-9]* MB' errors
        mos at 3 mosctl noblock; until_ok at_node $job 3; wait $expel; touch stop
        ends $job && grep -qx 3 out || fail "$(cat out errors)"
    "#);
}

#[test]
fn an_evicted_process_that_fits_nowhere_fails_after_the_outage_timeout() {
    run(r#"
        limit_home 64; mos at 3 mosctl block
        echo 0s >etc/mosix/outage-timeout
        small mosrun $python $data/returns.py idle 80 >out 2>errors & job=$!
        until_ok test -e ready
        mos at 2 mosctl expel & expel=$!
        ends $job; [ $? = 137 ] || fail "$(cat out errors)"
        grep -q 'cannot return home (its node has evicted it): it needs' errors || fail "$(cat errors)"
        wait $expel || fail "the eviction"
    "#);
}

#[test]
fn journals_are_in_tmpdir_unless_that_is_memory() {
    run(r#"
        [ $(stat -fc %T .) != tmpfs -a $(stat -fc %T /var/tmp) != tmpfs ] || skip "temporary files on a disk"
        mkdir scratch; unset FREEZE_DIR
        has_journal_in() { ls -l /proc/$job/fd | grep " $1/[^/]* (deleted)"; }
        for pair in $PWD/scratch:$PWD/scratch /dev/shm:/var/tmp /missing:/var/tmp; do
            TMPDIR=${pair%:*} mosrun --survive -2 sleep 1000 & job=$!
            until_ok has_journal_in ${pair#*:}
            kill $job; wait $job
        done
    "#);
}

#[test]
fn a_journal_in_memory_yields_to_the_program() {
    run(r#"
        limit_home 200
        FREEZE_DIR=/dev/shm small mosrun --survive $python $data/journal.py 2>errors & job=$!
        until_ok test -s child
        is_below() { [ $(awk '$1 == "shmem" { print $2 }' $group/memory.stat) -lt $(($1 << 20)) ]; }
        is_above() { ! is_below $1; }
        until_ok is_above 20
        touch grow; until_ok is_below 4; until_ok grep 'would not survive.*free memory' errors
        kill -9 $(mos at 2 mosps -V | awk '$1 ~ /^[0-9]+$/ { print $1 }')
        ends $job && grep -q 'cannot be recovered.*discarded' errors || fail "$(cat errors)"
    "#);
}

/// Six workers of 60 MB exist at once. The second run has a history of little CPU time.
fn fits_in_a_small_home(command: &str) {
    let script = format!(
        r#"{PRELUDE}
        limit_home 200; mosrun --portable true; MOS_PROGRAMS=$PWD/history
        for run in 1 2; do
            rm -rf started; mkdir started
            small mosrun --workers --no-survive {command} >out &
            is_over() {{ [ ! -e /proc/$! ] || grep '^oom_kill [1-9]' $group/memory.{{oom_control,events}} -qs; }}
            until_ok is_over
            [ $(grep -c '^[23]$' out) -ge 5 ] && wait $! || fail "run $run: $(cat out)"
        done"#
    );
    scripts::placing(&["-n", "3", "--cpus", "0", "--memory", "4000"], &script);
}

#[test]
fn a_pool_spares_a_small_home() {
    fits_in_a_small_home("$python $data/workers.py pool 6 60");
}

#[test]
fn workers_with_a_task_limit_leave_before_they_allocate() {
    fits_in_a_small_home("$python $data/workers.py limited 6 60");
}

/// A sibling fills home's only slot.
#[test]
fn the_template_of_a_pool_stays_in_a_small_home() {
    let script = r#"
        limit_home 200
        small mosrun --workers --retry-tasks $python $data/template.py >out 2>errors &
        ends $! && [ "$(cat out)" = here ] || fail "$(cat out errors)"
    "#;
    let options = ["-n", "3", "--cpus", "0", "--memory", "4000"];
    scripts::placing(&options, &format!("{PRELUDE}{script}"));
}

#[test]
fn forked_children_leave_before_they_allocate() {
    if require::that(is_at_least(5, 19), "Linux 5.19") {
        fits_in_a_small_home("$python $data/workers.py fork 6 60");
    }
}

#[test]
fn programs_leave_before_they_allocate() {
    fits_in_a_small_home("xargs -a <(seq 6) -P6 -n1 $python $data/workers.py single 6 60");
}

#[test]
fn the_summary_shows_peak_memory_and_names_a_shortage() {
    run(r#"
        limit_home 200
        small mosrun --summary $python $data/returns.py turns 100 >out 2>errors & job=$!
        until_ok grep 'waits to return home' errors; touch unlock; ends $job
        grep -q 'memory: *peak of 1[0-9][0-9] MB at home, [12][0-9][0-9] MB on node 2' errors || fail "$(cat errors)"
        small mosrun --summary $python $data/returns.py syscall 210 2>errors &
        ends $!; grep -q 'obstacle:.*lacked the memory' errors || fail "$(cat errors)"
    "#);
}

#[test]
fn the_summary_names_an_oom_kill_at_home() {
    run(r#"
        limit_home 64
        echo 'data = b"x" * (200 << 20)' >fill.py
        for command in "exec $python fill.py" "$python fill.py; exit 1"; do
            small mosrun --summary sh -c "$command" 2>errors &
            ends $!; grep -q 'obstacle: this node ran out of memory' errors || fail "$(cat errors)"
        done
        small mosrun --summary sh -c 'kill -9 $$' 2>errors &
        ends $!; grep -q elapsed: errors && ! grep -q obstacle: errors || fail "$(cat errors)"
    "#);
}
