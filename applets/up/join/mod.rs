//! Clusters that machines join by connecting to node 1. See `docs/internals/allocations.md`.
//!
//! `home` sets up node 1 and starts its manager ([`crate::allocations`]), which runs in the background
//! if the cluster is `kept`. Each other machine runs a `node`. With `--via`, nodes connect to a `relay`.

mod home;
pub(super) mod kept;
mod maps;
mod node;
pub(super) mod relay;
mod script;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, value_parser};

use super::job;
use super::job_options::Request;
use super::roster::MAX_NODES;
use crate::allocations::{manager, slurm};
use crate::applets::common::fail;
use crate::config::outage;

const HOME_TIMEOUT: Duration = Duration::from_secs(300);
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Each job may overlap with its successor.
const MAX_JOBS: i64 = (MAX_NODES as i64 - 1) / 2;

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .value_name(value)
        .help(help)
        .help_heading("Nodes from a scheduler")
}

fn time(name: &'static str, help: &'static str) -> Arg {
    let parse = |text: &str| {
        let time = outage::duration(text).filter(|it| !it.is_zero());
        time.ok_or("expected a time of at most 480 hours, such as 90s, 40m or 2h")
    };
    option(name, "TIME", help).value_parser(parse)
}

/// The options that make this machine node 1.
pub fn home_group() -> ArgGroup {
    ArgGroup::new("home")
        .args(["sbatch", "listen"])
        .multiple(true)
        .conflicts_with_all(["HOST", "system", "rejoin", "join"])
}

pub fn args() -> Vec<Arg> {
    let hours = |text: &str| {
        let hours = text.parse().ok().filter(|it: &f64| *it > 0.0);
        hours.ok_or("expected a positive number")
    };
    let for_sbatch = |arg: Arg| arg.requires("sbatch").conflicts_with_all(["HOST", "join"]);
    let for_join = |arg: Arg| {
        arg.requires("join")
            .conflicts_with_all(["HOST", "COMMAND", "home"])
    };
    vec![
        option(
            "sbatch",
            "OPTIONS",
            "Submit Slurm jobs with these options, as needed",
        )
        .allow_hyphen_values(true)
        .value_parser(slurm::options::split),
        option(
            "via",
            "HOST",
            "Submit and listen on this login node, through ssh",
        )
        .value_parser(super::parse_host)
        .requires("home")
        .conflicts_with_all(["HOST", "join"]),
        option("jobs", "N", "How many jobs to use at a time [default: 1]")
            .value_parser(value_parser!(u16).range(1..=MAX_JOBS))
            .requires("home")
            .conflicts_with_all(["HOST", "join"]),
        for_sbatch(option(
            "cpu-hours",
            "HOURS",
            "The most CPU time to allocate",
        ))
        .value_parser(hours),
        for_sbatch(time(
            "idle-timeout",
            "When to release an idle job [default: 5m]",
        )),
        option(
            "listen",
            "FILE",
            "Let machines join, and write what they need to FILE",
        )
        .value_parser(value_parser!(PathBuf)),
        option("join", "FILE", "Be a node of that cluster until it ends")
            .value_parser(value_parser!(PathBuf))
            .conflicts_with_all(["HOST", "COMMAND", "system", "rejoin", "port", "interface"]),
        for_join(time("time-limit", "Leave it within this time")),
        for_join(option("cpus", "N", "The CPUs that this node offers"))
            .value_parser(value_parser!(u16).range(1..=i64::from(node::MAX_CPUS))),
        for_join(option("memory", "MB", "The memory that this node offers"))
            .value_parser(value_parser!(u32).range(1..)),
        time(
            "home-timeout",
            "When a node gives up an unreachable node 1 [default: 5m]",
        )
        .requires("home")
        .conflicts_with_all(["HOST", "join"]),
        Arg::new("resume")
            .long("resume")
            .action(ArgAction::SetTrue)
            .exclusive(true)
            .help("Submit jobs again after they have kept failing")
            .help_heading("Nodes from a scheduler"),
        // The job that runs this command was submitted by node 1, which may release it.
        for_join(Arg::new("submitted").long("submitted"))
            .action(ArgAction::SetTrue)
            .hide(true),
    ]
}

/// Returns the exit status, or `None` if the command line has none of these options.
pub fn run(matches: &ArgMatches, request: Option<&Request>) -> Option<i32> {
    let status = |result: io::Result<()>| result.map_or_else(|error| fail("mos up", error), |()| 0);
    if let Some(file) = matches.try_get_one::<PathBuf>("join").ok()? {
        let options = node::Options {
            time_limit: matches.get_one("time-limit").copied(),
            cpus: matches.get_one("cpus").copied(),
            memory_mb: matches.get_one("memory").copied(),
            is_submitted: matches.get_flag("submitted"),
        };
        return Some(status(node::run(file, &options)));
    }
    if matches!(matches.try_get_one("resume"), Ok(Some(true))) {
        return Some(status(kept::resume()));
    }
    if !matches.contains_id("home") {
        return None;
    }
    let time = |name, default| matches.get_one(name).copied().unwrap_or(default);
    let options = home::Options {
        sbatch: matches.get_one("sbatch").cloned(),
        via: matches.get_one("via").cloned(),
        file: matches.get_one("listen").cloned(),
        port: matches.get_one("port").copied(),
        interfaces: matches.get_one("interface").cloned(),
        manager: manager::Options {
            jobs: matches.get_one("jobs").copied(),
            cpu_hours: matches.get_one("cpu-hours").copied(),
            idle_timeout: time("idle-timeout", IDLE_TIMEOUT),
            home_timeout: time("home-timeout", HOME_TIMEOUT),
            has_command: request.is_some(),
            is_portable: false,
            save_job: None,
            is_quiet: matches.get_flag("quiet"),
        },
    };
    Some(match request {
        Some(request) => job::exit_status(home::run_job(options, request)),
        None => status(kept::start(options)),
    })
}
