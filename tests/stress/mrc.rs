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

#[test]
fn a_file_has_one_identity_under_all_its_paths() {
    run("paths", &[]);
}

#[test]
fn mappings_are_merged_and_programs_are_not_mixed() {
    run("mappings", &[]);
}

#[test]
fn owners_and_groups_are_those_of_the_launcher() {
    if require::root() {
        run("owners", &["fusermount3"]);
    }
}

#[test]
fn a_full_disk_destroys_no_file() {
    run("full_disk", &[]);
}

#[test]
fn background_processes_finish_and_interrupts_need_no_network() {
    run("ending", &[]);
}

#[test]
fn exports_do_not_hide_the_node_of_the_target() {
    run("node", &[]);
}

#[test]
fn jobs_work_with_shared_ssh_connections() {
    run("master", &[]);
}
