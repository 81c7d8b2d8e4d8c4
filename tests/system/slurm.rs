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
fn a_job_that_the_last_tasks_do_not_need_is_released() {
    expect_with_sbatch("packing", &["the last tasks share one job"]);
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
fn a_saved_job_continues_in_other_allocations() {
    let lines = [
        "exhausted CPU hours save the job",
        "it continues in a batch job",
        "it continues in smaller allocations",
    ];
    expect_with_sbatch("saving", &lines);
}

#[test]
fn real_jobs_are_stopped_and_continued() {
    let tools = ["slurmctld", "slurmd", "sbatch", "munged", "make", "Rscript"];
    if require::root()
        && require::tools(&tools)
        && let Some(group) = up::MemoryGroup::create("continuing")
    {
        let lines = [
            "python3 grid.py: stopped three times",
            "python3 lines.py: stopped three times",
            "Rscript apply.R: stopped three times",
            "make -sf pipes.mk: stopped three times",
            "it continues after a crash of its home",
            "a job that is larger than its home continues",
        ];
        let variables = [("PART", "continuing"), ("LIMIT_FILE", group.limit_file())];
        up::expect_long("sbatch", &variables, &lines);
    }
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

/// Each event of the simulation in `src/allocations/tests`, and the settings of common sites.
mod site {
    use super::{require, up};

    fn expect(part: &str, lines: &[&str]) {
        if require::root() && require::tools(&["slurmctld", "slurmd", "sbatch", "munged"]) {
            up::expect_long("sbatch", &[("PART", part), ("IS_SITE", "1")], lines);
        }
    }

    #[test]
    fn squeue_says_which_jobs_exist() {
        let lines = [
            "a job without an ID joins",
            "a job that was accepted after a timeout joins",
            "a cancelled pending job is replaced",
            "a job whose listing lacks the mark is found",
            "other jobs are left alone",
        ];
        expect("listings", &lines);
    }

    #[test]
    fn outages_only_delay_a_run() {
        let lines = [
            "a drained partition is awaited",
            "a limit on submissions is awaited",
            "the controller is awaited",
            "jobs are cancelled after an outage",
        ];
        expect("outages", &lines);
    }

    #[test]
    fn nodes_and_the_controller_may_fail() {
        let lines = [
            "a draining node waits for home",
            "a killed node is replaced",
            "an ID that is reused is not cancelled",
        ];
        expect("failures", &lines);
    }

    #[test]
    fn preempted_jobs_drain_in_their_grace_time() {
        let lines = [
            "warning signals are survived",
            "the grace time is used",
            "a requeued job does not remain",
        ];
        expect("preemption", &lines);
    }

    #[test]
    fn an_earlier_end_is_noticed_without_a_signal() {
        let lines = [
            "a node without a step joins",
            "its pre-emption is noticed",
            "a lowered time limit is noticed",
        ];
        expect("deadlines", &lines);
    }

    #[test]
    fn suspended_jobs_are_kept() {
        let lines = [
            "an unprotected process waits",
            "a protected process continues elsewhere",
        ];
        expect("suspension", &lines);
    }

    #[test]
    fn the_user_gets_the_request_or_is_told() {
        let lines = [
            "a job that cannot start is explained",
            "GPUs get a warning",
            "pools are sized for whole nodes",
            "submissions are resumed",
            "a node needs no scontrol",
            "an upgrade changes nothing",
        ];
        expect("settings", &lines);
    }
}
