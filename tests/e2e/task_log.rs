//! A pool's worker repeats the tasks since its last recovery point after a loss, or fails.

use crate::support::scripts::with_all;
use crate::support::{Scratch, source};

/// `run CASE OPTION...` runs `tasks.py`. `survives` expects a replay, and `fails` a message.
const PRELUDE: &str = r#"
cd $MOSIX_ROOT
export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
export NODE_DIES="kill -9 \$(pgrep -f '^mos-host' -P \$(pgrep -d, -P $PPID))"
run() { case=$1; shift; : >$MOS_LOG_FILE; mosrun --workers=1 -h "$@" $(python) $data/tasks.py $case >out 2>errors; }
finishes() { run "$@" && [ "$(tail -1 out)" = ok -a ! -s errors ] || fail "$case: $(cat out errors)"; }
survives() { finishes "$@"; grep -q 'end of the replay' $MOS_LOG_FILE || fail "$case: nothing was repeated"; }
fails() { ! run $1 -L && grep -q "$2" errors && ! grep -q AssertionError errors || fail "$case: $(cat out errors)"; }
"#;

fn with_variables(variables: &[(&str, &str)], text: &str) {
    let scratch = Scratch::new("task-log");
    let log = scratch.path().join("log");
    let log = [
        ("MOS_LOG", "mos::recovery=debug"),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
    ];
    let script = format!("data={:?}{PRELUDE}{text}", source("recovery"));
    with_all(
        &[&log, variables].concat(),
        &["-n", "3", "--no-balance"],
        &script,
    );
}

/// Whether the budget allows a point instead of an entry depends on the machine's speed and load.
fn with_only_required_points(text: &str) {
    with_variables(&[("MOS_FAULT", "recovery.omissible")], text);
}

#[test]
fn a_worker_keeps_its_state_through_a_loss_in_a_burst() {
    with_only_required_points(
        r#"
        survives burst -L; [ $(head -1 out) = here ] || fail "it has stayed at $(cat out)"
        points=$(grep -c 'point of .*Ok' $MOS_LOG_FILE); [ $points -lt 20 ] || fail "$points points"
        survives "burst spawn" -L; survives executor -L
        "#,
    );
}

#[test]
fn a_recovered_worker_survives_another_loss() {
    with_only_required_points(
        r#"
        survives twice -l
        [ $(grep -c 'end of the replay' $MOS_LOG_FILE) = 2 ] || fail "$(cat $MOS_LOG_FILE)"
        "#,
    );
}

#[test]
fn tasks_may_read_files_create_threads_and_rewrite_much_memory() {
    with_only_required_points(
        "for case in inputs touched_directory threads large; do survives $case -L; done",
    );
}

#[test]
fn a_new_thread_ends_without_a_point() {
    with_only_required_points("finishes ended_threads -L");
}

#[test]
fn threads_repeat_their_requests_in_the_logged_order() {
    with_only_required_points("survives interleaved -L");
}

#[test]
fn transfers_on_a_busy_pipe_are_logged() {
    with_only_required_points("survives busy_pipe -L");
}

#[test]
fn output_that_cannot_be_undone_is_logged() {
    with_only_required_points(
        r#"
        survives shared_file -L; survives shared_pipe -L; finishes duplicate_offset -L
        finishes blocked_terminal -L
        fails irreproducible_output "a repeated task has behaved differently"
        "#,
    );
}

#[test]
fn any_process_logs_its_threads_and_contended_output() {
    with_only_required_points(
        r#"
        survives contended_file -L; grep -q 'replay of 2 requests' $MOS_LOG_FILE || fail "$(cat $MOS_LOG_FILE)"
        rm lost; finishes idle_sibling -L
        "#,
    );
}

#[test]
fn a_log_outlasts_the_copy_of_the_memory_at_home() {
    with_only_required_points(
        r#"
        survives discarded -l; grep -q 'home copy of' $MOS_LOG_FILE || fail "$(cat $MOS_LOG_FILE)"
        "#,
    );
}

#[test]
fn a_signal_follows_the_repeated_tasks() {
    with_only_required_points("survives signalled -L");
}

#[test]
fn a_command_is_not_repeated() {
    with_only_required_points("survives command -L; survives running_command -L");
}

#[test]
fn a_recovery_fails_if_an_input_has_changed() {
    with_only_required_points(
        r#"
        fails changed_file '"inputs/data" has changed since a finished task read it'
        fails changed_directory '"inputs" has changed since a finished task read it'
        "#,
    );
}

/// The worker returns home when its lease is broken, unless its node has died by then.
#[test]
fn a_repeated_task_never_sees_later_contents_of_a_mapping() {
    with_only_required_points(
        r#"
        finishes changed_shared_memory -L
        for case in changed_mapping reused_mapping; do
            run $case -L || grep -q "has changed since a finished task" errors || fail "$case: $(cat errors)"
        done
        "#,
    );
}

#[test]
fn a_recovery_fails_at_another_result_and_before_a_new_effect() {
    with_only_required_points(
        r#"
        fails irreproducible "a repeated task has given another result"
        fails new_effect "a repeated task has behaved differently"
        [ ! -e effect ] || fail "it has had the effect"
        "#,
    );
}

#[test]
fn a_result_need_not_be_reproducible_if_a_point_fits_the_budget() {
    with_variables(&[], "finishes irreproducible -L");
}
