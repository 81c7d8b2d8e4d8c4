//! playground: a cluster on this machine alone, for as long as one command runs.
//!
//! Two processes see to it that nothing stays behind: the one that runs the cluster, and its parent, which only waits. Both adopt
//! orphans, so that each knows all that was started below it; whichever dies, the other cleans up.

mod cluster;
mod cpus;
mod dashboard;
mod demo;
mod options;
mod session;
mod speeds;
pub mod spin;

use std::ffi::OsString;
use std::path::PathBuf;

use crate::sys::unix::{self, Fork, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SignalFd};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use crate::applets::cleanup;
use crate::applets::common::{fail, parse};
use crate::applets::mosmon::web;
use cluster::Cluster;
pub use cluster::enter;
use options::Options;

fn disturbances() -> [Arg; 3] {
    [
        Arg::new("shake")
            .long("shake")
            .value_name("MS")
            .value_parser(value_parser!(u64).range(1..))
            .help("Migrate every migratable process to a random node every MS milliseconds"),
        Arg::new("seed")
            .long("seed")
            .value_name("NUMBER")
            .value_parser(value_parser!(u64))
            .requires("shake")
            .help("Seed for the destinations that --shake chooses [default: random]"),
        Arg::new("crash")
            .long("crash")
            .value_name("SECONDS")
            .value_parser(value_parser!(u32))
            .requires("command")
            .help("Kill the last node and its guests after SECONDS"),
    ]
}

pub fn command() -> Command {
    Command::new("playground")
        .about("run a command or a demo in a temporary cluster on this machine")
        .version(env!("MOS_VERSION"))
        .arg(
            Arg::new("nodes")
                .short('n')
                .long("nodes")
                .value_name("NODES")
                .default_value("3")
                .value_parser(value_parser!(u32).range(1..=250))
                .help("Number of nodes"),
        )
        .args(disturbances())
        .arg(
            Arg::new("no-balance")
                .long("no-balance")
                .action(ArgAction::SetTrue)
                .help("Disable automatic migration"),
        )
        .arg(
            Arg::new("cpus")
                .long("cpus")
                .value_name("SETS")
                .value_parser(cpus::parse)
                .help("CPU set of each node, such as 0/1/2,3/4-7; the list repeats as needed"),
        )
        .arg(
            Arg::new("speeds")
                .long("speeds")
                .value_name("PERCENTS")
                .value_parser(speeds::parse)
                .conflicts_with("cpus")
                .help("CPU limit of each node in percent, such as 50,40,20 (requires root)"),
        )
        .arg(
            Arg::new("memory")
                .long("memory")
                .value_name("MB")
                .value_delimiter(',')
                .value_parser(value_parser!(u32).range(1..))
                .help("Memory size that each node reports, such as 4000,1000"),
        )
        .arg(web::address_arg("0").help("Serve the web monitor [default: a free loopback port]"))
        .arg(
            Arg::new("keep")
                .long("keep")
                .action(ArgAction::SetTrue)
                .help("Keep the nodes' files on exit and print their location"),
        )
        .arg(
            Arg::new("dir")
                .long("dir")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .help("Directory for the nodes' files; must be new or empty"),
        )
        .arg(
            Arg::new("command")
                .value_name("CMD")
                .num_args(1..)
                .trailing_var_arg(true)
                .value_parser(value_parser!(OsString))
                .help("Command to run on node 1, with its arguments [default: run a demo]"),
        )
}

fn options(matches: &ArgMatches) -> Options {
    Options {
        nodes: matches.get_one("nodes").copied().unwrap_or(3),
        shake_ms: matches.get_one("shake").copied(),
        seed: matches.get_one("seed").copied(),
        // What is shaken, or shown, is moved by order only.
        balance: !matches.get_flag("no-balance")
            && !matches.contains_id("shake")
            && (matches.contains_id("command") || matches.contains_id("web")),
        cpus: matches.get_one("cpus").cloned().unwrap_or_default(),
        speeds: matches.get_one("speeds").cloned().unwrap_or_default(),
        memory: matches
            .get_many("memory")
            .unwrap_or_default()
            .copied()
            .collect(),
        web: matches.get_one("web").copied(),
        crash: matches.get_one("crash").copied(),
        keep: matches.get_flag("keep"),
        dir: matches.get_one("dir").cloned(),
        command: matches
            .get_many("command")
            .unwrap_or_default()
            .cloned()
            .collect(),
        arg0: None,
    }
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let mut options = options(&matches);
    if options.web.is_some() && options.command.is_empty() {
        options.command = dashboard::workload(options.nodes);
    }
    run_with(&options)
}

/// Runs this very program, called `name`, on node 1 of a cluster of so many nodes; where they are held to speeds, programs spread.
pub fn run_own(name: &'static str, nodes: u32, speeds: &[u32], args: &[OsString]) -> i32 {
    let mut command = vec![OsString::from("/proc/self/exe")];
    command.extend_from_slice(args);
    run_with(&Options {
        nodes,
        shake_ms: None,
        seed: None,
        balance: !speeds.is_empty(),
        cpus: Vec::new(),
        speeds: speeds.to_vec(),
        memory: Vec::new(),
        web: None,
        crash: None,
        keep: false,
        dir: None,
        command,
        arg0: Some(name),
    })
}

fn run_with(options: &Options) -> i32 {
    match prepare(options) {
        Ok((cluster, signals)) => fork_and_run(options, cluster, signals),
        Err(error) => fail("playground", error),
    }
}

fn prepare(options: &Options) -> std::io::Result<(Cluster, SignalFd)> {
    // Keys of the terminal are for the command: it shares our process group and gets them as well.
    let signals = SignalFd::new(&[SIGCHLD, SIGINT, SIGQUIT, SIGTERM, SIGHUP])?;
    unix::become_subreaper()?;
    Ok((Cluster::prepare(options)?, signals))
}

fn fork_and_run(options: &Options, cluster: Cluster, signals: SignalFd) -> i32 {
    let parent = std::process::id() as i32;
    match unix::fork() {
        Err(error) => {
            cluster.remove();
            fail("playground", error)
        }
        Ok(Fork::Child) => {
            let ready =
                unix::die_with_parent(parent, SIGTERM).and_then(|()| unix::become_subreaper());
            // Descriptors for signals belong to the process that made them; the command gets the mask that we got.
            let mask = signals.before();
            drop(signals);
            let signals =
                ready.and_then(|()| SignalFd::new(&[SIGCHLD, SIGINT, SIGQUIT, SIGTERM, SIGHUP]));
            let status = match signals {
                Ok(signals) => session::run(options, &cluster, signals, mask),
                Err(error) => fail("playground", error),
            };
            cleanup::kill_descendants();
            leave(options, &cluster);
            std::process::exit(status)
        }
        Ok(Fork::Parent { child }) => {
            let status = session::watch(child, signals);
            // Normally nothing is left to do.
            cleanup::kill_descendants();
            if !options.keep {
                cluster.remove();
            }
            status
        }
    }
}

fn leave(options: &Options, cluster: &Cluster) {
    if options.keep {
        cluster.release();
        eprintln!("playground: files are in {}", cluster.dir().display());
    } else {
        cluster.remove();
    }
}
