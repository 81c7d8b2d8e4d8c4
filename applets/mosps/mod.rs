//! mosps: lists the processes that were started by mosrun here, and guests, in the manner of ps.

mod options;
mod row;
mod select;
mod table;

use std::ffi::OsString;
use std::io;

use clap::{Arg, ArgAction, Command};
use mos::sys::{accounts, process, unix};
use mos::wire::control::{Expected, Frozen, Place, ProcInfo, Returns};
use serde::Serialize;

use crate::cluster::{self, Names};
use crate::common::{USAGE, fail, flag, pretty, value};
use crate::proc::{self, Stat};
use crate::queue::progress::Counts;
use options::{Options, Wanted};
use row::Row;

/// The description for `--help`; options are read in [`options`], as ps reads its own.
pub fn command() -> Command {
    Command::new("mosps")
        .about("lists processes that were started by mosrun, and where they run")
        .version(env!("CARGO_PKG_VERSION"))
        .disable_help_flag(true)
        .disable_version_flag(true)
        .override_usage("mosps [OPTION]... (also without \"-\", as those of ps: a c e f g j l m n p t u w x T U)")
        .arg(flag("I", "Show nodes as addresses"))
        .arg(flag("h", "Show nodes as host names"))
        .arg(flag("M", "Show nodes as the first component of host names"))
        .arg(flag("L", "Only processes whose home is here"))
        .arg(flag("O", "Only processes whose home is here and that run elsewhere"))
        .arg(flag("V", "Only guests, with ORIGPID"))
        .arg(flag("n", "Show NMIGS, the number of migrations"))
        .arg(flag("P", "Show ORIGPID, the process at its home"))
        .arg(flag("S", "Show how far queues of commands (mosrun -S) have come, in place of processes"))
        .arg(flag("A", "All processes"))
        .arg(flag("e", "All processes"))
        .arg(flag("a", "All with a terminal, except leaders of sessions"))
        .arg(flag("d", "All except leaders of sessions"))
        .arg(flag("N", "All others than the rest of the options select"))
        .arg(flag("T", "Those of this terminal"))
        .arg(value("G", "GROUPS", "Those of these groups"))
        .arg(value("p", "PIDS", "These processes"))
        .arg(value("t", "TTYS", "Those of these terminals"))
        .arg(value("u", "USERS", "Those of these users"))
        .arg(value("U", "USERS", "Those of these users"))
        .arg(flag("f", "Full format"))
        .arg(flag("j", "Format for job control"))
        .arg(flag("l", "Long format"))
        .arg(flag("H", "Show children below their parents"))
        .arg(flag("g", "Leaders of sessions too (they always are)"))
        .arg(flag("m", "Threads after processes (processes only are shown)"))
        .arg(flag("w", "Do not cut lines"))
        .arg(Arg::new("ron").long("ron").action(ArgAction::SetTrue).help("Print everything in RON, for programs"))
        .arg(Arg::new("help").long("help").action(ArgAction::Help).help("Show this"))
        .arg(
            Arg::new("version")
                .long("version")
                .action(ArgAction::Version)
                .help("Show the version"),
        )
}

pub fn run(args: &[OsString]) -> i32 {
    let words: Vec<String> = args[1..]
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    match options::parse(&words) {
        Ok(Wanted::Help) => crate::common::parse(command(), &["mosps".into(), "--help".into()])
            .err()
            .unwrap_or(0),
        Ok(Wanted::Version) => {
            println!("mosps {}", env!("CARGO_PKG_VERSION"));
            0
        }
        Ok(Wanted::List(options)) => match show(&options) {
            Ok(()) => 0,
            Err(error) => fail("mosps", error),
        },
        Err(what) => {
            eprintln!("mosps: {what} (\"mosps --help\" shows the options)");
            USAGE
        }
    }
}

fn show(options: &Options) -> io::Result<()> {
    if !process::sees_others() {
        return Err(io::Error::other("/proc is not mounted here"));
    }
    check_names(options).map_err(io::Error::other)?;
    let mut client = cluster::connect()?;
    let local = !options.guests_only;
    let guests = !options.local_only && !options.away_only;
    let mut procs = cluster::list(&mut client, local, guests)?;
    // A program that one under mosrun starts is listed twice while it waits for a node.
    procs.sort_by_key(|info| (info.pid, info.place != Place::Starting));
    procs.dedup_by_key(|info| info.pid);
    let rows: Vec<Row> = procs.into_iter().filter_map(row).collect();
    let mut rows = select::select(options, &select::Caller::this(), rows);
    if options.queues {
        rows.retain_mut(|row| {
            row.queue = Counts::of(&row.stat, row.info.pid);
            row.queue.is_some()
        });
    }
    if options.ron {
        print!("{}", pretty(&rows.iter().map(record).collect::<Vec<_>>())?);
        return Ok(());
    }
    let names = Names::new(options.naming, cluster::status(&mut client)?.nodes);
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

/// Whose name is wrong has no processes: that must not look like an answer.
fn check_names(options: &Options) -> Result<(), String> {
    let unknown = |names: &[String], is_there: fn(&str) -> bool| {
        let mut names = names.iter();
        names
            .find(|name| name.parse::<u32>().is_err() && !is_there(name))
            .cloned()
    };
    if let Some(user) = unknown(&options.users, accounts::has_user) {
        return Err(format!("there is no user \"{user}\" in /etc/passwd"));
    }
    match unknown(&options.groups, accounts::has_group) {
        Some(group) => Err(format!("there is no group \"{group}\" in /etc/group")),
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
    }
}
