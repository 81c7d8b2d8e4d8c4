//! mosctl: what an administrator asks and orders of this node, and what everybody may ask of all.

mod doctor;
mod programs;
mod status;

pub use doctor::NOT_ENCRYPTED;

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use crate::config::partners::{self, Partner, relation_line};
use crate::config::{MaxGuests, Paths, read_text, remove, save};
use crate::wire::control::{Admin, FromMosd, Mode, ON_ITS_WAY, Outcome, Place, ToMosd};
use clap::builder::PossibleValuesParser;
use clap::{Arg, Command};

use crate::applets::cluster;
use crate::applets::common::{USAGE, fail, parse};
use crate::applets::encoding::Encoding;
use doctor::doctor;
use programs::programs;
use status::{encoded_status, local_status, raw_status, status, whois};

/// Guests from other clusters for each processor, where nothing else is said.
const GUESTS_PER_CPU: u32 = 8;
/// After so long one is told what one waits for.
const PATIENCE: Duration = Duration::from_secs(3);

/// The functions that change nothing, whatever their arguments.
pub(super) const QUERIES: [&str; 5] = ["whois", "status", "localstatus", "rstatus", "doctor"];

/// Each function, the arguments that it takes at most, and what it does.
const FUNCTIONS: &[(&str, usize, &str)] = &[
    ("stay", 0, "Disable automatic migration from this node"),
    ("nostay", 0, "Undo stay"),
    (
        "lstay",
        0,
        "Like stay, but only for this node's own processes, not for guests",
    ),
    ("nolstay", 0, "Undo lstay"),
    ("block", 0, "Refuse new guests (processes from other nodes)"),
    ("noblock", 0, "Undo block"),
    (
        "expel",
        0,
        "Migrate all guests off this node and wait for completion",
    ),
    (
        "bring",
        0,
        "Migrate this node's processes home and wait for completion",
    ),
    (
        "shutdown",
        0,
        "Run expel and bring, then leave the cluster (undo with mossetpe)",
    ),
    ("evacuate", 0, "Like shutdown, but stopped guests leave too"),
    (
        "isolate",
        0,
        "Disconnect from other clusters; wait for processes to return to their own cluster",
    ),
    (
        "rejoin",
        1,
        "[COUNT]: Undo isolate; accept up to COUNT guests from other clusters (default 0)",
    ),
    (
        "maxguests",
        1,
        "[COUNT]: Show or set the maximum number of guests from other clusters",
    ),
    ("openmulti", 1, "[COUNT]: Accept guests from other clusters"),
    (
        "closemulti",
        0,
        "Refuse and expel guests from other clusters",
    ),
    (
        "cngpri",
        2,
        "PARTNER PRIORITY: Set the priority of a partner cluster's guests",
    ),
    (
        "whois",
        1,
        "[NODE]: Show a node's number, address and host name",
    ),
    ("status", 1, "[NODE]: Show a node's status"),
    ("localstatus", 0, "Show this node's status in detail"),
    ("rstatus", 1, "[NODE]: Show a node's status as raw numbers"),
    (
        "programs",
        1,
        "[TEXT]: Show the usage history of mosrun -b, optionally for names containing TEXT",
    ),
    ("doctor", 0, "Diagnose cluster problems and suggest fixes"),
];

pub fn command() -> Command {
    let list: Vec<String> = FUNCTIONS
        .iter()
        .map(|(name, _, what)| format!("  {name:<12} {what}"))
        .collect();
    let names = FUNCTIONS.iter().map(|(name, ..)| *name);
    Command::new("mosctl")
        .about("control this node and query the status of any node")
        .version(env!("MOS_VERSION"))
        .arg(
            Arg::new("function")
                .value_name("FUNCTION")
                .required(true)
                .value_parser(PossibleValuesParser::new(names))
                .hide_possible_values(true)
                .help("Function to run (see below)"),
        )
        .arg(
            Arg::new("arguments")
                .value_name("ARGUMENT")
                .num_args(0..=2)
                .allow_negative_numbers(true)
                .help("Arguments of the function; a NODE is a number, address or host name"),
        )
        .args(Encoding::args(
            "With status, localstatus, doctor or programs: print in RON",
        ))
        .after_help(format!("Functions:\n{}", list.join("\n")))
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let name = matches
        .get_one::<String>("function")
        .map(String::as_str)
        .unwrap_or_default();
    let words: Vec<&str> = matches
        .get_many::<String>("arguments")
        .unwrap_or_default()
        .map(String::as_str)
        .collect();
    let function = FUNCTIONS.iter().find(|(other, ..)| *other == name);
    let most = function.map_or(0, |(_, most, _)| *most);
    if let Some(word) = words.get(most) {
        eprintln!("mosctl: unexpected argument \"{word}\" for \"{name}\" (see \"mos ctl --help\")");
        return USAGE;
    }
    let encoding = Encoding::selected(&matches);
    let done = match (name, encoding) {
        ("doctor", _) => doctor(encoding).map(|healthy| i32::from(!healthy)),
        ("programs", _) => programs(words.first().copied(), encoding).map(|()| 0),
        ("status" | "localstatus", Some(encoding)) => {
            encoded_status(words.first().copied(), encoding).map(|()| 0)
        }
        (_, Some(Encoding::Json)) => {
            eprintln!("mosctl: --json requires status, localstatus, doctor or programs");
            Ok(USAGE)
        }
        _ => call(name, &words).map(|()| 0),
    };
    done.unwrap_or_else(|error| fail("mosctl", error))
}

fn call(name: &str, words: &[&str]) -> io::Result<()> {
    let node = words.first().copied();
    let set = |mode, on| order(Admin::Set { mode, on });
    match name {
        "stay" => set(Mode::Stay, true),
        "nostay" => set(Mode::Stay, false),
        "lstay" => set(Mode::LocalStay, true),
        "nolstay" => set(Mode::LocalStay, false),
        "block" => set(Mode::Block, true),
        "noblock" => set(Mode::Block, false),
        "expel" => drain(Admin::Expel),
        "bring" => order(Admin::Bring),
        "shutdown" => drain(Admin::Off { wait: true }),
        "evacuate" => drain(Admin::Evacuate),
        "isolate" => set(Mode::Isolate, true),
        "rejoin" => rejoin(node),
        "maxguests" => max_guests(node),
        "openmulti" => open_multi(node),
        "closemulti" => close_multi(),
        "cngpri" => change_priority(words),
        "whois" => whois(node),
        "status" => status(node),
        "localstatus" => local_status(),
        _ => raw_status(node),
    }
}

/// Evicts the guests, and warns of batch jobs, which cannot leave.
fn drain(request: Admin) -> io::Result<()> {
    order(request)?;
    if let count @ 1.. = status::local_batch_jobs().running {
        eprintln!("mosctl: batch jobs still running on this node: {count} (see mos ps -A)");
    }
    Ok(())
}

/// Gives the order, and waits as long as it takes; if that is long, says which processes do not move.
pub fn order(order: Admin) -> io::Result<()> {
    let mut client = cluster::connect()?;
    let (own, guests) = (order != Admin::Expel, order != Admin::Bring);
    client.send(&ToMosd::Admin(order))?;
    if client.wait_readable(PATIENCE).is_err() {
        // Whoever cannot be told waits all the same.
        let _ = tell_who_stays(own, guests);
    }
    client.set_timeout(None)?;
    match client.answer()? {
        FromMosd::Result(Outcome::Done) => Ok(()),
        FromMosd::Result(Outcome::Stayed(why)) => Err(io::Error::other(why)),
        _ => Err(cluster::unexpected()),
    }
}

/// Processes that are away from home, of this node or here, and for which nobody but their users can do anything.
fn tell_who_stays(own: bool, guests: bool) -> io::Result<()> {
    for info in cluster::list(&mut cluster::connect()?, own, guests)? {
        let away = info.from.is_some() || info.place != Place::Home;
        let moves = |why: &String| why.starts_with(ON_ITS_WAY);
        if let Some(why) = info.stays.filter(|why| away && !moves(why)) {
            eprintln!("process {} cannot migrate: {why}", info.pid);
        }
    }
    Ok(())
}

fn number(word: &str) -> io::Result<u32> {
    word.parse()
        .map_err(|_| io::Error::other(format!("invalid number of guests \"{word}\"")))
}

fn limits() -> io::Result<MaxGuests> {
    MaxGuests::read(&Paths::from_env().maxguests()).map_err(io::Error::other)
}

/// Writes the file and has mosd read it: guests beyond the limit leave.
fn set_limits(limits: MaxGuests) -> io::Result<()> {
    let file = Paths::from_env().maxguests();
    // Without mosd nothing would follow it.
    cluster::connect()?;
    cluster::must_administer()?;
    let written = match limits.now {
        Some(_) => save(&file, &limits.to_string(), 0o644),
        None => remove(&file),
    };
    written.map_err(io::Error::other)?;
    order(Admin::Reread { wait: false })
}

fn rejoin(guests: Option<&str>) -> io::Result<()> {
    let now = Some(guests.map_or(Ok(0), number)?);
    set_limits(MaxGuests { now, before: None })?;
    order(Admin::Set {
        mode: Mode::Isolate,
        on: false,
    })
}

fn max_guests(guests: Option<&str>) -> io::Result<()> {
    match guests {
        Some(word) => set_limits(MaxGuests {
            now: Some(number(word)?),
            before: None,
        }),
        None => {
            match limits()?.now {
                Some(now) => println!("{now}"),
                None => println!("unlimited"),
            }
            Ok(())
        }
    }
}

fn open_multi(guests: Option<&str>) -> io::Result<()> {
    let limits = limits()?;
    let now = match guests {
        Some(word) => number(word)?,
        None => limits
            .now
            .filter(|now| *now > 0)
            .or(limits.before)
            .map_or_else(most_guests, Ok)?,
    };
    set_limits(MaxGuests {
        now: Some(now),
        before: None,
    })
}

/// What this node's processors allow.
fn most_guests() -> io::Result<u32> {
    let report = cluster::report(&mut cluster::connect()?)?;
    Ok(GUESTS_PER_CPU * report.cpus.max(1))
}

fn close_multi() -> io::Result<()> {
    let limits = limits()?;
    set_limits(MaxGuests {
        now: Some(0),
        before: limits.now.filter(|now| *now > 0).or(limits.before),
    })
}

fn change_priority(words: &[&str]) -> io::Result<()> {
    let [name, priority] = words else {
        return Err(io::Error::other(
            "missing argument; usage: mosctl cngpri PARTNER PRIORITY",
        ));
    };
    let priority: u16 = priority.parse().map_err(|_| {
        io::Error::other(format!(
            "invalid priority \"{priority}\": expected 0 to 65535 (lower values take precedence)"
        ))
    })?;
    cluster::connect()?;
    cluster::must_administer()?;
    let paths = Paths::from_env();
    partners::check_name(name).map_err(io::Error::other)?;
    let file = paths.partners().join(name);
    let text = read_text(&file).map_err(io::Error::other)?;
    let text = text.ok_or_else(|| {
        io::Error::other(format!(
            "partner \"{name}\" not found in {}",
            paths.partners().display()
        ))
    })?;
    let hosts = crate::config::Hosts::of(&paths);
    let partner = Partner::parse(name, &text, &file, &hosts).map_err(io::Error::other)?;
    let line = relation_line(priority, partner.can_go, partner.can_take);
    let text = partners::with_relation(&text, &line).map_err(io::Error::other)?;
    save(&file, &text, 0o644).map_err(io::Error::other)?;
    order(Admin::Reread { wait: false })
}
