//! `mos up` and `mos down` on machines that run only sshd.

use crate::support::up::expect;

#[test]
fn a_cluster_is_created_extended_and_removed() {
    expect("basic", &["created", "extended", "removed"]);
}

#[test]
fn machines_join_and_leave_by_themselves() {
    let lines = [
        "the secret is required",
        "two nodes share a machine",
        "a node leaves, and its number is reused",
        "nothing is left",
    ];
    expect("join", &lines);
}

#[test]
fn a_login_nodes_cpu_time_limit_applies_to_the_login_node() {
    let lines = [
        "an inherited limit counts only the time at home",
        "the job's own limit counts all",
    ];
    expect("cpu_limits", &lines);
}

#[test]
fn root_joins_with_the_default_capabilities_of_a_container() {
    if crate::support::require::root() {
        expect(
            "container",
            &["the check names the capability", "a guest runs"],
        );
    }
}

#[test]
fn the_instructions_for_a_login_are_shown() {
    expect("banner", &["with a host", "with --via"]);
}

#[test]
fn a_job_is_saved_and_continued_on_other_nodes() {
    let lines = [
        "it is saved and stopped",
        "it continues on another node, until SIGTERM",
        "it survives the loss of a server",
        "nothing is left",
    ];
    expect("saving", &lines);
}
