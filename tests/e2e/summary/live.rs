//! The live view of a job.

use crate::support::fixtures::monitor::with_monitor;

#[test]
fn mosmon_shows_a_running_job() {
    with_monitor("cd $MOSIX_ROOT; python3 -m live || fail live");
}

#[test]
fn the_tasks_of_an_open_pool_are_all_counted() {
    with_monitor("cd $MOSIX_ROOT; python3 -m tasks || fail tasks");
}
