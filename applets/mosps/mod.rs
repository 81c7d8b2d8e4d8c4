//! mosps: lists the processes that were started by mosrun here, and guests, in the manner of ps.

mod options;
mod row;
mod select;
mod table;

use std::ffi::OsString;
use std::io;

use crate::config::{HostNames, Paths};
use crate::sys::{accounts, process, unix};
use crate::wire::batch_table;
use crate::wire::client::Client;
use crate::wire::control::{Expected, Frozen, Place, ProcInfo, Returns};
use crate::wire::queue::{Job, JobId, State};
use clap::{Arg, ArgAction, Command};
use serde::Serialize;

use crate::applets::cluster::{self, Names};
use crate::applets::common::{USAGE, fail, flag, value};
use crate::applets::encoding::Encoding;
use crate::applets::job_ids::JobTable;
use crate::applets::proc::{self, Stat};
use crate::applets::queue::progress::Counts;
use options::{Options, Wanted};
use row::Row;

/// The description for `--help`; options are read in [`options`], as ps reads its own.
pub fn command() -> Command {
    Command::new("mosps")
        .about("list processes started by mosrun and the nodes they run on")
        .version(env!("MOS_VERSION"))
        .disable_help_flag(true)
        .disable_version_flag(true)
        .override_usage("mosps [OPTION]...\n       BSD-style ps options (no \"-\") are also accepted: a c e f g j l m n p t u w x T U")
        .arg(flag("I", "Show nodes as IP addresses"))
        .arg(flag("h", "Show nodes as host names"))
        .arg(flag("M", "Show nodes as short host names"))
        .arg(flag("L", "List only processes whose home is this node"))
        .arg(flag("O", "List only this node's processes that run remotely"))
        .arg(flag("V", "List only guests (processes from other nodes), with ORIGPID"))
        .arg(flag("n", "Show NMIGS, the number of migrations"))
        .arg(flag("P", "Show ORIGPID, a guest's pid on its home node"))
        .arg(flag("S", "Show the progress of command lists (mosrun -S) instead of processes"))
        .arg(flag("A", "Select all processes"))
        .arg(flag("e", "Same as -A"))
        .arg(flag("a", "Select all processes with a terminal, except session leaders"))
        .arg(flag("d", "Select all processes except session leaders"))
        .arg(flag("N", "Negate the selection"))
        .arg(flag("T", "Select processes on this terminal"))
        .arg(value("G", "GROUPS", "Select by group name or gid"))
        .arg(value("J", "IDS", "List only processes with these job IDs (mosrun -J)"))
        .arg(value("p", "PIDS", "Select by pid"))
        .arg(value("t", "TTYS", "Select by terminal"))
        .arg(value("u", "USERS", "Select by user name or uid"))
        .arg(value("U", "USERS", "Same as -u"))
        .arg(flag("f", "Full format"))
        .arg(flag("j", "Job control format"))
        .arg(flag("l", "Long format"))
        .arg(flag("H", "Show the process hierarchy"))
        .arg(flag("g", "Ignored (session leaders are included by default)"))
        .arg(flag("m", "Ignored (threads are not listed)"))
        .arg(flag("w", "Do not truncate lines"))
        .args(Encoding::args("Print all fields in machine-readable form (RON)"))
        .arg(Arg::new("help").long("help").action(ArgAction::Help).help("Print help"))
        .arg(
            Arg::new("version")
                .long("version")
                .action(ArgAction::Version)
                .help("Print version"),
        )
}

fn words(args: &[OsString]) -> Vec<String> {
    let words = args[1..].iter();
    words.map(|it| it.to_string_lossy().into_owned()).collect()
}

/// Whether `args` are valid and ask for a listing.
pub(super) fn lists(args: &[OsString]) -> bool {
    matches!(options::parse(&words(args)), Ok(Wanted::List(_)))
}

pub fn run(args: &[OsString]) -> i32 {
    match options::parse(&words(args)) {
        Ok(Wanted::Help) => {
            crate::applets::common::parse(command(), &["mosps".into(), "--help".into()])
                .err()
                .unwrap_or(0)
        }
        Ok(Wanted::Version) => {
            println!("mosps {}", env!("MOS_VERSION"));
            0
        }
        Ok(Wanted::List(mut options)) => {
            // Such a cluster has one job, which usually runs on another terminal.
            options.any_tty |= Paths::from_env().is_temporary();
            show(&options).map_or_else(|error| fail("mosps", error), |()| 0)
        }
        Err(what) => {
            eprintln!("mosps: {what} (see \"mos ps --help\")");
            USAGE
        }
    }
}

fn batch_jobs(client: &mut Client) -> io::Result<Vec<ProcInfo>> {
    let records = batch_table::live(&Paths::from_env());
    let mut jobs = Vec::from_iter(records.iter().filter_map(|job| job.info()));
    if !jobs.is_empty() {
        let mut silent = cluster::status(client)?.nodes;
        silent.retain(|node| !node.alive);
        for job in &mut jobs {
            batch_table::note_outage(job, |node| silent.iter().all(|it| it.address != node));
        }
    }
    Ok(jobs)
}

fn show(options: &Options) -> io::Result<()> {
    if !process::sees_others() {
        return Err(io::Error::other(
            "cannot list processes: /proc is not mounted",
        ));
    }
    check_names(options).map_err(io::Error::other)?;
    let mut client = cluster::connect()?;
    let local = !options.guests_only;
    let guests = !options.local_only && !options.away_only;
    let mut procs = cluster::list(&mut client, local, guests)?;
    procs.extend(batch_jobs(&mut client)?);
    let jobs = JobTable::fetch()?;
    let is_listed = |job: &&Job| job.state == State::Waiting || !options.jobs.is_empty();
    procs.extend(jobs.iter().filter(is_listed).map(without_warden));
    // A program that one under mosrun starts is listed twice while it waits for a node.
    procs.sort_by_key(|info| (info.pid, info.place != Place::Starting));
    procs.dedup_by_key(|info| info.pid);
    let mut rows: Vec<Row> = procs.into_iter().filter_map(row).collect();
    for row in rows.iter_mut().filter(|row| row.info.from.is_none()) {
        row.job = match options.jobs.is_empty() {
            true => jobs.recorded_id(row.info.pid),
            false => jobs.id_of(row.info.pid),
        };
    }
    let mut rows = select::select(options, &select::Caller::this(), rows);
    if options.queues {
        rows.retain_mut(|row| {
            row.queue = Counts::of(&row.stat, row.info.pid);
            row.queue.is_some()
        });
    }
    if let Some(encoding) = options.encoding {
        print!(
            "{}",
            encoding.encode(&rows.iter().map(record).collect::<Vec<_>>())?
        );
        return Ok(());
    }
    let names = Names::new(options.naming, cluster::status(&mut client)?.nodes);
    let hosts = HostNames::of(&Paths::from_env());
    for row in &mut rows {
        if let Place::Away(node) = row.info.place {
            row.host = hosts.of_address(node);
        }
    }
    // What goes to a file or a pipe is not cut.
    let width = if options.wide {
        None
    } else {
        unix::terminal_width(1)
    };
    for line in table::lines(options, &names, &rows) {
        match width {
            Some(width) => println!("{}", line.chars().take(width).collect::<String>()),
            None => println!("{line}"),
        }
    }
    Ok(())
}

/// The entry for a job that no warden reports: it is waiting, or runs natively.
fn without_warden(job: &Job) -> ProcInfo {
    let (place, stays) = match job.state {
        State::Waiting => (Place::Starting, "queued"),
        State::Running(_) | State::Unqueued => (Place::Home, "not migratable"),
    };
    ProcInfo {
        pid: job.pid,
        uid: job.uid,
        place,
        from: None,
        origpid: None,
        frozen: Frozen::NotApplicable,
        nmigs: 0,
        stays: Some(stays.into()),
        locked: false,
        cpu_away_ns: 0,
        returns: None,
        expected: None,
        unsaved: None,
    }
}

/// Whose name is wrong has no processes: that must not look like an answer.
fn check_names(options: &Options) -> Result<(), String> {
    let unknown = |names: &[String], is_there: fn(&str) -> bool| {
        let mut names = names.iter();
        names
            .find(|name| name.parse::<u32>().is_err() && !is_there(name))
            .cloned()
    };
    if let Some(user) = unknown(&options.users, accounts::has_user) {
        return Err(format!(
            "user \"{user}\" not found in /etc/passwd or by the name service"
        ));
    }
    match unknown(&options.groups, accounts::has_group) {
        Some(group) => Err(format!(
            "group \"{group}\" not found in /etc/group or by the name service"
        )),
        None => Ok(()),
    }
}

/// What `/proc` adds; `None` when the process has ended meanwhile.
fn row(info: ProcInfo) -> Option<Row> {
    use std::os::unix::fs::MetadataExt;
    let stat = Stat::of(info.pid)?;
    let gid = std::fs::metadata(format!("/proc/{}", info.pid))
        .map(|meta| meta.gid())
        .unwrap_or_default();
    Some(Row {
        info,
        stat,
        gid,
        host: None,
        job: None,
        queue: None,
    })
}

/// One process for programs.
#[derive(Serialize)]
struct Record {
    pid: i32,
    uid: u32,
    tty: String,
    r#where: Place,
    from: Option<String>,
    origpid: Option<i32>,
    frozen: Frozen,
    nmigs: u32,
    stays: Option<String>,
    locked: bool,
    cpu_away_ns: u64,
    command: String,
    returns: Option<Returns>,
    expected: Option<Expected>,
    unsaved: Option<String>,
    queue: Option<Counts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<JobId>,
}

fn record(row: &Row) -> Record {
    Record {
        pid: row.info.pid,
        uid: row.info.uid,
        tty: proc::tty_name(row.stat.tty),
        r#where: row.info.place,
        from: row.info.from.map(|node| node.to_string()),
        origpid: row.info.origpid,
        frozen: row.info.frozen,
        nmigs: row.info.nmigs,
        stays: row.info.stays.clone(),
        locked: row.info.locked,
        cpu_away_ns: row.info.cpu_away_ns,
        command: proc::command_line(row.info.pid, &row.stat.comm),
        returns: row.info.returns.clone(),
        expected: row.info.expected,
        unsaved: row.info.unsaved.clone(),
        queue: row.queue,
        job: row.job,
    }
}
