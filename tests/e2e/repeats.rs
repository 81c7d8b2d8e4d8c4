//! Pools that replace a lost worker, and repeat its task.

use crate::support::{scripts, source};

fn run(name: &str) {
    let data = source("repeats");
    let script = format!("data={data:?}; . $data/cases.sh; {name}");
    scripts::with_all(&[], &["-n", "3", "--no-balance"], &script);
}

#[test]
fn tasks_without_effects_are_repeated_by_default() {
    run("by_default");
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
fn retry_tasks_repeats_any_task() {
    run("on_request");
}

#[test]
fn a_crash_or_a_third_loss_fails_the_pool() {
    run("failures");
}

#[test]
fn pools_behave_natively_without_a_loss() {
    run("without_a_loss");
}
