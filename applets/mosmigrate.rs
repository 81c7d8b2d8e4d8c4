//! mosmigrate: moves a running process by order.

use std::ffi::OsString;
use std::io;

use crate::sys::{tracked, unix};
use crate::wire::control::{After, Figures, Frozen, Outcome, Target};
use crate::wire::queue::{JobId, State};
use crate::wire::refusal::Refusal;
use clap::{Arg, ArgAction, Command};

use crate::applets::cluster;
use crate::applets::common::{USAGE, fail, parse, value};
use crate::applets::job_ids::JobTable;

pub fn command() -> Command {
    Command::new("mosmigrate")
        .about("migrate, freeze or checkpoint a running process")
        .version(env!("MOS_VERSION"))
        .override_usage("mosmigrate [--wait] {PID | -j ID} TARGET")
        .arg(
            value("j", "ID", "Apply to all your processes with this job ID (mosrun -J)")
                .short_alias('J')
                .value_parser(str::parse::<JobId>),
        )
        .arg(
            Arg::new("wait")
                .long("wait")
                .action(ArgAction::SetTrue)
                .help("Wait for completion and print the result or the reason for failure"),
        )
        .arg(
            Arg::new("exit-status")
                .long("exit-status")
                .value_name("STATUS")
                .value_parser(clap::value_parser!(u8))
                .help("With chkexit, make the process exit with STATUS instead of 0; implies --wait"),
        )
        .arg(
            Arg::new("pid")
                .value_name("PID")
                .required(true)
                .help("Process ID, as listed by mosps"),
        )
        .arg(Arg::new("target").value_name("TARGET").required_unless_present("j").conflicts_with("j").help(
            "Node number, address or host name, or one of:\nhome        migrate to the home node\nout         migrate a guest off this node\nfreeze      suspend the process and write its memory to disk\npreempt     like freeze, but marked as preempted\ncontinue    unfreeze\ncheckpoint  write a checkpoint\nchkstop     write a checkpoint, then stop\nchkexit     write a checkpoint, then exit",
        ))
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let word = |name| matches.get_one(name).map_or("", String::as_str);
    let (first, target) = (word("pid"), word("target"));
    let status = matches.get_one::<u8>("exit-status").copied();
    if status.is_some() && ![first, target].contains(&"chkexit") {
        eprintln!("mosmigrate: --exit-status requires chkexit");
        return USAGE;
    }
    // A job started by an older release rejects the request, which only waiting reveals.
    let wait = matches.get_flag("wait") || status.is_some();
    if let Some(id) = matches.get_one("j") {
        // The only operand is the target.
        return order_job(*id, first, wait, status)
            .unwrap_or_else(|error| fail("mosmigrate", error));
    }
    let Ok(pid @ 1..) = first.parse::<i32>() else {
        eprintln!("mosmigrate: invalid PID \"{first}\" (see \"mos migrate --help\")");
        return USAGE;
    };
    match order(pid, target, wait, status) {
        Ok(outcome) => report(pid, target, &outcome, wait),
        Err(error) => fail("mosmigrate", error),
    }
}

/// Sends the request for each process of a job, and returns the exit status.
fn order_job(id: JobId, target: &str, wait: bool, exit_status: Option<u8>) -> io::Result<i32> {
    let mut procs = cluster::list(&mut cluster::connect()?, true, false)?;
    let (jobs, caller) = (JobTable::fetch()?, unix::uid());
    procs.retain(|info| {
        let is_waiting = jobs
            .get(info.pid)
            .is_some_and(|job| job.state == State::Waiting);
        let is_other = info.pid != std::process::id() as i32;
        (caller == 0 || info.uid == caller)
            && is_other
            && !is_waiting
            && jobs.id_of(info.pid) == Some(id)
    });
    if procs.is_empty() {
        let why = format!("you have no migratable process with job ID {}", id.0);
        return Err(io::Error::other(why));
    }
    let mut status = 0;
    for pid in procs.iter().map(|info| info.pid) {
        status |= match order(pid, target, wait, exit_status) {
            Ok(Outcome::Gone) => 0,
            Ok(outcome) => report(pid, target, &outcome, wait),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
            Err(_) if !tracked::alive(pid) => 0,
            Err(error) => fail("mosmigrate", error),
        };
    }
    Ok(status)
}

fn order(pid: i32, target: &str, wait: bool, status: Option<u8>) -> io::Result<Outcome> {
    let mut client = cluster::connect()?;
    let to = match target {
        "home" => Target::Home,
        "freeze" | "preempt" => Target::Freeze {
            why: match target {
                "freeze" => Frozen::Manual,
                _ => Frozen::Preempted,
            },
            kill: None,
        },
        "continue" => Target::Continue,
        "checkpoint" => Target::Save(After::GoesOn),
        "chkstop" => Target::Save(After::Stops),
        "chkexit" => Target::Save(status.map_or(After::Exits, After::ExitsWith)),
        "out" => {
            let guests = cluster::list(&mut client, false, true)?;
            if !guests.iter().any(|guest| guest.pid == pid) {
                return Err(io::Error::other(format!(
                    "{pid} is not a guest on this node (mos ps -V lists guests)"
                )));
            }
            Target::Home
        }
        name => Target::Node(client.resolve(name)?.address),
    };
    if matches!(to, Target::Save(_)) && !wait {
        let processes = cluster::list(&mut client, true, false)?;
        if processes
            .iter()
            .any(|it| it.pid == pid && it.frozen != Frozen::No)
        {
            return Ok(Outcome::Stayed(Refusal::lasting("it is frozen")));
        }
    }
    cluster::order_move(&mut client, pid, to, wait)
}

fn report(pid: i32, target: &str, outcome: &Outcome, wait: bool) -> i32 {
    let (done, stayed) = match target {
        "freeze" | "preempt" => ("is frozen", "was not frozen"),
        "continue" => ("has resumed", "is still frozen"),
        "checkpoint" | "chkstop" | "chkexit" => ("was checkpointed", "was not checkpointed"),
        _ => ("has moved", "did not migrate"),
    };
    match outcome {
        Outcome::Done => {
            if wait {
                println!("{pid} {done}");
            }
            0
        }
        Outcome::Moved(figures) => {
            if wait {
                println!("{pid} {done}{}", in_words(figures));
            }
            0
        }
        Outcome::Stayed(why) => fail("mosmigrate", format!("{pid} {stayed}: {why}")),
        Outcome::Gone => fail("mosmigrate", format!("{pid} has exited")),
    }
}

/// What a move took.
fn in_words(figures: &Figures) -> String {
    let (megabytes, stopped) = (
        figures.bytes as f64 * 1e-6,
        figures.stopped_ns as f64 * 1e-6,
    );
    let rounds = match figures.rounds {
        0 => String::new(),
        1 => ", most of it in 1 round of pre-copy".to_owned(),
        many => format!(", most of it in {many} rounds of pre-copy"),
    };
    let late = match figures.late {
        0 => String::new(),
        late => format!(", {:.1} MB of it after resuming", late as f64 * 1e-6),
    };
    format!(": stopped for {stopped:.1} ms, {megabytes:.1} MB{rounds}{late}")
}
