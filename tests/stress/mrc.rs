//! `mrc` with real programs, concurrent jobs, failures and clusters.

use crate::support::fixtures::mrc::run;
use crate::support::require;

#[test]
fn programs_and_terminals_behave_as_natively() {
    run("programs", &["git", "make", "sqlite3"]);
}

#[test]
fn concurrent_jobs_lose_no_update() {
    run("sharing", &["flock", "sqlite3"]);
}

#[test]
fn failures_are_reported_and_leave_nothing_behind() {
    if require::root() {
        run("failures", &["fusermount3"]);
    }
}

#[test]
fn jobs_nest_and_use_the_cluster_of_the_target() {
    run("cluster", &[]);
}
