//! mosq: lists and controls the jobs in the cluster-wide queue.

mod history;
mod show;
mod wait;

use std::ffi::OsString;
use std::io;

use crate::config::Paths;
use crate::wire::again::with_mosd;
use crate::wire::queue::{Action, JobId, Listing, Selection, client};
use clap::{Arg, ArgAction, Command};

use crate::applets::cluster::{self, Names};
use crate::applets::common::{USAGE, fail, parse, value};
use crate::applets::encoding::Encoding;
use show::Format;

const COMMANDS: &str = "Commands:
  list                   List the waiting jobs, in order (default)
  listall                List the running and the waiting jobs
  why [PID [NODE]]       Say why jobs are waiting
  shares                 Show each user's part of the queue
  history [PID]          List the finished jobs from this node
  wait                   Wait until your jobs from this node have ended
  run PID [NODE]         Start a job now, regardless of free resources
  abort PID [NODE]       Cancel a waiting job, or terminate a running one
  cngpri PRI PID [NODE]  Change a job's priority (lowest first)
  advance PID [NODE]     Move a job one place forward
  retard PID [NODE]      Move a job one place back

NODE is the job's home node (default: this node). -J ID can replace PID [NODE].";

pub fn command() -> Command {
    Command::new("mosq")
        .about("list and control the jobs queued with mosrun -q")
        .version(env!("MOS_VERSION"))
        .override_usage("mosq [-J ID] [--check] [--ron | --json] [COMMAND [ARG]...]")
        .arg(Arg::new("words").num_args(0..).hide(true))
        .arg(value("J", "ID", "Select the jobs with this job ID").value_parser(str::parse::<JobId>))
        .arg(
            Arg::new("check")
                .long("check")
                .action(ArgAction::SetTrue)
                .help("With wait: exit with status 1 unless all jobs succeeded"),
        )
        .args(Encoding::args(
            "Print listings in machine-readable form (RON)",
        ))
        .after_help(COMMANDS)
}

/// The jobs named on the command line.
#[derive(Clone, Copy)]
enum Target<'a> {
    Process { pid: i32, node: Option<&'a str> },
    Id(JobId),
}

enum Task<'a> {
    Show(Format, Option<Target<'a>>),
    Control(Action, Target<'a>),
    Wait(Option<JobId>),
    History(Option<Target<'a>>),
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let words = matches.get_many("words").unwrap_or_default();
    let words: Vec<&str> = words.map(String::as_str).collect();
    let checks = matches.get_flag("check");
    let result = match task(&words, matches.get_one("J").copied()) {
        Ok(Task::Wait(id)) => match wait::wait(id) {
            Ok(1..) if checks => return 1,
            result => result.map(drop),
        },
        Ok(_) if checks => {
            eprintln!("mosq: --check applies only to wait");
            return USAGE;
        }
        Ok(Task::History(target)) => history::print(target, Encoding::selected(&matches)),
        Ok(Task::Show(format, target)) => list(format, target, Encoding::selected(&matches)),
        Ok(Task::Control(action, target)) => {
            resolve(target).and_then(|jobs| client::control(&Paths::from_env(), action, jobs))
        }
        Err(why) => {
            eprintln!("mosq: {why} (see \"mos q --help\")");
            return USAGE;
        }
    };
    result.map_or_else(|error| fail("mosq", error), |()| 0)
}

fn task<'a>(words: &[&'a str], id: Option<JobId>) -> Result<Task<'a>, String> {
    let (name, rest) = words.split_first().unwrap_or((&"list", &[]));
    let show = |format| Ok(Task::Show(format, target(rest, id)?));
    let control = |action, rest: &[&'a str]| match target(rest, id)? {
        Some(target) => Ok(Task::Control(action, target)),
        None => Err(format!("{name} needs a PID or -J ID")),
    };
    match *name {
        "shares" | "wait" if !rest.is_empty() => Err(format!("{name} takes no arguments")),
        "shares" if id.is_some() => Err("shares does not take -J".into()),
        "history" if rest.len() > 1 => Err("run history on the job's home node".into()),
        "history" => Ok(Task::History(target(rest, id)?)),
        "list" => show(Format::Waiting),
        "listall" => show(Format::All),
        "why" => show(Format::Reasons),
        "shares" => show(Format::Shares),
        "wait" => Ok(Task::Wait(id)),
        "run" => control(Action::Run, rest),
        "abort" => control(Action::Abort, rest),
        "advance" => control(Action::Advance, rest),
        "retard" => control(Action::Retard, rest),
        "cngpri" => match rest.first().and_then(|word| word.parse().ok()) {
            Some(priority) => control(Action::SetPriority(priority), &rest[1..]),
            None => Err("cngpri needs a priority from 0 to 65535".into()),
        },
        _ => Err(format!("unknown command \"{name}\"")),
    }
}

fn target<'a>(words: &[&'a str], id: Option<JobId>) -> Result<Option<Target<'a>>, String> {
    match (words, id) {
        ([], id) => Ok(id.map(Target::Id)),
        (_, Some(_)) => Err("give either a PID or -J ID".into()),
        ([_, _, extra, ..], None) => Err(format!("unexpected argument \"{extra}\"")),
        ([pid, node @ ..], None) => match pid.parse() {
            Ok(pid @ 1..) => Ok(Some(Target::Process {
                pid,
                node: node.first().copied(),
            })),
            _ => Err(format!("invalid PID \"{pid}\"")),
        },
    }
}

fn resolve(target: Target) -> io::Result<Selection> {
    let (pid, node) = match target {
        Target::Id(id) => return Ok(Selection::Id(id)),
        Target::Process { pid, node } => (pid, node),
    };
    let home = with_mosd(|mut mosd| match node {
        None | Some("here") => Ok(cluster::status(&mut mosd)?.me.name),
        Some(name) => Ok(mosd.resolve(name)?.name),
    })?;
    Ok(Selection::Process { home, pid })
}

fn list(format: Format, target: Option<Target>, encoding: Option<Encoding>) -> io::Result<()> {
    // Scripts take empty output for an empty queue, so a restart of mosd is waited for.
    let (mut listing, status) = with_mosd(|mut mosd| {
        let listing = client::listing(&Paths::from_env());
        let status = cluster::status(&mut mosd)?;
        Ok((listing?, status))
    })?;
    for warning in &listing.warnings {
        eprintln!("mosq: warning: {}: {warning}", listing.manager);
    }
    select(&mut listing, format, target.map(resolve).transpose()?)?;
    if let Some(encoding) = encoding {
        return show::print_encoded(encoding, format, &listing);
    }
    let mut nodes = status.nodes;
    nodes.iter_mut().for_each(|node| node.address = node.name);
    show::print_table(format, &listing, status.me.name, &Names::familiar(nodes));
    Ok(())
}

fn select(listing: &mut Listing, format: Format, selection: Option<Selection>) -> io::Result<()> {
    let jobs = &mut listing.jobs;
    match selection {
        None => {}
        Some(Selection::Id(id)) => jobs.retain(|entry| entry.job.id == Some(id)),
        Some(Selection::Process { home, pid }) => {
            jobs.retain(|entry| (entry.job.home, entry.job.pid) == (home, pid));
            if jobs.is_empty() {
                return Err(io::Error::other(format!(
                    "process {pid} is not in the queue"
                )));
            }
            if format == Format::Reasons {
                return Ok(());
            }
        }
    }
    jobs.retain(|entry| format == Format::All || entry.reason.is_some());
    Ok(())
}
