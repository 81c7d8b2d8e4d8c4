//! The JSON documents that the page reads. Sizes are in bytes, and times in milliseconds.

use std::borrow::Cow;
use std::collections::HashSet;
use std::net::Ipv4Addr;

use crate::wire::batch_table::is_batch_job;
use crate::wire::control::{ON_ITS_WAY, Outcome, Place, ProcInfo};
use crate::wire::queue::Entry;
use serde::Serialize;

use super::doctor::Problem;
use super::model::{Freshness, Model, now_ms};
use super::node::Node;

/// The maximum number of processes or jobs in a document.
const MAX_ROWS: usize = 30_000;

fn encode(document: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(document).expect("all map keys are strings")
}

#[derive(Serialize)]
struct Overview<'a> {
    version: &'static str,
    time_ms: u64,
    here: Option<Ipv4Addr>,
    mosd: Freshness<'a>,
    nodes: &'a [Node],
    processes: u64,
    jobs_running: Option<usize>,
    jobs_waiting: Option<usize>,
    doctor: Freshness<'a>,
    findings: &'a [Problem],
    notes: &'a [String],
}

pub fn jobs(model: &Model) -> Vec<u8> {
    encode(&model.jobs)
}

pub fn cluster(model: &Model) -> Vec<u8> {
    let (jobs_running, jobs_waiting) = model.job_counts().unzip();
    let activities = model.activities().filter_map(|(_, source)| source.last());
    let summaries = model
        .nodes()
        .iter()
        .filter_map(|it| model.homes.summary(it.address));
    let batch_jobs = summaries.map(|it| it.batch.started);
    encode(&Overview {
        version: env!("CARGO_PKG_VERSION"),
        time_ms: now_ms(),
        here: model.cluster.last().map(|cluster| cluster.here),
        mosd: model.cluster.freshness(),
        nodes: model.nodes(),
        processes: activities
            .map(|it| it.count)
            .chain(batch_jobs)
            .map(u64::from)
            .sum(),
        jobs_running,
        jobs_waiting,
        doctor: model.findings.freshness(),
        findings: model.findings.last().map_or(&[], |it| &it.problems),
        notes: model.findings.last().map_or(&[], |it| &it.notes),
    })
}

#[derive(Serialize)]
struct Home<'a> {
    home: Ipv4Addr,
    source: Freshness<'a>,
    omitted: usize,
    processes: Vec<Process<'a>>,
}

#[derive(Serialize)]
struct Process<'a> {
    pid: i32,
    user: &'a str,
    command: &'a str,
    node: Ipv4Addr,
    state: &'static str,
    migrations: u32,
    stays: Option<Cow<'a, str>>,
}

fn process_state(info: &ProcInfo, home: Ipv4Addr) -> &'static str {
    match info.place {
        _ if is_batch_job(info) => "batch",
        _ if info.frozen.is_frozen() => "frozen",
        Place::Starting => "starting",
        Place::Leaving => "migrating",
        _ if info
            .stays
            .as_ref()
            .is_some_and(|why| why.starts_with(ON_ITS_WAY)) =>
        {
            "migrating"
        }
        Place::Away(node) if node != home => "remote",
        Place::Away(_) | Place::Home => "home",
    }
}

fn reason_to_stay(info: &ProcInfo, node_stays: bool) -> Option<Cow<'_, str>> {
    Some(match &info.stays {
        Some(why) => why.into(),
        None if info.locked => "locked (mosrun -L)".into(),
        None if info.place != Place::Home => return None,
        None if node_stays => "automatic migration is disabled on its home node".into(),
        None => format!("returned home: {}", info.returns.as_ref()?.why).into(),
    })
}

pub fn processes(model: &Model) -> Vec<u8> {
    let (mut homes, mut rows_left) = (Vec::new(), MAX_ROWS);
    // A warden lists a waiting line of `mosrun -S`, or a nested job, like any other process.
    let jobs = model.queue.last().into_iter().flat_map(|it| &it.jobs);
    let waiting = jobs.filter(|it| it.reason.is_some());
    let waiting: HashSet<_> = waiting.map(|it| (it.job.home, it.job.pid)).collect();
    for (node, source) in model.activities() {
        let mut home = Home {
            home: node.primary,
            source: source.freshness(),
            omitted: 0,
            processes: Vec::new(),
        };
        if let Some(activity) = source.last() {
            let summary = model.homes.summary(node.address);
            let batch_jobs = summary.iter().flat_map(|it| &it.batch_jobs);
            let count = activity.count as usize + summary.map_or(0, |it| it.batch.started as usize);
            let rows = activity
                .processes
                .iter()
                .chain(batch_jobs)
                .take(rows_left)
                .map(|it| Process {
                    pid: it.info.pid,
                    user: model.user(it.info.uid),
                    command: &it.command,
                    node: match it.info.place {
                        Place::Away(node) => node,
                        _ => node.primary,
                    },
                    state: process_state(&it.info, node.primary),
                    migrations: it.info.nmigs,
                    stays: reason_to_stay(&it.info, activity.stay),
                })
                .map(|row| match waiting.contains(&(node.primary, row.pid)) {
                    true => Process {
                        state: "waiting",
                        stays: Some("queued".into()),
                        ..row
                    },
                    false => row,
                });
            home.processes = rows.collect();
            home.omitted = count.saturating_sub(home.processes.len());
            rows_left -= home.processes.len();
        }
        homes.push(home);
    }
    encode(&homes)
}

#[derive(Serialize)]
struct Migration<'a> {
    time_ms: u64,
    home: Ipv4Addr,
    pid: i32,
    user: &'a str,
    command: &'a str,
    from: Ipv4Addr,
    to: Ipv4Addr,
    outcome: &'static str,
    error: Option<&'a str>,
    pause_ms: Option<f64>,
    bytes: Option<u64>,
}

pub fn migrations(model: &Model) -> Vec<u8> {
    let rows = model.homes.migrations().map(|logged| {
        let migration = &logged.migration;
        let (outcome, figures, error) = match &migration.outcome {
            Outcome::Moved(figures) => ("completed", Some(figures), None),
            Outcome::Done => ("completed", None, None),
            Outcome::Stayed(refusal) => ("failed", None, Some(refusal.why.as_str())),
            Outcome::Gone => ("exited", None, None),
        };
        Migration {
            time_ms: logged.time_ms,
            home: logged.home,
            pid: migration.pid,
            user: model.user(logged.uid),
            command: &migration.command,
            from: migration.from,
            to: migration.to,
            outcome,
            error,
            pause_ms: figures.map(|it| it.stopped_ns as f64 / 1e6),
            bytes: figures.map(|it| it.bytes),
        }
    });
    encode(&rows.collect::<Vec<_>>())
}

#[derive(Serialize)]
struct Queue<'a> {
    source: Freshness<'a>,
    warnings: &'a [String],
    omitted: usize,
    jobs: Vec<Job<'a>>,
    shares: Vec<Share<'a>>,
    finished: Vec<Finished<'a>>,
}

#[derive(Serialize)]
struct Finished<'a> {
    pid: i32,
    user: &'a str,
    command: &'a str,
    node: Option<Ipv4Addr>,
    ended_ms: u64,
    result: String,
    cpu_ms: Option<u64>,
    peak_memory: Option<u64>,
}

#[derive(Serialize)]
struct Job<'a> {
    pid: i32,
    user: &'a str,
    command: &'a str,
    home: Ipv4Addr,
    node: Option<Ipv4Addr>,
    priority: u16,
    cpus: u16,
    memory: u64,
    waiting: Option<String>,
}

#[derive(Serialize)]
struct Share<'a> {
    user: &'a str,
    weight: u32,
    running: u32,
    waiting: u32,
    cpus: u32,
    recent_cpu_seconds: f64,
}

pub fn queue(model: &Model) -> Vec<u8> {
    let listing = model.queue.last();
    let entries = listing.map_or(&[][..], |it| &it.jobs);
    let jobs = entries
        .iter()
        .take(MAX_ROWS)
        .map(|Entry { job, reason }| Job {
            pid: job.pid,
            user: model.user(job.uid),
            command: &job.command,
            home: job.home,
            node: job.node(),
            priority: job.priority,
            cpus: job.needs.processes,
            memory: u64::from(job.needs.memory_mb) << 20,
            waiting: reason.map(|reason| reason.to_string()),
        });
    let shares = listing.iter().flat_map(|it| &it.shares).map(|share| Share {
        user: model.user(share.uid),
        weight: share.weight,
        running: share.running,
        waiting: share.waiting,
        cpus: share.cpus,
        recent_cpu_seconds: share.recent_cpu_seconds,
    });
    let finished = model.finished.iter().rev().map(|job| Finished {
        pid: job.pid,
        user: model.user(job.uid),
        command: &job.command,
        node: job.node,
        ended_ms: job.ended,
        result: job.end.label(),
        cpu_ms: job.usage.cpu_ms,
        peak_memory: job.usage.peak_bytes,
    });
    encode(&Queue {
        source: model.queue.freshness(),
        warnings: listing.map_or(&[], |it| &it.warnings),
        omitted: entries.len().saturating_sub(MAX_ROWS),
        jobs: jobs.collect(),
        shares: shares.collect(),
        finished: finished.collect(),
    })
}

pub fn recent_history(model: &Model) -> Vec<u8> {
    encode(&model.history.recent)
}

pub fn day_history(model: &Model) -> Vec<u8> {
    encode(&model.history.day)
}
