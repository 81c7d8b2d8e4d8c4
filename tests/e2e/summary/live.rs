//! The live view of a job.

use crate::support::fixtures::monitor::with_monitor;
use crate::support::require;

#[test]
fn mosmon_shows_a_running_job() {
    with_monitor("cd $MOSIX_ROOT; python3 -m live || fail live");
}

#[test]
fn the_tasks_of_an_open_pool_are_all_counted() {
    with_monitor("cd $MOSIX_ROOT; python3 -m tasks || fail tasks");
}

#[test]
fn a_pool_that_knows_its_tasks_shows_their_total() {
    with_monitor("cd $MOSIX_ROOT; python3 -m totals || fail totals");
}

#[test]
fn counting_a_submission_takes_no_lock_of_the_pool() {
    with_monitor("cd $MOSIX_ROOT; mosrun --workers=1 python3 -m interrupted || fail interrupted");
}

#[test]
fn the_script_of_another_user_is_not_published() {
    if require::root() {
        with_monitor(
            "needs setpriv; cd $MOSIX_ROOT; chmod 711 ..; python3 -m other_user || fail other_user",
        );
    }
}

#[test]
fn the_time_left_is_no_guess() {
    let top = env!("CARGO_MANIFEST_DIR");
    let mut python = std::process::Command::new("python3");
    python.args(["-B", "tests/data/monitor/forecast.py", "applets/workers"]);
    assert!(python.current_dir(top).status().unwrap().success());
}
