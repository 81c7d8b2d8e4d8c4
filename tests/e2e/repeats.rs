//! Pools that replace a lost worker, and repeat its task.

use crate::support::{scripts, source};

fn script(name: &str) -> String {
    format!("data={:?}; . $data/cases.sh; {name}", source("repeats"))
}

fn run(name: &str) {
    scripts::playground(3, &script(name));
}

#[test]
fn tasks_without_effects_are_repeated_by_default() {
    run("by_default");
}

#[test]
fn only_loky_replaces_its_workers_by_default() {
    run("other_pools");
}

#[test]
fn joblib_replaces_its_workers() {
    run("with_joblib");
}

#[test]
fn no_effect_happens_twice_and_no_output_is_lost() {
    run("refusals");
}

#[test]
fn an_import_hides_no_effect_of_its_task() {
    run("hidden_effects");
}

#[test]
fn a_worker_that_may_hold_output_is_not_replaced() {
    run("hidden_output");
}

#[test]
fn an_effect_after_a_failed_migration_is_not_repeated() {
    let (fault, options) = (
        ("MOS_FAULT", "node-4/target.ready"),
        ["-n", "4", "--no-balance"],
    );
    scripts::with(fault, &options, &script("failed_migration"));
}

#[test]
fn a_lost_task_is_never_left_without_a_worker() {
    run("replacements");
}

#[test]
fn retry_tasks_repeats_any_task() {
    run("on_request");
}

#[test]
fn a_repeated_task_finds_no_incomplete_file_unannounced() {
    run("cut_files");
}

#[test]
fn a_crash_or_a_third_loss_fails_the_pool() {
    run("failures");
}

#[test]
fn pools_behave_natively_without_a_loss() {
    run("without_a_loss");
}
