//! The output of mosq.

use std::collections::HashMap;
use std::io::{self, IsTerminal};
use std::net::Ipv4Addr;

use crate::sys::accounts;
use crate::wire::queue::command::unescape;
use crate::wire::queue::{Allowed, Entry, JobId, Listing, Reason, Share};
use serde::Serialize;

use crate::applets::cluster::Names;
use crate::applets::encoding::Encoding;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Waiting,
    All,
    Reasons,
    Shares,
}

/// One job in RON or JSON. Unlike the wire format, this is a stable interface.
#[derive(Serialize)]
struct Record<'a> {
    pid: i32,
    home: Ipv4Addr,
    uid: u32,
    job: Option<JobId>,
    priority: u16,
    processes: u16,
    memory_mb: u32,
    expected_seconds: Option<u32>,
    waiting: Option<Reason>,
    started_ms: Option<u64>,
    reserved: &'a [(Ipv4Addr, u16)],
    command: String,
}

fn record(Entry { job, reason }: &Entry) -> Record<'_> {
    Record {
        pid: job.pid,
        home: job.home,
        uid: job.uid,
        job: job.id,
        priority: job.priority,
        processes: job.needs.processes,
        memory_mb: job.needs.memory_mb,
        expected_seconds: job.needs.expected_seconds,
        waiting: *reason,
        started_ms: job.reservation().map(|it| it.since),
        reserved: job.reservation().map_or(&[], |it| &it.cpus),
        command: unescape(&job.command),
    }
}

pub fn print_encoded(encoding: Encoding, format: Format, listing: &Listing) -> io::Result<()> {
    let text = match format {
        Format::Shares => encoding.encode(&listing.shares)?,
        _ => encoding.encode(&listing.jobs.iter().map(record).collect::<Vec<_>>())?,
    };
    print!("{text}");
    Ok(())
}

pub fn print_table(format: Format, listing: &Listing, here: Ipv4Addr, names: &Names) {
    let uids = listing.shares.iter().map(|share| share.uid);
    let users: HashMap<u32, String> = uids.map(|uid| (uid, accounts::user_name(uid))).collect();
    let user = |uid| users.get(&uid).cloned().unwrap_or_else(|| uid.to_string());
    let from = |home| {
        if home == here {
            "here".into()
        } else {
            names.name(home)
        }
    };
    let job_row = |Entry { job, reason }: &Entry| {
        let memory = Some(job.needs.memory_mb).filter(|mb| *mb > 0);
        let multi = if job.needs.allowed == Allowed::Anywhere {
            "YES"
        } else {
            "NO"
        };
        [
            job.pid.to_string(),
            user(job.uid),
            memory.map_or("-".into(), |mb| mb.to_string()),
            multi.into(),
            reason.map_or("RUN".into(), |_| job.priority.to_string()),
            from(job.home),
            unescape(&job.command),
        ]
    };
    let reason_row = |Entry { job, reason }: &Entry| {
        [
            job.pid.to_string(),
            user(job.uid),
            job.id.map_or("-".into(), |id| id.0.to_string()),
            job.needs.processes.to_string(),
            from(job.home),
            reason.map_or("it is running".into(), |why| why.to_string()),
        ]
    };
    let share_row = |share: &Share| {
        [
            user(share.uid),
            share.weight.to_string(),
            share.running.to_string(),
            share.waiting.to_string(),
            share.cpus.to_string(),
            format!("{:.0}", share.recent_cpu_seconds),
        ]
    };
    match format {
        Format::Waiting | Format::All => print_rows(
            ["PID", "USER", "MEM(MB)", "MULTI", "PRI", "FROM", "COMMAND"],
            listing.jobs.iter().map(job_row).collect(),
        ),
        Format::Reasons => print_rows(
            ["PID", "USER", "JOB", "CPUS", "FROM", "REASON"],
            listing.jobs.iter().map(reason_row).collect(),
        ),
        Format::Shares => print_rows(
            ["USER", "WEIGHT", "RUNNING", "WAITING", "CPUS", "RECENT(S)"],
            listing.shares.iter().map(share_row).collect(),
        ),
    }
}

/// Scripts count the lines, so only a terminal gets the titles.
fn print_rows<const N: usize>(titles: [&str; N], mut rows: Vec<[String; N]>) {
    if !rows.is_empty() && io::stdout().is_terminal() {
        rows.insert(0, titles.map(str::to_owned));
    }
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    for row in &rows {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(text, width)| format!("{text:<width$}"));
        let line = cells.collect::<Vec<_>>().join("  ");
        println!("{}", line.trim_end().replace(char::is_control, "?"));
    }
}
