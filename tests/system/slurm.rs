//! `mos up`, and the prolog and epilog scripts, under a real Slurm.

use std::time::Duration;

use mos::sys::spawn::fresh;

use crate::support::process;
use crate::support::require;
use crate::support::{source, up};

#[test]
fn a_command_is_spread_over_an_allocation() {
    if require::root() && require::tools(&["slurmctld", "slurmd", "srun", "munged"]) {
        let lines = [
            "eight nodes",
            "resources are those of the job",
            "jobs share nodes",
            "a job is watched by its ID",
            "signals end the command",
            "warning signals leave the nodes",
            "a shell in a step can start it",
            "the network can be chosen",
            "failures are reported",
            "a lost node is survived",
            "nothing is left",
        ];
        up::expect("slurm", &lines);
    }
}

fn expect_with_sbatch(part: &str, lines: &[&str]) {
    if require::root() && require::tools(&["slurmctld", "slurmd", "sbatch", "munged"]) {
        up::expect_long("sbatch", &[("PART", part)], lines);
    }
}

#[test]
fn jobs_are_submitted_as_they_are_needed() {
    let lines = [
        "failures are reported",
        "Ctrl-C cancels the jobs",
        "work begins with the first job",
        "idle jobs are released and requested again",
        "a cluster is kept",
    ];
    expect_with_sbatch("requests", &lines);
}

#[test]
fn processes_outlive_the_time_limits_of_jobs() {
    let lines = [
        "successors take over",
        "workers wait for a late one",
        "a cancelled job is replaced",
        "the CPU hours are kept",
        "a single process leaves the login node",
    ];
    expect_with_sbatch("limits", &lines);
}

#[test]
fn jobs_are_submitted_from_a_laptop() {
    let lines = [
        "a rejection is reported",
        "Ctrl-C cancels the jobs",
        "workers outlive a job and a connection",
        "without a login, nothing is left",
        "a cluster is kept with a password",
    ];
    expect_with_sbatch("via", &lines);
}

/// With SLURM itself, where root has it (`slurm-wlm`).
#[test]
fn jobs_of_slurm_leave_nothing() {
    if !require::root() || !require::tools(&["slurmctld", "slurmd", "munged"]) {
        return;
    }
    let mut command = fresh(env!("CARGO_BIN_EXE_mos"));
    command.args(["playground", "-n", "3", "--no-balance", "--", "sh"]);
    command.args([source("beds/slurm.sh"), source("../../conf")]);
    let out = process::run(command, Duration::from_secs(240));
    let text = String::from_utf8_lossy(&out.stdout);
    let errors = String::from_utf8_lossy(&out.stderr);
    assert!(text.ends_with("passed\n"), "{text}{errors}");
}
