//! The command line of mostestload.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::sys::unix::chance;
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::applets::common::flag;

/// CPU time of a run that has no other end.
const USUAL_TIME: &str = "1800";
const KILOBYTE: usize = 1 << 10;
pub const MEGABYTE: usize = 1 << 20;
/// System calls of a chunk.
const USUAL_CALLS: u64 = 1024;

fn value(long: &'static str, name: &'static str, help: &'static str) -> Arg {
    Arg::new(long).long(long).value_name(name).help(help)
}

/// What system calls are made.
fn of_calls() -> [Arg; 3] {
    let calls = |long, name, help| {
        value(long, name, help)
            .num_args(0..=1)
            .default_missing_value("")
    };
    [
        calls(
            "read",
            "KB[,CALLS[,REPEATS]]",
            "Read KB kilobytes per syscall, in REPEATS batches of CALLS syscalls",
        )
        .conflicts_with_all(["write", "noiosyscall"]),
        calls("write", "KB[,CALLS[,REPEATS]]", "Like --read, but write")
            .conflicts_with("noiosyscall"),
        calls(
            "noiosyscall",
            "CALLS[,REPEATS]",
            "Like --read, but with a syscall that does no I/O",
        ),
    ]
}

fn of_time() -> [Arg; 3] {
    [
        value(
            "time",
            "SECONDS[,MAX]",
            "CPU time to run for, or a range to pick it from at random; 0 means no limit",
        )
        .short('t'),
        Arg::new("l")
            .short('l')
            .value_name("SECONDS")
            .requires("h")
            .conflicts_with("time")
            .help("With -h: minimum of a random CPU time"),
        Arg::new("h")
            .short('h')
            .value_name("SECONDS")
            .num_args(0..=1)
            .default_missing_value("")
            .help("With -l: maximum of a random CPU time; without a value, print help"),
    ]
}

pub fn command() -> Command {
    let switch = |long, help| {
        Arg::new(long)
            .long(long)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    Command::new("mostestload")
        .about("generate CPU, memory and syscall load to test a cluster")
        .version(env!("MOS_VERSION"))
        .disable_help_flag(true)
        .args(of_time())
        .arg(value("mem", "MB", "Allocate and fill MB megabytes of memory").short('m'))
        .arg(switch(
            "random-mem",
            "Fill the memory with random bytes instead of a constant",
        ))
        .arg(value(
            "cpu",
            "UNITS",
            "Units of CPU work (about 10 ms each), in total or between syscall batches",
        ))
        .args(of_calls())
        .arg(
            value(
                "dir",
                "DIRECTORY",
                "Read or write a temporary file in DIRECTORY",
            )
            .short('d')
            .conflicts_with("file"),
        )
        .arg(value("file", "FILE", "Read or write FILE").short('f'))
        .arg(value(
            "maxiosize",
            "MB",
            "Rewind the file after MB megabytes",
        ))
        .arg(
            flag("verbose", "Print progress messages")
                .short('v')
                .long("verbose"),
        )
        .arg(switch(
            "report-migrations",
            "Print the time and destination of each migration",
        ))
        .arg(
            flag("report", "Print a summary at the end")
                .short('r')
                .long("report"),
        )
        .arg(value(
            "sleep",
            "SECONDS",
            "Sleep for SECONDS before starting",
        ))
        .arg(
            Arg::new("help")
                .long("help")
                .action(ArgAction::Help)
                .help("Print help"),
        )
}

/// What system calls are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    Write,
    Other,
}

/// System calls in chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Calls {
    pub kind: Kind,
    /// Bytes of each.
    pub size: usize,
    /// Of a chunk.
    pub count: u64,
    /// `None`: for as long as there is time.
    pub chunks: Option<u64>,
}

/// Where is read or written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// A file of its own in this directory.
    In(PathBuf),
    File(PathBuf),
}

/// What a run does.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    pub sleep: Duration,
    /// CPU time after which it ends.
    pub time: Option<Duration>,
    /// Bytes.
    pub memory: usize,
    pub random_memory: bool,
    pub units: Option<u64>,
    pub calls: Option<Calls>,
    pub place: Position,
    /// Bytes.
    pub file_limit: Option<u64>,
    pub verbose: bool,
    pub migrations: bool,
    pub report: bool,
}

/// What the command line says.
///
/// # Errors
///
/// In words.
pub fn plan(matches: &ArgMatches) -> Result<Plan, String> {
    let text = |name: &str| matches.get_one::<String>(name).map(String::as_str);
    let calls = calls(&text)?;
    let units = text("cpu").map(|text| number("cpu", text)).transpose()?;
    let ends = match &calls {
        Some(calls) => calls.chunks.is_some(),
        None => units.is_some(),
    };
    let own = || text("dir").map_or_else(std::env::temp_dir, PathBuf::from);
    let file_limit = text("maxiosize")
        .map(|text| size("maxiosize", text, MEGABYTE))
        .transpose()?;
    if let (Some(limit), Some(calls)) = (file_limit, &calls)
        && calls.size > limit
    {
        let (one, most) = (calls.size / KILOBYTE, limit / KILOBYTE);
        return Err(format!(
            "the I/O size ({one} KB) exceeds --maxiosize ({most} KB)"
        ));
    }
    Ok(Plan {
        sleep: text("sleep").map_or(Ok(Duration::ZERO), |text| seconds("sleep", text))?,
        time: time(&text, ends)?,
        memory: size("mem", text("mem").unwrap_or("0"), MEGABYTE)?,
        random_memory: matches.get_flag("random-mem"),
        units,
        calls,
        place: text("file").map_or_else(|| Position::In(own()), |file| Position::File(file.into())),
        file_limit: file_limit.map(|limit| limit as u64),
        verbose: matches.get_flag("verbose"),
        migrations: matches.get_flag("report-migrations"),
        report: matches.get_flag("report"),
    })
}

/// The CPU time; `ends` tells that the work has an end of its own.
fn time<'a>(
    text: &impl Fn(&str) -> Option<&'a str>,
    ends: bool,
) -> Result<Option<Duration>, String> {
    let (least, most) = match (text("l"), text("h"), text("time")) {
        (Some(least), Some(most), _) => (least, most),
        (_, Some(most), _) => {
            return Err(format!("-h {most} requires a minimum time: -l SECONDS"));
        }
        (_, _, None) if ends => return Ok(None),
        (_, _, time) => {
            let time = time.unwrap_or(USUAL_TIME);
            time.split_once(',').unwrap_or((time, time))
        }
    };
    let (least, most) = (seconds("time", least)?, seconds("time", most)?);
    let Some(range) = most.checked_sub(least) else {
        return Err(format!(
            "the minimum time ({least:?}) exceeds the maximum ({most:?})"
        ));
    };
    let time = least + range.mul_f64(chance());
    Ok((!most.is_zero()).then_some(time))
}

fn calls<'a>(text: &impl Fn(&str) -> Option<&'a str>) -> Result<Option<Calls>, String> {
    let kinds = [
        ("read", Kind::Read),
        ("write", Kind::Write),
        ("noiosyscall", Kind::Other),
    ];
    let Some((name, kind, given)) = kinds
        .into_iter()
        .find_map(|(name, kind)| text(name).map(|given| (name, kind, given)))
    else {
        return Ok(None);
    };
    let mut parts = given.split(',').map(str::trim);
    let mut next = || parts.next().filter(|part| !part.is_empty());
    let bytes = match kind {
        Kind::Other => 0,
        _ => size(name, next().unwrap_or("1"), KILOBYTE)?,
    };
    let calls = Calls {
        kind,
        size: bytes,
        count: next().map_or(Ok(USUAL_CALLS), |text| number(name, text))?,
        chunks: next().map(|text| number(name, text)).transpose()?,
    };
    if parts.next().is_some() {
        return Err(format!("--{name} {given}: too many values"));
    }
    let nothing = calls.count == 0 || calls.chunks == Some(0);
    if nothing || (calls.kind != Kind::Other && calls.size == 0) {
        return Err(format!(
            "--{name} {given}: all values must be greater than 0"
        ));
    }
    Ok(Some(calls))
}

fn number<T: FromStr>(name: &str, text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| format!("--{name}: invalid number \"{text}\""))
}

/// So many kilobytes or megabytes, in bytes.
fn size(name: &str, text: &str, unit: usize) -> Result<usize, String> {
    number::<usize>(name, text)?
        .checked_mul(unit)
        .ok_or_else(|| format!("--{name}: {text} is too large"))
}

fn seconds(name: &str, text: &str) -> Result<Duration, String> {
    Duration::try_from_secs_f64(number(name, text.trim())?)
        .map_err(|_| format!("--{name}: invalid number of seconds \"{text}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(line: &str) -> Result<Plan, String> {
        let words = std::iter::once("mostestload").chain(line.split_whitespace());
        plan(
            &command()
                .try_get_matches_from(words)
                .map_err(|error| error.to_string())?,
        )
    }

    fn time_of(line: &str) -> Option<f64> {
        planned(line).unwrap().time.map(|time| time.as_secs_f64())
    }

    #[test]
    fn times_are_given_or_random() {
        assert_eq!(time_of(""), Some(1800.0));
        assert_eq!(time_of("-t20"), Some(20.0));
        assert_eq!(time_of("--time=0"), None);
        for _ in 0..100 {
            let random = [
                time_of("-t 10,20").unwrap(),
                time_of("-l 10 -h 20").unwrap(),
            ];
            assert!(random.iter().all(|time| (10.0..=20.0).contains(time)));
        }
        for wrong in ["-t 2,1", "-h 20", "-l 5", "-t -1", "-t x", "-t inf"] {
            assert!(planned(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn work_that_ends_needs_no_time() {
        assert_eq!(time_of("--cpu 5"), None);
        assert_eq!(time_of("--cpu 5 -t 3"), Some(3.0));
        assert_eq!(time_of("--write 32,640,1"), None);
        assert_eq!(time_of("--write 32,640 --cpu=20"), Some(1800.0));
    }

    #[test]
    fn calls_have_usual_values() {
        let calls = |line| planned(line).unwrap().calls.unwrap();
        let expected = |kind, size, count, chunks| Calls {
            kind,
            size,
            count,
            chunks,
        };
        assert_eq!(calls("--read"), expected(Kind::Read, 1024, 1024, None));
        assert_eq!(
            calls("--write=4,10,2"),
            expected(Kind::Write, 4096, 10, Some(2))
        );
        assert_eq!(calls("--noiosyscall=7"), expected(Kind::Other, 0, 7, None));
        for wrong in [
            "--read --write",
            "--read=0",
            "--noiosyscall 1,2,3",
            "--read x",
            "--write 2000 --maxiosize 1",
            "-d a -f b",
        ] {
            assert!(planned(wrong).is_err(), "{wrong}");
        }
    }
}
