//! `mosq history`. Jobs are printed as they are read, so that memory use does not grow with them.

use std::collections::HashMap;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::net::Ipv4Addr;

use serde::Serialize;

use super::Target;
use crate::applets::cluster::{self, Names};
use crate::applets::encoding::Encoding;
use crate::config::Paths;
use crate::sys::job::local_time;
use crate::sys::{accounts, unix};
use crate::wire::queue::JobId;
use crate::wire::queue::command::unescape;
use crate::wire::queue::history::{End, Finished, History, Line};

const TITLES: [&str; 11] = [
    "PID", "USER", "JOB", "NODE", "ENDED", "WAIT(S)", "RUN(S)", "CPU(S)", "PEAK(MB)", "RESULT",
    "COMMAND",
];

/// One job in RON or JSON. This is a stable interface.
#[derive(Serialize)]
struct Record<'a> {
    pid: i32,
    uid: u32,
    job: Option<JobId>,
    node: Option<Ipv4Addr>,
    submitted_ms: u64,
    started_ms: Option<u64>,
    ended_ms: u64,
    result: &'a str,
    exit_status: Option<i32>,
    signal: Option<i32>,
    cpu_ms: Option<u64>,
    peak_memory_bytes: Option<u64>,
    command: String,
}

fn record(job: &Finished) -> Record<'_> {
    let (exit_status, signal) = match job.end {
        End::Exited(status) => (Some(status), None),
        End::Killed(signal) => (None, Some(signal)),
        _ => (None, None),
    };
    Record {
        pid: job.pid,
        uid: job.uid,
        job: job.id,
        node: job.node,
        submitted_ms: job.submitted,
        started_ms: job.started,
        ended_ms: job.ended,
        result: job.end.name(),
        exit_status,
        signal,
        cpu_ms: job.usage.cpu_ms,
        peak_memory_bytes: job.usage.peak_bytes,
        command: unescape(&job.command),
    }
}

pub fn print(target: Option<Target>, encoding: Option<Encoding>) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(64 << 10, io::stdout().lock());
    let result = match encoding {
        Some(encoding) => write_encoded(&mut out, target, encoding),
        None => write_table(&mut out, target),
    };
    match result.and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => unix::end_by_closed_pipe(),
        result => result,
    }
}

fn for_each(
    target: Option<Target>,
    mut visit: impl FnMut(&Finished) -> io::Result<()>,
) -> io::Result<()> {
    let is_selected = |job: &Finished| match target {
        None => true,
        Some(Target::Id(id)) => job.id == Some(id),
        Some(Target::Process { pid, .. }) => job.pid == pid,
    };
    let paths = Paths::from_env();
    // A running mosd has recorded all earlier exits by the time it replies.
    let _ = crate::wire::queue::client::local_jobs(&paths);
    History::of(&paths).read(|line| match line {
        Line::Job(job) if is_selected(&job) => visit(&job),
        _ => Ok(()),
    })
}

fn write_encoded(
    out: &mut impl Write,
    target: Option<Target>,
    encoding: Encoding,
) -> io::Result<()> {
    let mut separator = "";
    write!(out, "[")?;
    for_each(target, |job| {
        let text = encoding.encode(&record(job))?;
        write!(
            out,
            "{}{}",
            std::mem::replace(&mut separator, ",\n"),
            text.trim_end()
        )
    })?;
    writeln!(out, "]")
}

fn write_table(out: &mut impl Write, target: Option<Target>) -> io::Result<()> {
    // Without mosd, nodes are shown by address.
    let status = cluster::connect().and_then(|mut mosd| cluster::status(&mut mosd));
    let mut nodes = status.map(|it| it.nodes).unwrap_or_default();
    nodes.iter_mut().for_each(|node| node.address = node.name);
    let names = Names::familiar(nodes);
    let (mut users, mut nodes) = (HashMap::new(), HashMap::new());
    let mut titles = io::stdout().is_terminal().then_some(TITLES);
    let number = |value: Option<u64>| value.map_or("-".into(), |it| it.to_string());
    let seconds =
        |ms: Option<u64>| ms.map_or("-".into(), |it| format!("{}.{}", it / 1000, it / 100 % 10));
    for_each(target, |job| {
        titles.take().map_or(Ok(()), |it| write_row(out, it))?;
        let user = users
            .entry(job.uid)
            .or_insert_with(|| accounts::user_name(job.uid));
        let node = nodes
            .entry(job.node)
            .or_insert_with(|| job.node.map_or("-".into(), |it| names.name(it)));
        write_row(
            out,
            [
                &job.pid.to_string(),
                user,
                &number(job.id.map(|id| id.0.into())),
                node,
                &local_time((job.ended / 1000) as i64),
                &seconds(job.started.unwrap_or(job.ended).checked_sub(job.submitted)),
                &seconds(job.started.and_then(|it| job.ended.checked_sub(it))),
                &seconds(job.usage.cpu_ms),
                &number(job.usage.peak_bytes.map(|it| it.div_ceil(1 << 20))),
                &job.end.label(),
                &unescape(&job.command).replace(char::is_control, "?"),
            ],
        )
    })
}

fn write_row(out: &mut impl Write, cells: [&str; 11]) -> io::Result<()> {
    let [
        pid,
        user,
        id,
        node,
        ended,
        wait,
        run,
        cpu,
        peak,
        result,
        command,
    ] = cells;
    write!(out, "{pid:<7} {user:<8} {id:<4} {node:<4} {ended:<19} ")?;
    writeln!(
        out,
        "{wait:>7} {run:>7} {cpu:>7} {peak:>8} {result:<11} {command}"
    )
}
