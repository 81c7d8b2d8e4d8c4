//! `mos up` and `mos down`: set up and remove a cluster through ssh.
//!
//! The command runs on node 1, which keeps the list of hosts (`roster`). It starts an `agent` on
//! every machine, including its own, and sends it requests (`protocol`) over a `link`. Only agents
//! install or remove a node. A host is listed before anything is installed on it and stays listed
//! until it is clean, so an interrupted command can be repeated. With a command to run (`job`), the
//! nodes last only as long as their agents, which srun may start instead of ssh (`slurm`).
//! Machines can also connect to node 1 by themselves (`join`).

mod agent;
mod doubts;
mod encryption;
mod interface;
mod job;
mod job_options;
mod join;
mod limits;
mod link;
mod login;
mod ports;
mod protocol;
mod rejoin;
mod roster;
mod routes;
mod saving;
mod setup;
mod slurm;
mod teardown;
mod verify;

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::allocations::slurm::{CANCEL_ARGUMENT, cancel_later};
use crate::config::temporary::AGENT_ARGUMENTS;
use crate::config::{self, Paths};
use crate::ssh;
use crate::sys::unix;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rustix::fs::{Access, access};

use crate::applets::common::{USAGE, announce, fail, named, parse};
use doubts::Doubt;

pub(super) use slurm::forward::{forward_to_job, forwarded_to};

/// The first argument of `mos up` when it runs as an agent.
const AGENT: &str = AGENT_ARGUMENTS[1];
/// The last argument of the agent on node 1.
const HOME: &str = "--home";
const LOCK_RETRY: Duration = Duration::from_millis(100);

/// Whom a cluster serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// One user, from that user's home directories.
    Personal,
    /// All users, from `/etc/mosix`.
    System,
    /// One command, from a directory that each agent creates.
    Temporary,
}

impl Scope {
    /// As an argument of an agent.
    fn name(self) -> &'static str {
        match self {
            Scope::Personal => "--personal",
            Scope::System => "--system",
            Scope::Temporary => AGENT_ARGUMENTS[2],
        }
    }

    fn paths(self) -> io::Result<Paths> {
        match self {
            Scope::Personal => Paths::personal()
                .ok_or_else(|| io::Error::other("HOME is not set to an absolute path")),
            Scope::Temporary => Err(io::Error::other("a temporary node has no fixed directory")),
            Scope::System if unix::euid() == 0 => Ok(Paths::under("/")),
            Scope::System => Err(io::Error::other(
                "--system needs root on every machine; run it as root, and log in as root@HOST",
            )),
        }
    }

    /// What follows `mos up` or `mos down` in a suggested command.
    fn option(self) -> &'static str {
        match self {
            Scope::Personal | Scope::Temporary => "",
            Scope::System => " --system",
        }
    }

    /// The node's directory may not exist yet.
    fn lock_file(self) -> io::Result<File> {
        let dir = match self {
            Scope::Personal | Scope::Temporary => std::env::var_os("HOME").unwrap_or_default(),
            Scope::System => "/etc".into(),
        };
        File::open(&dir).map_err(|error| named(dir.as_ref(), error))
    }

    /// Excludes other `mos up` and `mos down` commands, and waits while a host is rejoining.
    fn lock(self) -> io::Result<File> {
        let file = self.lock_file()?;
        // Some network filesystems have no locks.
        while let Ok(false) = unix::try_lock(&file) {
            if !rejoin::try_lock_shared(&self.lock_file()?) {
                return Err(io::Error::other(
                    "another mos up or mos down is running; wait until it has finished",
                ));
            }
            announce("waiting for a host that is rejoining");
            std::thread::sleep(LOCK_RETRY);
        }
        Ok(file)
    }
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .action(ArgAction::SetTrue)
        .help(help)
}

fn parse_host(host: &str) -> Result<String, &'static str> {
    let invalid = |c: char| c.is_whitespace() || c.is_control() || c == '#';
    match host.is_empty() || host.starts_with('-') || host.contains(invalid) {
        true => Err("expected [USER@]HOST, as for ssh"),
        false => Ok(host.to_owned()),
    }
}

fn hosts(help: &'static str) -> Arg {
    Arg::new("HOST")
        .action(ArgAction::Append)
        .value_parser(parse_host)
        .help(help)
}

pub fn command_up() -> Command {
    without_command()
        .args(join::args())
        .group(join::home_group())
        .args(job_options::args())
        .group(job_options::group())
        .args(saving::args())
        .groups(saving::groups())
        .arg(
            Arg::new("COMMAND")
                .last(true)
                .num_args(1..)
                .value_parser(value_parser!(OsString))
                .conflicts_with_all(["system", "rejoin"])
                .help("Run this under mosrun --workers on a temporary or the kept cluster"),
        )
        .after_help(
            "Examples:
  mos up beta gamma -- python3 job.py  Use two more machines for one command
  mos up -- python3 job.py             In sbatch or salloc: use the job's nodes
  mos up beta gamma                    Keep a cluster until mos down
  mos up -- python3 job.py             Outside Slurm: use that cluster
  mos up --sbatch '-t 60 -c 32' --jobs 4 -- python3 job.py
                                       From a login node: submit jobs as needed
  mos up --via login --sbatch '-t 60 -c 32' -- python3 job.py
                                       The same from a laptop, through ssh
  mos up beta gamma -C run -A60 -- python3 job.py
                                       Save the job every hour
  mos up beta gamma --continue run     Continue it after mos up --save run, or a crash",
        )
}

/// Whether a temporary cluster would find a program of this name.
fn is_program(word: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_executable = |file: PathBuf| file.is_file() && access(&file, Access::EXEC_OK).is_ok();
    word.contains('/') && !word.starts_with("ssh://")
        || std::env::split_paths(&path).any(|dir| is_executable(dir.join(word)))
        || word == "mos"
        || super::APPLETS
            .iter()
            .any(|it| it.name == word && it.has_own_name())
}

/// The word after `--`, if that only ends the options and no command follows, as in
/// `mos up beta -- gamma`.
fn host_after_options(args: &[OsString]) -> Option<String> {
    let mut parts = args.splitn(2, |it| it == "--");
    let (Some(options), Some([first, rest @ ..])) = (parts.next(), parts.next()) else {
        return None;
    };
    let [Ok(before), Ok(_)] = [options, args].map(|it| without_command().try_get_matches_from(it))
    else {
        return None;
    };
    let word = first.to_string_lossy();
    let is_command = is_program(&word) || rest.iter().chain([first]).any(doubts::is_script);
    let is_standing = before.get_flag("system") || before.contains_id("rejoin");
    let is_host = match before.contains_id("HOST") {
        true => !is_command,
        false => is_standing || !is_command && !slurm::is_in_job(),
    };
    is_host.then(|| word.into_owned())
}

fn without_command() -> Command {
    Command::new("up")
        .bin_name("mos up")
        .about("make a cluster over ssh or in a Slurm job, and optionally run a command on it")
        .version(env!("MOS_VERSION"))
        .arg(hosts(
            "Hosts to add, as for ssh. Existing nodes are started or upgraded",
        ))
        .arg(switch(
            "system",
            "Install a service for all users (needs root)",
        ))
        .arg(
            Arg::new("port")
                .long("port")
                .value_name("PORT")
                .value_parser(value_parser!(u16).range(1..))
                .help("TCP and UDP port of a new cluster"),
        )
        .arg(
            Arg::new("interface")
                .long("interface")
                .value_name("NAME")
                .value_parser(interface::Interfaces::parse)
                .help("Network interface of a new cluster, or alternatives: ib0,ibs1"),
        )
        .arg(
            Arg::new("rejoin")
                .long("rejoin")
                .value_name("yes|no")
                .value_parser(["yes", "no"])
                .hide_possible_values(true)
                .conflicts_with("system")
                .help("Whether to restart hosts through ssh after a reboot"),
        )
}

pub fn command_down() -> Command {
    Command::new("down")
        .bin_name("mos down")
        .about("bring processes home and remove what mos up created")
        .version(env!("MOS_VERSION"))
        .arg(hosts(
            "Hosts to remove, by name or node number [default: the whole cluster]",
        ))
        .arg(switch("system", "Act on the cluster of mos up --system"))
        .arg(switch(
            "force",
            "Drop unreachable hosts, and abandon processes that depend on them",
        ))
}

pub fn run_up(args: &[OsString]) -> i32 {
    if args.get(1).is_some_and(|arg| arg == AGENT) {
        let has = |word| args.iter().any(|arg| arg == word);
        let scope = [Scope::System, Scope::Temporary]
            .into_iter()
            .find(|it| has(it.name()));
        let served = match has(ssh::BUILD_OPTION) {
            true => ssh::build_id().map(|id| println!("{id}")),
            false => agent::serve(scope.unwrap_or(Scope::Personal), has(HOME)),
        };
        return served.map_or_else(|error| fail("mos up", error), |()| 0);
    }
    if let [_, first, address] = args
        && first == config::rejoin::ARGUMENT
        && let Ok(address) = address.to_string_lossy().parse()
    {
        return rejoin::run(address).unwrap_or_else(|error| fail("mos up", error));
    }
    if matches!(args, [_, only] if only == join::relay::ARGUMENT) {
        let served = limits::check_processes().and_then(|()| join::relay::daemon::run());
        return served.map_or_else(|error| fail("mos up", error), |()| 0);
    }
    if let [_, first, mark, clusters, spared] = args
        && first == CANCEL_ARGUMENT
    {
        let [mark, clusters, spared] = [mark, clusters, spared].map(|it| it.to_string_lossy());
        let cancelled = cancel_later(&mark, &clusters, &spared);
        return cancelled.map_or_else(|error| fail("mos up", error), |()| 0);
    }
    let ambiguous = host_after_options(args);
    let command = match ambiguous {
        Some(_) => without_command(),
        None => command_up(),
    };
    let mut doubts = Doubt::missing_separators(args);
    if let Some(advice) = doubts.first().and_then(Doubt::advice)
        && let Err(error) = command_up().try_get_matches_from(args)
        && error.use_stderr()
    {
        // The parser's own tip puts "--" before the first unknown option.
        let error = error.to_string();
        eprintln!(
            "{}\n{advice}",
            error.split("\n\n").next().unwrap_or_default()
        );
        return USAGE;
    }
    doubts.extend(
        ambiguous
            .filter(|it| !is_program(it))
            .map(Doubt::Misspelled),
    );
    run(command, args, |scope, hosts, matches| {
        if scope == Scope::Personal {
            refuse_in_mrc_job()?;
        }
        if let Some(result) = join::kept::describe(&scope.paths()?, hosts) {
            return result.map(|()| true);
        }
        let rejoin = matches.get_one::<String>("rejoin").map(|it| it == "yes");
        setup::run(
            scope,
            &setup::Options {
                doubts: &doubts,
                ..options(hosts, matches)
            },
            rejoin,
        )
    })
}

fn options<'a>(hosts: &'a [String], matches: &'a ArgMatches) -> setup::Options<'a> {
    setup::Options {
        hosts,
        doubts: &[],
        port: matches.get_one("port").copied(),
        interfaces: matches.get_one("interface"),
    }
}

fn refuse_in_mrc_job() -> io::Result<()> {
    std::env::var_os("MRC_BINARY").map_or(Ok(()), |binary| {
        Err(io::Error::other(format!(
            "a node started by an mrc job would end with the job; \
             log in to this machine with ssh, and run \"{} up\" with the same arguments",
            binary.display()
        )))
    })
}

pub fn run_down(args: &[OsString]) -> i32 {
    run(command_down(), args, |scope, hosts, matches| {
        teardown::run(scope, hosts, matches.get_flag("force"))
    })
}

/// `action` returns whether it succeeded on all hosts.
fn run(
    command: Command,
    args: &[OsString],
    action: impl FnOnce(Scope, &[String], &ArgMatches) -> io::Result<bool>,
) -> i32 {
    let name = format!("mos {}", command.get_name());
    let matches = match parse(command, args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let scope = match matches.get_flag("system") {
        true => Scope::System,
        false => Scope::Personal,
    };
    let hosts: Vec<String> = matches
        .get_many("HOST")
        .unwrap_or_default()
        .cloned()
        .collect();
    if let Ok(Some(series)) = matches.try_get_one::<String>("save") {
        return saving::save(series).map_or_else(|error| fail(&name, error), |()| 0);
    }
    limits::warn(&name, matches.try_contains_id("home").unwrap_or(false));
    let request = match job_options::Request::of(&matches).transpose() {
        Ok(request) => request,
        Err(error) => return job::exit_status(Err(error)),
    };
    if let Some(status) = join::run(&matches, request.as_ref()) {
        return status;
    }
    if let Some(request) = request {
        return job::run(&options(&hosts, &matches), &request);
    }
    let locked = scope.paths().and_then(|_| scope.lock());
    let done = locked.and_then(|_lock| action(scope, &hosts, &matches));
    announce("");
    done.map_or_else(|error| fail(&name, error), |complete| i32::from(!complete))
}
