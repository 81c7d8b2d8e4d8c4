//! moskillall: a signal to all processes that were started by mosrun here.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ffi::OsString;
use std::io;

use crate::sys::unix::{self, SIGSTOP, SIGTERM, SIGTSTP};
use crate::sys::{ancestry, process, procfs};
use crate::wire::queue::{JobId, State};
use clap::{Arg, Command};

use crate::applets::cluster;
use crate::applets::common::{USAGE, fail, value};
use crate::applets::job_ids::JobTable;

/// Names of signals 1 to 31.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "POLL", "PWR", "SYS",
];

pub fn command() -> Command {
    Command::new("moskillall")
        .about("signal all your processes started by mosrun on this node")
        .version(env!("MOS_VERSION"))
        .override_usage("moskillall [-SIGNAL] [-J ID]")
        .arg(value("J", "ID", "Signal only the processes with this job ID (mosrun -J)"))
        .arg(
            Arg::new("signal")
                .value_name("-SIGNAL")
                .allow_hyphen_values(true)
                .help("Signal number or name, such as -9 or -KILL; STOP is sent as TSTP [default: TERM]"),
        )
}

pub fn run(args: &[OsString]) -> i32 {
    let first = args.get(1).and_then(|word| word.to_str());
    if let Some("--help" | "-h" | "--version" | "-V") = first {
        return crate::applets::common::parse(command(), args)
            .err()
            .unwrap_or(0);
    }
    let (signal, id) = match parse(&args[1..]) {
        Ok(parsed) => parsed,
        Err(why) => {
            eprintln!("moskillall: invalid argument: {why}");
            return USAGE;
        }
    };
    match kill_all(if signal == SIGSTOP { SIGTSTP } else { signal }, id) {
        Ok(()) => 0,
        Err(error) => fail("moskillall", error),
    }
}

fn parse(args: &[OsString]) -> Result<(i32, Option<JobId>), String> {
    let (mut signal, mut id) = (None, None);
    let mut words = args.iter().map(|word| word.to_string_lossy());
    while let Some(word) = words.next() {
        match word.strip_prefix("-J") {
            Some(_) if id.is_some() => return Err("expected one job ID".into()),
            Some("") => id = Some(words.next().unwrap_or_default().parse()?),
            Some(text) => id = Some(text.parse()?),
            None => {
                let number = word.strip_prefix('-').and_then(signal_number);
                let only = number.filter(|_| signal.is_none());
                signal = Some(only.ok_or("expected one signal, such as -9 or -KILL")?);
            }
        }
    }
    Ok((signal.unwrap_or(SIGTERM), id))
}

fn signal_number(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse() {
        return (1..=64).contains(&number).then_some(number);
    }
    let name = text.strip_prefix("SIG").unwrap_or(text);
    let index = NAMES.iter().position(|other| *other == name)?;
    i32::try_from(index + 1).ok()
}

/// The processes to signal, in order.
fn targets(id: Option<JobId>) -> io::Result<Vec<i32>> {
    let procs = cluster::list(&mut cluster::connect()?, true, false)?;
    let (jobs, caller) = (JobTable::fetch()?, unix::uid());
    let all = procs.iter().map(|info| (info.pid, info.uid));
    let all = all.chain(jobs.iter().map(|job| (job.pid, job.uid)));
    let own = all.filter(|(_, uid)| caller == 0 || *uid == caller);
    let mut pids: Vec<i32> = own.map(|(pid, _)| pid).collect();
    // A native job on this node has no warden that would list its descendants.
    let listed: HashSet<i32> = procs.iter().map(|info| info.pid).collect();
    let native = pids.extract_if(.., |pid| !listed.contains(pid)).collect();
    pids.extend(ancestry::subtrees(native, |pid| {
        !listed.contains(pid)
            && procfs::status(*pid).is_ok_and(|it| caller == 0 || it.uid == caller)
    }));
    pids.retain(|pid| *pid != process::pid() && (id.is_none() || jobs.id_of(*pid) == id));
    // The end of one job must not start another: `mosrun -S` goes first, then the waiting jobs from the last.
    pids.sort_by_key(|pid| match jobs.get(*pid) {
        Some(job) if job.state == State::Unqueued => (0, None, *pid),
        Some(job) if job.state == State::Waiting => {
            (1, Some(Reverse((job.priority, job.arrival_ns))), *pid)
        }
        _ => (2, None, *pid),
    });
    pids.dedup();
    Ok(pids)
}

fn kill_all(signal: i32, id: Option<JobId>) -> io::Result<()> {
    for pid in targets(id)? {
        match unix::kill(pid, signal) {
            // It ended meanwhile.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(3) => {}
            other => other?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_numbers_and_names() {
        assert_eq!(signal_number("9"), Some(9));
        assert_eq!(signal_number("KILL"), Some(9));
        assert_eq!(signal_number("SIGSYS"), Some(31));
        assert_eq!(signal_number("STOP"), Some(SIGSTOP));
        assert_eq!(signal_number("0"), None);
        assert_eq!(signal_number("NONE"), None);
    }
}
