//! What a Python program can see of the hook. `tests/generated` combines such cases at random.

use crate::support::{scripts, source};

/// `passes COMMAND...` expects "ok" as the last line. Without a journal, no recovery point saves a worker.
fn run(script: &str) {
    let prelude = r#"
        cd $MOSIX_ROOT
        export XDG_CACHE_HOME=$PWD/cache FREEZE_DIR=$PWD/missing
        unset PYTHONUNBUFFERED
        python=$(python)
        passes() { timeout 120 "$@" >out 2>said; [ "$(tail -n 1 out)" = ok ] || fail "$*: $(cat out said)"; }
        with_joblib() {
            $python -c 'import joblib; joblib.Parallel' 2>/dev/null || python=/usr/bin/python3
            $python -c 'import joblib; joblib.Parallel' || skip python3-joblib
        }
        unseen() {
            for case; do
                for command in '' 'mosrun --workers=3' 'mosrun --workers=3 --retry-tasks'; do
                    passes $command $python $data/unseen.py $case
                done
            done
        }
        on_one_cpu() { passes taskset -c $($python -c 'import os; print(min(os.sched_getaffinity(0)))') "$@"; }
        nested() { on_one_cpu mosrun --workers=3 -L -h $python $data/nested.py "$@"; }
        calls() { with_joblib; for case; do on_one_cpu mosrun --workers=6 -L -h $python $data/calls.py $case; done; }
        replaced() { for case; do passes mosrun --workers=2 -L -h --retry-tasks $python $data/replaced.py $case; done; }
    "#;
    scripts::playground(2, &format!("data={:?}{prelude}{script}", source("hook")));
}

#[test]
fn a_pool_has_no_further_child_and_no_traced_code() {
    run("unseen no_extra_child no_traced_file");
}

#[test]
fn by_default_the_library_starts_its_workers_unaided() {
    run("passes mosrun --workers=3 -L -h $python $data/unseen.py started_by_library");
}

#[test]
fn no_file_stays_open_that_the_workers_have_closed() {
    run("unseen closed_pipes dropped_pipe released_lock no_fd_remains");
}

#[test]
fn a_worker_flushes_only_its_own_output() {
    run("unseen only_own_output");
}

#[test]
fn a_thread_pool_may_take_its_size_from_a_process_pool() {
    run("unseen borrowed_sizes");
}

#[test]
fn a_program_may_enlarge_its_pool() {
    run("unseen enlarged; replaced added_worker");
}

#[test]
fn the_hook_neither_imports_nor_hides_the_programs_modules() {
    run("passes $python $data/neighbours.py");
}

#[test]
fn the_hooks_imports_leave_the_programs_modules_complete() {
    run("
        for case in own_packages dependencies dependencies_with_thread own_dependency; do
            passes mosrun --workers=2 $python $data/imports.py $case
        done
    ");
}

#[test]
fn the_path_of_the_standard_library_need_not_be_normalized() {
    run(r#"
        prefix=$($python -c 'import sys; print(sys.base_prefix)')
        for home in $prefix/lib/.. $prefix//. $(realpath --relative-to=. $prefix); do
            passes mosrun --workers=2 env PYTHONHOME=$home $python -X frozen_modules=off $data/imports.py single_os
        done
    "#);
}

#[test]
fn a_program_may_replace_the_thread_class() {
    run("on_one_cpu mosrun --workers=12 $python $data/unseen.py replaced_thread_class");
}

#[test]
fn the_programs_own_streams_are_unchanged() {
    run("unseen own_streams");
}

#[test]
fn a_pool_may_have_its_own_queue_for_results() {
    run("unseen own_results reused_results results_from_thread");
}

#[test]
fn terminate_ends_a_worker_that_ignores_sigterm() {
    run("passes mosrun --workers=3 $python $data/unseen.py survives_sigterm");
}

#[test]
fn terminate_returns_if_it_has_killed_a_worker_that_was_sending_a_result() {
    run("
        for case in killed_with_lock killed_with_own_lock killed_within_result; do
            passes mosrun --workers=3 $python $data/unseen.py $case
        done
        with_joblib; passes mosrun --workers=3 $python $data/unseen.py killed_with_joblibs_lock
    ");
}

#[test]
fn a_pool_may_be_joined_after_an_exception_in_terminate() {
    run("unseen interrupted_terminate");
}

#[test]
fn one_thread_may_join_a_pool_while_another_terminates_it() {
    run("unseen joined_during_terminate");
}

#[test]
fn join_does_not_wait_for_the_child_of_a_worker() {
    run("unseen join_ignores_grandchildren");
}

#[test]
fn a_pool_that_can_no_longer_grow_fails_instead_of_hanging() {
    run("nested with_pool with_executor with_missing_initializers");
}

#[test]
fn late_workers_end_if_the_program_has_killed_the_others() {
    run("nested with_terminated_workers");
}

#[test]
fn a_late_worker_of_a_spawning_executor_gets_the_state_of_its_submit() {
    run("nested with_later_changes with_recycled_worker with_two_tasks");
}

#[test]
fn a_late_worker_gets_no_variable_that_was_changed_while_it_was_spawned() {
    run("nested with_change_during_spawn");
}

#[test]
fn a_late_worker_gets_its_variables_although_an_audit_hook_refuses_ctypes() {
    run("nested with_refused_ctypes");
}

#[test]
fn a_late_worker_gets_its_variables_although_startup_code_sets_a_process_title() {
    run("nested with_process_title");
}

#[test]
fn the_startup_code_of_a_late_worker_sees_the_saved_variables() {
    run("nested with_startup_code with_frozen_program");
}

#[test]
fn a_late_worker_gets_its_variables_although_the_program_executes_it() {
    run("nested with_own_launchers");
    run("nested with_changes_beside_os_environ");
}

#[test]
fn a_variable_that_startup_code_may_have_derived_from_a_later_one_is_reset_with_a_warning() {
    run(r#"
        nested with_derived_variable
        grep -q 'change of DERIVED is undone' said || fail "$(cat said)"
    "#);
}

#[test]
fn a_late_worker_starts_although_the_program_has_replaced_os_environ() {
    run("nested with_replaced_os_environ");
}

#[test]
fn a_pool_with_a_large_environment_ends_although_a_late_worker_dies_at_once() {
    run("nested with_failed_start");
    run("nested with_failed_start_after_many_additions");
}

#[test]
fn an_executor_that_has_yet_to_grow_replaces_its_recycled_worker() {
    run("nested with_stale_idle_count");
}

#[test]
fn joblib_renews_or_enlarges_its_pool_as_on_all_cpus() {
    run("calls renewed after_timeout");
}

#[test]
fn a_delayed_worker_gets_the_directory_of_its_pools_start() {
    run("calls delayed");
}

#[test]
fn a_busy_worker_at_home_bypasses_the_broker() {
    run("calls at_home");
}

#[test]
fn a_task_is_repeated_if_its_worker_has_left_home_just_before() {
    run("calls leaves_home; grep -qx finished out || fail \"$(cat out)\"");
}

#[test]
fn a_replacement_is_a_new_worker() {
    run("replaced identities; with_joblib; replaced with_loky");
}

#[test]
fn loky_may_resize_its_pool_just_after_a_loss() {
    run("
        with_joblib
        for size in 1 3; do
            passes mosrun --workers=3 -L -h --retry-tasks $python $data/replaced.py resized $size replaced
            passes mosrun --workers=3 -L -h --no-survive $python $data/replaced.py resized $size broken
        done
    ");
}

#[test]
fn a_replacement_inherits_what_the_first_worker_did() {
    run("replaced first_state inherited_pipe redirected_pipe");
}

#[test]
fn a_replacement_inherits_what_a_later_worker_did() {
    run("replaced later_forks; with_joblib; replaced forked_loky");
}

#[test]
fn a_replacement_gets_the_initargs_of_the_lost_worker() {
    run("replaced same_initargs");
}

#[test]
fn an_executor_reports_a_loss_after_the_last_result() {
    run("replaced loss_after_last_result");
}

#[test]
fn no_future_or_worker_outlasts_a_failed_executor() {
    run(r#"
        unprotected() { passes mosrun --workers=2 -L -h --no-survive $python $data/replaced.py $1; }
        unprotected cancelled_future
        with_joblib; unprotected unwatched_worker_in_child; unprotected started_during_failure
    "#);
}

#[test]
fn a_thread_may_catch_the_report_of_a_loss() {
    run(r#"
        timeout 120 mosrun --workers=2 -L -h --no-survive $python $data/replaced.py caught_by_thread 2>said &&
            ! grep -q Traceback said || fail "$(cat said)"
    "#);
}

#[test]
fn a_loss_fails_a_program_that_leaves_its_executor_open() {
    run(r#"
        fails() {
            timeout 120 mosrun --workers=2 -L -h --no-survive $python $data/replaced.py $1 >out 2>said
            [ $? = 1 ] && grep -q 'output may be missing' said || fail "$1: $(cat out said)"
        }
        for case in unclosed closed_by_exit_handler closed_without_waiting closed_by_thread; do
            fails $case
            [ "$(echo $(cat out unflushed))" = "ok kept" ] || fail "$case: $(cat out unflushed)"
        done
        # Earlier versions do not shut a forked child's executor down.
        $python -c 'import sys; sys.exit(sys.version_info < (3, 9))' && fails unclosed_in_child
        with_joblib; fails unclosed_loky
    "#);
}

#[test]
fn a_loss_fails_a_program_that_reads_none_of_the_failed_futures() {
    run(r#"
        job() { timeout 120 mosrun --workers=2 -L -h --no-survive $python $data/replaced.py $1 >out 2>said; }
        job read_futures || fail "$(cat out said)"
        job unread_futures
        [ $? = 1 ] && [ -d finished ] && grep -q 'output may be missing' said || fail "$(cat out said)"
    "#);
}

#[test]
fn an_executor_ends_after_a_loss_although_large_tasks_wait() {
    run("[ -x /usr/bin/python3 ] && python=/usr/bin/python3; replaced loss_before_large_tasks");
}

#[test]
fn a_pool_with_other_internals_runs_unpatched_after_one_warning() {
    run("
        passes $python $data/renamed.py multiprocessing _quick_put _rlock _args _join_exited_workers
        passes $python $data/renamed.py concurrent _call_queue _adjust_process_count
        with_joblib; passes $python $data/renamed.py joblib _processes_management_lock
    ");
}
