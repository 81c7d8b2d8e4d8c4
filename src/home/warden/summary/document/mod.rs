//! `mosrun --report`: the summary and the timeline as a file. mosrun(1) documents the field names.
//!
//! The file is rewritten now and then while the job runs, so it is useful even if the warden is killed.

mod chart;
mod page;
#[cfg(test)]
mod tests;

use std::io;
use std::net::Ipv4Addr;
use std::thread::JoinHandle;
use std::time::Duration;

use serde::Serialize;

use super::labels::Label;
use super::overhead::Overhead;
use super::report::{Report, rounded};
use super::timeline::{self, Activity, Lane, Timeline};
use crate::home::summary::ReportFile;
use crate::sys::unix;

/// The file is rewritten after half of the job's age, within these bounds.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum State {
    Running,
    Exited {
        exit_status: i32,
    },
    Killed {
        signal: i32,
    },
    /// Its parent has collected its status first.
    Ended,
}

impl State {
    pub fn of_wait_status(status: i32) -> State {
        match status & 0x7f {
            0 => State::Exited {
                exit_status: status >> 8 & 0xff,
            },
            signal => State::Killed { signal },
        }
    }
}

#[derive(Serialize)]
pub struct Document {
    command: Vec<String>,
    #[serde(flatten)]
    state: State,
    summary: Report,
    overhead: Overhead,
    link_test_bytes: u64,
    finished_tasks: Option<u64>,
    total_tasks: Option<u64>,
    seconds_left: Option<f64>,
    interval_seconds: f64,
    hosts: Vec<Host>,
    losses: Vec<Loss>,
}

/// Each list has one value for each interval.
#[derive(Serialize)]
struct Host {
    name: String,
    node: Option<String>,
    home: bool,
    /// Averages, in processes or CPUs.
    workers: Vec<f64>,
    computing: Vec<f64>,
    waiting_for_cpu: Vec<f64>,
    waiting_for_home: Vec<f64>,
    memory_bytes: Vec<u64>,
    bytes_sent: Vec<u64>,
    bytes_received: Vec<u64>,
    migrations: Vec<u32>,
    losses: Vec<u32>,
    #[serde(skip)]
    total: Activity,
}

#[derive(Serialize)]
struct Loss {
    seconds: f64,
    host: String,
    pid: i32,
    recovered: bool,
}

impl Host {
    /// `lengths` are those of the intervals, in seconds.
    fn new(lane: &Lane, label: Option<Label>, home: bool, lengths: &[f64]) -> Host {
        // The last reports of hosts arrive after the end.
        let (within, rest) = (lane.intervals).split_at(lane.intervals.len().min(lengths.len() - 1));
        let mut all = within.to_vec();
        all.resize(lengths.len() - 1, Activity::default());
        all.push(timeline::total(rest));
        let average = |amount: fn(&Activity) -> f64| {
            let values = all.iter().zip(lengths);
            Vec::from_iter(values.map(|(it, length)| (100.0 * amount(it) / length).round() / 100.0))
        };
        Host {
            name: label.as_ref().map_or("other hosts".into(), Label::name),
            node: label.map(|it| it.node),
            home,
            workers: average(|it| it.present),
            computing: average(|it| it.computing),
            waiting_for_cpu: average(|it| it.waiting_for_cpu),
            waiting_for_home: average(|it| it.waiting_for_home),
            memory_bytes: Vec::from_iter(all.iter().map(|it| it.memory)),
            bytes_sent: Vec::from_iter(all.iter().map(|it| it.sent.round() as u64)),
            bytes_received: Vec::from_iter(all.iter().map(|it| it.received.round() as u64)),
            migrations: Vec::from_iter(all.iter().map(|it| it.arrivals)),
            losses: Vec::from_iter(all.iter().map(|it| it.losses)),
            total: timeline::total(&all),
        }
    }
}

/// The lengths of the intervals. The last takes the remainder, so that no average is over a moment.
fn lengths(elapsed: f64, width: f64) -> Vec<f64> {
    let mut all = vec![width; ((elapsed / width).round() as usize).max(1) - 1];
    all.push((elapsed - all.len() as f64 * width).max(1e-3));
    all
}

impl Document {
    pub fn new(
        (command, state): (Vec<String>, State),
        summary: Report,
        timeline: &Timeline,
        mut label: impl FnMut(Ipv4Addr) -> Label,
    ) -> Document {
        let lengths = lengths(summary.elapsed_seconds, timeline.width());
        let mut lanes = Vec::from_iter(timeline.lanes());
        lanes[1..].sort_by_key(|it| (it.node.is_none(), it.node));
        let host = |(index, lane): (usize, &Lane)| {
            Host::new(lane, lane.node.map(&mut label), index == 0, &lengths)
        };
        let hosts = Vec::from_iter(lanes.into_iter().enumerate().map(host));
        let loss = |it: &timeline::Loss| Loss {
            seconds: rounded(it.seconds),
            host: label(it.node).name(),
            pid: it.pid,
            recovered: it.was_recovered,
        };
        Document {
            command,
            state,
            overhead: summary.overhead,
            link_test_bytes: summary.link_test_bytes,
            finished_tasks: summary.finished_tasks,
            total_tasks: summary.total_tasks,
            seconds_left: summary.seconds_left,
            summary,
            interval_seconds: timeline.width(),
            hosts,
            losses: Vec::from_iter(timeline.losses().iter().map(loss)),
        }
    }

    fn render(&self, is_json: bool) -> String {
        match is_json {
            true => serde_json::to_string(self).unwrap_or_default() + "\n",
            false => page::render(self),
        }
    }

    fn write(&self, file: &ReportFile) -> io::Result<()> {
        let mut out = std::fs::File::create(file.path())?;
        io::Write::write_all(&mut out, self.render(file.is_json).as_bytes())?;
        // A network filesystem reports a full quota only now.
        out.sync_data().or_else(|error| match error.kind() {
            io::ErrorKind::InvalidInput => Ok(()),
            _ => Err(error),
        })
    }
}

pub struct Writer {
    pub file: ReportFile,
    /// The age of the job at which the next version is due.
    due: Duration,
    /// A slow filesystem must not block the warden while the job runs.
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub fn new(file: ReportFile) -> Writer {
        unix::ignore_file_limit();
        Writer {
            file,
            due: Duration::ZERO,
            thread: None,
        }
    }

    pub fn is_due(&self, age: Duration) -> bool {
        age >= self.due && self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Only a failure of the last version is reported.
    pub fn update(&mut self, age: Duration, document: Document) {
        self.due = age + (age / 2).clamp(MIN_INTERVAL, MAX_INTERVAL);
        let file = self.file.clone();
        let write = move || drop(document.write(&file));
        self.thread = std::thread::Builder::new().spawn(write).ok();
    }

    pub fn finish(&mut self, document: &Document) -> io::Result<()> {
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        document.write(&self.file)
    }
}
