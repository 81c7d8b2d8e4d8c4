//! The live view of a job, for mosmon. A job without other output is sampled only while it has viewers.
//!
//! The pause between samples grows with the number of processes. A new viewer does not wait for such
//! pauses: the first samples follow each other closely, and the reports of CPU time and finished tasks,
//! which arrive in any case, are kept for it.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use super::meters::ProcessSample;
use super::sampling::{MIN_INTERVAL, reason_to_stay};
use super::timeline::Activity;
use super::unused::BUSY;
use super::{Summary, lanes, script};
use crate::config::Paths;
use crate::home::warden::migration::Movers;
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::job_view::{self, HostView, JobView, ProcessView};

/// How long sampling continues after the last request.
const LINGER: Duration = Duration::from_secs(15);
/// In seconds: how late hosts report CPU time, and over how long figures are averaged.
const LAG: f64 = 1.1;
const WINDOW: f64 = 3.0;
const TASK_WINDOW: f64 = 10.0;
/// A rate needs the replies to two probes, and the following sample reads those.
const FIRST_SAMPLES: u32 = 3;
/// The least time in seconds over which the first figures are averaged.
const MIN_WINDOW: f64 = 0.4;
/// These keep a view within the buffer of a socket.
const MAX_HOSTS: usize = 256;
const MAX_PROCESSES: usize = 256;
const MAX_REASON_CHARS: usize = 160;
/// Examining a process at home is slow.
const MAX_EXAMINED: usize = 16;
const MAX_VIEWERS_AT_ONCE: usize = 8;

struct Record {
    period: Range<f64>,
    node: Ipv4Addr,
    activity: Activity,
}

/// The records that a view may still need, ordered by their ends.
#[derive(Default)]
struct Records(VecDeque<Record>);

impl Records {
    fn add(&mut self, period: Range<f64>, node: Ipv4Addr, activity: Activity) {
        let is_old = |it: &Record| it.period.end < period.end - LAG - WINDOW;
        self.0.drain(..self.0.partition_point(is_old));
        self.0.push_back(Record {
            period,
            node,
            activity,
        });
    }

    /// Adds the averages per second in `window` to those of each node.
    fn add_rates(&self, window: &Range<f64>, rates: &mut BTreeMap<Ipv4Addr, Activity>) {
        let recent = self.0.iter().filter(|it| it.period.end > window.start);
        for Record {
            period,
            node,
            activity,
        } in recent
        {
            let overlap = period.end.min(window.end) - period.start.max(window.start);
            let share = overlap.max(0.0) / (period.end - period.start).max(1e-9);
            let weight = share / (window.end - window.start);
            rates.entry(*node).or_default().add(activity, weight);
        }
    }
}

struct TaskReport {
    time: f64,
    finished: u32,
}

pub struct Live {
    listener: Option<UnixListener>,
    viewed_at: Option<Instant>,
    /// The time of the first sample for the present viewers. Times are the job's age in seconds.
    since: Option<f64>,
    samples: u32,
    sampled: Records,
    /// Remote CPU time.
    reported: Records,
    task_reports: VecDeque<TaskReport>,
    view: JobView,
}

impl Live {
    pub fn new(root: Pid) -> Live {
        let log = |error: &_| log::info!("job {root} cannot be watched: {error}");
        Live {
            listener: job_view::listen(root.0).inspect_err(log).ok(),
            viewed_at: None,
            since: None,
            samples: 0,
            sampled: Records::default(),
            reported: Records::default(),
            task_reports: VecDeque::new(),
            view: JobView::default(),
        }
    }

    pub fn fd(&self) -> Option<RawFd> {
        self.listener.as_ref().map(AsRawFd::as_raw_fd)
    }

    pub fn has_viewers(&self) -> bool {
        self.viewed_at.is_some()
    }

    /// Whether a viewer waits for the first figures.
    pub fn is_awaited(&self) -> bool {
        self.has_viewers() && self.view.hosts.is_empty()
    }

    pub fn on_sample(&mut self, period: &Range<f64>, all: &[(Ipv4Addr, Activity)]) {
        if self.since.is_some() {
            for &(node, activity) in all {
                self.sampled.add(period.clone(), node, activity);
            }
        }
    }

    pub fn on_remote_time(&mut self, period: Range<f64>, node: Ipv4Addr, activity: Activity) {
        self.reported.add(period, node, activity);
    }

    pub fn on_finished_tasks(&mut self, time: f64, finished: u32) {
        let old = (self.task_reports).partition_point(|it| time - it.time >= TASK_WINDOW);
        self.task_reports.drain(..old);
        self.task_reports.push_back(TaskReport { time, finished });
    }

    fn task_rate(&self, now: f64) -> f64 {
        let recent = (self.task_reports.iter()).filter(|it| now - it.time < TASK_WINDOW);
        recent.fold(0.0, |sum, it| sum + f64::from(it.finished)) / now.min(TASK_WINDOW)
    }

    /// Call after a sample. Returns what each node does per second, once enough is known.
    fn rates(&mut self, now: f64) -> Option<BTreeMap<Ipv4Addr, Activity>> {
        let since = *self.since.get_or_insert(now);
        self.samples = self.samples.saturating_add(1);
        let window = (now - LAG - WINDOW).max(0.0)..now - LAG;
        if self.samples < FIRST_SAMPLES || window.end - window.start < MIN_WINDOW {
            return None;
        }
        let mut rates = BTreeMap::new();
        self.reported.add_rates(&window, &mut rates);
        let window = match since <= window.start {
            true => window,
            false => since.max(now - WINDOW)..now,
        };
        self.sampled.add_rates(&window, &mut rates);
        Some(rates)
    }

    /// Forgets the figures if the last viewer has gone. Returns whether it did.
    fn expire(&mut self) -> bool {
        let has_expired = self.viewed_at.take_if(|it| it.elapsed() > LINGER).is_some();
        if has_expired {
            (self.since, self.samples, self.sampled, self.view) = Default::default();
        }
        has_expired
    }
}

impl Summary {
    pub fn answer_viewers(&mut self) {
        for _ in 0..MAX_VIEWERS_AT_ONCE {
            let viewer = match self.live.listener.as_ref().map(UnixListener::accept) {
                Some(Ok((viewer, _))) => viewer,
                Some(Err(error)) if error.kind() != std::io::ErrorKind::WouldBlock => {
                    // Without a free fd, the listener would stay readable.
                    log::info!("job {} can no longer be watched: {error}", self.root);
                    self.live.listener = None;
                    return;
                }
                _ => return,
            };
            if job_view::may_view(&viewer) {
                // A large job may not have been sampled since its last viewer has gone.
                self.live.expire();
                if self.live.viewed_at.replace(Instant::now()).is_none() {
                    self.next_at = self.next_at.min(self.sampled_at + MIN_INTERVAL);
                }
                self.traffic.set_enabled(true);
                let (total_tasks, seconds_left) = self.outlook();
                let view = JobView {
                    pid: self.root.0,
                    command: procfs::comm(self.root.0).unwrap_or_default(),
                    name: script::name(self.root),
                    cluster: Paths::from_env().root().display().to_string(),
                    elapsed_seconds: self.elapsed().as_secs_f64(),
                    available_cpus: self.request.cpus.total(),
                    tasks: self.finished_tasks,
                    total_tasks,
                    seconds_left,
                    ..self.live.view.clone()
                };
                // The viewer may have gone.
                let _ = job_view::send(&viewer, &view);
            }
        }
    }

    /// Call after a sample. `survival` tells whether and why a remote process would survive a loss.
    pub fn update_view(
        &mut self,
        (tree, movers): (&Tree, &Movers),
        is_held: impl Fn(Pid) -> bool,
        survival: impl Fn(&Process) -> (bool, String),
    ) {
        if self.live.expire() {
            self.traffic.set_enabled(self.has_output());
        }
        if !self.live.has_viewers() {
            return;
        }
        let now = self.age_at(self.sampled_at);
        let Some(rates) = self.live.rates(now) else {
            return;
        };
        let mut samples = self.processes.clone();
        samples.sort_by(|a, b| b.used.demand.total_cmp(&a.used.demand));
        let (mut processes, mut examined) = (Vec::new(), 0);
        for (sample, process) in samples.iter().flat_map(|it| Some((it, tree.get(it.pid)?))) {
            let node = process.node().filter(|it| *it != self.home);
            let (survives, why) = node.map(|_| survival(process)).unzip();
            let why = why.unwrap_or_else(|| {
                examined += 1;
                let obstacle = || reason_to_stay(process, tree, movers, is_held(sample.pid));
                let obstacle = (examined <= MAX_EXAMINED).then(obstacle);
                self.why_at_home(sample, process, obstacle)
            });
            processes.push(ProcessView {
                pid: sample.pid.0,
                command: String::new(),
                host: self.labels.of(node.unwrap_or(self.home)).name(),
                cpu: sample.used.cpu,
                survives,
                why: why.chars().take(MAX_REASON_CHARS).collect(),
            });
        }
        // Those that need attention come first.
        processes.sort_by_key(|it| (it.survives.map_or(1, |it| 2 * u8::from(it)), it.pid));
        let omitted = processes.len().saturating_sub(MAX_PROCESSES);
        processes.truncate(MAX_PROCESSES);
        for process in &mut processes {
            process.command = procfs::comm(process.pid).unwrap_or_default();
        }
        let name = |node| self.labels.of(node).name();
        let (step_seconds, lanes) = lanes::until(now - LAG, &self.timeline, name);
        self.live.view = JobView {
            step_seconds,
            lanes,
            tasks_per_second: self.live.task_rate(now),
            hosts: self.host_views(rates),
            processes,
            omitted,
            ..JobView::default()
        };
    }

    /// `obstacle` is `None` if the process has not been examined.
    fn why_at_home(
        &self,
        sample: &ProcessSample,
        process: &Process,
        obstacle: Option<Option<String>>,
    ) -> String {
        let busy = (self.processes.iter()).filter(|it| it.node.is_none() && it.used.demand >= BUSY);
        match obstacle {
            Some(Some(reason)) => return reason,
            _ if process.has_request() => "it is migrating",
            _ if sample.used.demand < BUSY => "it uses little CPU time",
            _ if busy.count() <= self.request.cpus.home as usize => "home has a CPU for it",
            _ if self.request.cpus.remote == 0 => "no other node was available",
            None => "see mos ps -w",
            Some(None) => "mos expects no gain from migration",
        }
        .to_owned()
    }

    fn host_views(&mut self, mut rates: BTreeMap<Ipv4Addr, Activity>) -> Vec<HostView> {
        rates.values_mut().for_each(|it| it.memory = 0);
        for (node, bytes) in self.memory.present() {
            let memory = &mut rates.entry(node).or_default().memory;
            *memory = memory.saturating_add(bytes);
        }
        let mut rates = Vec::from_iter(rates);
        rates.sort_by_key(|it| it.0 != self.home);
        let view = |(node, it): (Ipv4Addr, Activity)| HostView {
            name: self.labels.of(node).name(),
            home: node == self.home,
            busy_cpus: it.computing,
            workers: it.present,
            waiting_for_home: it.waiting_for_home,
            memory_bytes: it.memory,
            sent: it.sent,
            received: it.received,
        };
        Vec::from_iter(rates.into_iter().take(MAX_HOSTS).map(view))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_figures_use_what_was_reported_before_the_viewer_came() {
        let (mut live, node) = (Live::new(Pid(-1)), Ipv4Addr::LOCALHOST);
        let activity = |computing, present| Activity {
            computing,
            present,
            ..Activity::default()
        };
        for end in (1..=100).map(f64::from) {
            live.on_remote_time(end - 1.0..end, node, activity(2.0, 0.0));
            live.on_finished_tasks(end, 7);
        }
        assert!(live.reported.0.len() <= 5 && live.task_reports.len() <= 10);
        let mut sample = |period: Range<f64>| {
            let present = 3.0 * (period.end - period.start);
            live.on_sample(&period, &[(node, activity(0.0, present))]);
            live.rates(period.end)
        };
        assert!(sample(0.0..100.0).is_none() && sample(100.0..100.4).is_none());
        let rates = sample(100.4..100.8).unwrap()[&node];
        assert!((rates.computing - 2.0).abs() < 1e-6 && (rates.present - 3.0).abs() < 1e-6);
        assert_eq!(live.task_rate(100.8), 7.0);
    }
}
