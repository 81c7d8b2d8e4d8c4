//! The summary as text and as JSON. The field names are documented in mosrun(1).

use std::fmt;

use serde::Serialize;

use super::journals::JournalReport;
use super::labels::Label;
use super::obstacle::Obstacle;
use super::overhead::Overhead;
use super::protection::ProtectionReport;

/// The text gives one total for any further nodes.
const MAX_NODES: usize = 8;
/// Fewer bytes would be printed as zero.
const MIN_DIRECT: u64 = 50_000;

#[derive(Default, Serialize)]
pub struct Report {
    pub elapsed_seconds: f64,
    pub cpu_seconds: f64,
    pub average_cpus: f64,
    pub available_cpus: u32,
    pub nodes: Vec<NodeTime>,
    pub migrations: u64,
    pub bytes_sent: u64,
    pub bytes_received: u64,
    pub bytes_read_directly: u64,
    pub recovery: Option<ProtectionReport>,
    pub journals: Option<JournalReport>,
    pub obstacle: Option<Obstacle>,
    /// The job has done too little to have an obstacle, or to be free of one.
    #[serde(skip)]
    pub is_unjudged: bool,
    pub notes: Vec<String>,
    pub repeated_tasks: u64,
    #[serde(skip)]
    pub overhead: Overhead,
    /// The part of the traffic with which mosd has measured links.
    #[serde(skip)]
    pub link_test_bytes: u64,
    #[serde(skip)]
    pub finished_tasks: Option<u64>,
    #[serde(skip)]
    pub total_tasks: Option<u64>,
    #[serde(skip)]
    pub seconds_left: Option<f64>,
}

#[derive(Serialize)]
pub struct NodeTime {
    node: String,
    #[serde(skip)]
    name: String,
    home: bool,
    cpu_seconds: f64,
    /// `None` if the job was never sampled there.
    peak_memory_bytes: Option<u64>,
}

impl NodeTime {
    pub fn new(label: Label, home: bool, seconds: f64, peak_memory_bytes: Option<u64>) -> NodeTime {
        let host = label.host.map(|it| format!(" ({it})")).unwrap_or_default();
        NodeTime {
            name: format!("node {}{host}", label.node),
            node: label.node,
            home,
            cpu_seconds: rounded(seconds),
            peak_memory_bytes,
        }
    }

    /// Home comes first, and nodes without a number last.
    pub fn rank(&self) -> (bool, u32) {
        (!self.home, self.node.parse().unwrap_or(u32::MAX))
    }
}

pub fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

impl Report {
    fn describe_repeats(&self) -> Option<String> {
        match self.repeated_tasks {
            0 => None,
            1 => Some("1 task of a lost worker".into()),
            count => Some(format!("{count} tasks of lost workers")),
        }
    }

    /// The share of the CPU time that servers have contributed, and their number.
    pub fn remote_share(&self) -> (f64, usize) {
        let servers = self.nodes.iter().filter(|it| !it.home);
        let seconds: f64 = servers.clone().map(|it| it.cpu_seconds).sum();
        (
            seconds / self.cpu_seconds.max(seconds).max(1e-3),
            servers.count(),
        )
    }

    /// The notes, and the repeated tasks.
    pub fn remarks(&self) -> Vec<String> {
        let repeats = self.describe_repeats().map(|it| format!("repeated: {it}"));
        Vec::from_iter(self.notes.iter().cloned().chain(repeats))
    }

    fn describe_memory(&self) -> Option<String> {
        let megabytes = |it: &NodeTime| Some(it.peak_memory_bytes? >> 20);
        let (home, servers) = self.nodes.split_first()?;
        let mut text = format!("peak of {} MB at home", megabytes(home)?);
        let peaks = Vec::from_iter(
            servers
                .iter()
                .filter_map(|it| Some((megabytes(it)?, &it.name))),
        );
        if let Some((most, node)) = peaks.iter().max() {
            text += &format!(", {most} MB on {node}");
        }
        if peaks.len() > 1 {
            let total: u64 = peaks.iter().map(|it| it.0).sum();
            text += &format!(", {total} MB on {} servers together", peaks.len());
        }
        Some(text)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = |label: &str, text: &str| writeln!(f, "mosrun: {label:9} {text}");
        line("elapsed:", &format!("{:.2} s", self.elapsed_seconds))?;
        let (used, available) = (self.average_cpus, self.available_cpus);
        line(
            "CPUs:",
            &format!("{used:.1} of {available} in use on average"),
        )?;
        let (named, rest) = self.nodes.split_at(self.nodes.len().min(MAX_NODES));
        let mut parts = Vec::from_iter(named.iter().map(|it| match it.home {
            true => format!("home: {:.2} s", it.cpu_seconds),
            false => format!("{}: {:.2} s", it.name, it.cpu_seconds),
        }));
        if !rest.is_empty() {
            let seconds: f64 = rest.iter().map(|it| it.cpu_seconds).sum();
            parts.push(format!("{} more: {seconds:.2} s", rest.len()));
        }
        line(
            "CPU time:",
            &format!("{:.2} s ({})", self.cpu_seconds, parts.join(", ")),
        )?;
        let (job, daemons) = (self.overhead.job_seconds, self.overhead.daemon_seconds);
        line(
            "overhead:",
            &format!("{job:.2} s of CPU time in mos at home, and {daemons:.2} s in its daemons"),
        )?;
        if let Some(text) = self.describe_memory() {
            line("memory:", &text)?;
        }
        let [sent, received] = [self.bytes_sent, self.bytes_received].map(|it| it as f64 / 1e6);
        let (count, plural) = (self.migrations, if self.migrations == 1 { "" } else { "s" });
        line(
            "network:",
            &format!("{sent:.1} MB sent, {received:.1} MB received, {count} migration{plural}"),
        )?;
        if self.link_test_bytes > 0 {
            let size = self.link_test_bytes as f64 / 1e6;
            line(
                "probes:",
                &format!("{size:.1} MB of that traffic measured the links"),
            )?;
        }
        if self.bytes_read_directly >= MIN_DIRECT {
            let size = self.bytes_read_directly as f64 / 1e6;
            line(
                "direct:",
                &format!("{size:.1} MB read by servers from their own mounts"),
            )?;
        }
        if let Some(recovery) = &self.recovery {
            line("recovery:", &recovery.to_string())?;
        }
        if let Some(journals) = &self.journals {
            line("journals:", &journals.to_string())?;
        }
        match &self.obstacle {
            Some(it) => line("obstacle:", &it.cause).and_then(|()| line("remedy:", it.remedy))?,
            None if self.is_unjudged => {}
            None => line("obstacle:", "none")?,
        }
        if let Some(text) = self.describe_repeats() {
            line("repeated:", &text)?;
        }
        self.notes.iter().try_for_each(|note| line("note:", note))
    }
}
