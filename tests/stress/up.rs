//! `mos up` and `mos down` with unusual hosts and failures.

use crate::support::require;
use crate::support::up::{MemoryGroup, expect, expect_long};

#[test]
fn unusual_hosts_work_and_bad_ones_are_reported() {
    if require::tools(&["tcsh"]) {
        expect(
            "hosts",
            &[
                "bad hosts are left out",
                "removed",
                "equal names are refused",
                "a silent host times out",
            ],
        );
    }
}

#[test]
fn a_job_survives_changes_to_the_cluster() {
    expect(
        "changes",
        &[
            "upgraded",
            "edits are kept",
            "one host removed and added",
            "frozen processes are kept",
            "removed",
        ],
    );
}

#[test]
fn a_system_cluster_serves_all_users_and_leaves_no_files() {
    if require::root() {
        expect(
            "system",
            &[
                "installed",
                "daemon-reload",
                "enable mosd",
                "restart mosd",
                "disable --now mosd",
            ],
        );
    }
}

#[test]
fn names_ports_and_advice_work() {
    expect(
        "advice",
        &[
            "a jump host sees one failed login",
            "names select nodes",
            "a port in use is avoided",
            "advice works",
        ],
    );
}

#[test]
fn a_busy_or_broken_cluster_is_removed() {
    expect(
        "removal",
        &[
            "lists finish",
            "unresponsive daemons are replaced",
            "a node that cannot start is removed",
            "a dead host is not awaited",
        ],
    );
}

#[test]
fn a_removal_spares_a_job_that_is_too_large_for_home_and_leaves_no_binary() {
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap();
    if require::that(cgroups.contains("0::"), "cgroup v2") {
        expect("memory", &["refused", "forced", "no binary remains"]);
    }
}

#[test]
fn a_laptop_changes_networks_sleeps_and_logs_in_with_a_password() {
    if require::root() && require::tools(&["nft"]) {
        let lines = [
            "a new lease",
            "NAT",
            "suspended",
            "one prompt for each login",
            "removed",
        ];
        expect("laptop", &lines);
    }
}

#[test]
fn hosts_join_through_links_that_resume() {
    if require::that(std::path::Path::new("/proc/net/if_inet6").exists(), "IPv6") {
        let lines = [
            "paths are chosen",
            "everything works",
            "links resume",
            "a login is repeated",
            "removed",
        ];
        expect("links", &lines);
    }
}

#[test]
fn shared_ssh_connections_are_used_only_where_they_work() {
    let lines = [
        "a login does not wait for the link",
        "a master replaces the key",
        "a dead master is bypassed",
        "so is that of a jump host",
    ];
    expect("sharing", &lines);
}

#[test]
fn repeated_commands_return_and_report_running_jobs() {
    let lines = [
        "unencrypted jobs are listed",
        "a stuck process is reported",
        "a host with links restarts",
    ];
    expect("restarts", &lines);
}

#[test]
fn hosts_evacuate_at_shutdown_and_rejoin_after_a_reboot() {
    let lines = [
        "a restart leaves guests in place",
        "guests move to another server",
        "guests return over a new ssh session",
        "hosts rejoin",
        "logind announces a shutdown",
        "a reboot is reported",
        "rejoining can be refused or disabled",
    ];
    expect("reboots", &lines);
}

#[test]
fn a_cluster_lasts_for_one_command() {
    let lines = [
        "a standing cluster is not affected",
        "failures are reported",
        "each signal arrives once",
        "SIGKILL leaves nothing",
        "a lost node is survived",
        "full disks are avoided",
    ];
    expect("command", &lines);
}

#[test]
fn a_temporary_cluster_is_independent_and_counts_only_working_hosts() {
    let lines = [
        "a binary in use is kept",
        "inherited counts are replaced",
        "a host that cannot take processes is removed",
    ];
    expect("overlap", &lines);
}

#[test]
fn a_temporary_cluster_can_be_watched() {
    let lines = [
        "views find it",
        "changes, other users and other jobs do not",
        "one of several is selected",
        "a kept cluster takes precedence",
    ];
    expect("watch", &lines);
}

#[test]
fn viewers_follow_the_next_temporary_cluster() {
    let lines = [
        "a dashboard waits for the first cluster",
        "viewers follow",
        "a selected cluster stays selected",
    ];
    expect("follow", &lines);
}

#[test]
fn the_obvious_command_line_works_or_is_corrected() {
    let lines = [
        "a missing separator is suggested",
        "options are passed on",
        "the kept cluster is used",
    ];
    expect("obvious", &lines);
}

#[test]
fn the_commands_of_the_tutorial_work() {
    let lines = ["it runs", "it can be watched", "it survives", "it is kept"];
    expect("tutorial", &lines);
}

#[test]
fn the_nodes_use_the_chosen_interface() {
    let lines = [
        "a standing cluster keeps its network",
        "no other network is used",
    ];
    expect("interface", &lines);
}

#[test]
fn nodes_join_a_laptop_through_a_login_node() {
    let lines = [
        "failures are reported",
        "one login, and no open port",
        "a handover does not cross the laptop's link",
        "a process is frozen on the laptop",
        "a stalled node blocks no other",
        "a broken connection is replaced",
        "the end of the relay is reported",
        "mos down brings processes home",
    ];
    expect_long("via", &[], &lines);
}

#[test]
fn a_job_outlives_the_nodes_that_join() {
    let lines = [
        "guests move to other nodes",
        "without a node they are frozen",
        "mosd is restarted",
        "Ctrl-C ends a frozen job",
        "computing at home is reported",
        "a killed node is reported",
        "a node without a home ends",
        "a kept cluster is removed",
    ];
    expect_long("turnover", &[], &lines);
}

#[test]
fn short_commands_and_threads_wait_for_a_node() {
    expect_long("login", &[], &["short commands wait", "threads wait"]);
}

#[test]
fn cpu_time_limits_are_enforced_and_named() {
    let lines = [
        "an inherited limit counts only the time at home",
        "the job's own limit counts all",
        "a limit that was passed on counts all",
        "a program may raise its soft limit",
        "a program may lift a node's soft limit, although home has none",
        "a signal does not interrupt a change of the limit",
        "a node's own limit counts only the time there",
        "a node's kernel is not evaded",
        "a process at home is warned",
        "a process of mos is watched",
        "the copy of mos leaves room for results",
        "other limits are named",
    ];
    expect_long("cpu_limits", &[("ALL_LIMITS", "1")], &lines);
}

#[test]
fn a_limit_on_processes_is_named_and_causes_no_hang() {
    let lines = [
        "mos up",
        "mos up with a host",
        "mos up --via",
        "a node",
        "a limit that is reached later",
    ];
    expect_long("process_limits", &[], &lines);
}

#[test]
fn home_keeps_nothing_of_the_nodes_that_have_left() {
    expect_long("lifetimes", &[], &["measured mos-link mos-warden mosd"]);
}

#[test]
fn workers_wait_for_a_node_without_filling_home() {
    if let Some(group) = MemoryGroup::create("waits") {
        let lines = [
            "eight workers wait on a small home",
            "Ctrl-C ends a worker that is larger than home",
            "workers take turns",
            "a full disk is reported",
        ];
        expect_long("waits", &[("LIMIT_FILE", group.limit_file())], &lines);
    }
}
