//! The live view of a job, for mosmon. A job without other output is sampled only while it has viewers.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use super::Summary;
use super::meters::ProcessSample;
use super::sampling::reason_to_stay;
use super::timeline::Activity;
use super::unused::BUSY;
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
/// These keep a view within the buffer of a socket.
const MAX_HOSTS: usize = 256;
const MAX_PROCESSES: usize = 256;
const MAX_REASON_CHARS: usize = 160;
/// Examining a process at home is slow.
const MAX_EXAMINED: usize = 16;
const MAX_VIEWERS_AT_ONCE: usize = 8;

pub struct Live {
    listener: Option<UnixListener>,
    viewed_at: Option<Instant>,
    /// The time of the first sample for the present viewers. Times are the job's age in seconds.
    since: Option<f64>,
    recent: Vec<(Range<f64>, Ipv4Addr, Activity)>,
    /// The finished tasks at recent samples.
    tasks: VecDeque<(f64, u64)>,
    view: JobView,
}

impl Live {
    pub fn new(root: Pid) -> Live {
        let log = |error: &_| log::info!("job {root} cannot be watched: {error}");
        Live {
            listener: job_view::listen(root.0).inspect_err(log).ok(),
            viewed_at: None,
            since: None,
            recent: Vec::new(),
            tasks: VecDeque::new(),
            view: JobView::default(),
        }
    }

    pub fn fd(&self) -> Option<RawFd> {
        self.listener.as_ref().map(AsRawFd::as_raw_fd)
    }

    pub fn has_viewers(&self) -> bool {
        self.viewed_at.is_some()
    }

    pub fn add(&mut self, period: &Range<f64>, all: &[(Ipv4Addr, Activity)]) {
        if self.since.is_some() {
            self.recent
                .extend(all.iter().map(|it| (period.clone(), it.0, it.1)));
        }
    }

    /// The totals of each node in `window`, without its memory.
    fn totals(&mut self, window: &Range<f64>) -> BTreeMap<Ipv4Addr, Activity> {
        self.recent.retain(|it| it.0.end > window.start);
        let mut totals = BTreeMap::<_, Activity>::new();
        for (period, node, activity) in &self.recent {
            let overlap = period.end.min(window.end) - period.start.max(window.start);
            let share = overlap.max(0.0) / (period.end - period.start).max(1e-9);
            totals.entry(*node).or_default().add(activity, share);
        }
        totals
    }

    fn task_rate(&mut self, now: f64, tasks: u64) -> f64 {
        let (then, before) = self.tasks.front().copied().unwrap_or((now, tasks));
        self.tasks.push_back((now, tasks));
        self.tasks.retain(|it| now - it.0 < TASK_WINDOW);
        (tasks - before) as f64 / (now - then).max(1e-9)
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
                if self.live.viewed_at.replace(Instant::now()).is_none() {
                    self.next_at = self.next_at.min(self.sampled_at + Duration::from_secs(1));
                }
                self.traffic.set_enabled(true);
                let view = JobView {
                    pid: self.root.0,
                    command: procfs::comm(self.root.0).unwrap_or_default(),
                    cluster: Paths::from_env().root().display().to_string(),
                    elapsed_seconds: self.elapsed().as_secs_f64(),
                    available_cpus: self.request.cpus.total(),
                    tasks: self.finished_tasks,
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
        if self
            .live
            .viewed_at
            .take_if(|it| it.elapsed() > LINGER)
            .is_some()
        {
            let live = &mut self.live;
            (live.since, live.recent, live.tasks, live.view) = Default::default();
            self.traffic.set_enabled(self.has_output());
        }
        if !self.live.has_viewers() {
            return;
        }
        let now = self.age_at(self.sampled_at);
        let since = *self.live.since.get_or_insert(now);
        let tasks_per_second = self.live.task_rate(now, self.finished_tasks.unwrap_or(0));
        let window = since.max(now - LAG - WINDOW)..now - LAG;
        if window.end - window.start < WINDOW / 2.0 {
            return;
        }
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
                command: procfs::comm(sample.pid.0).unwrap_or_default(),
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
        self.live.view = JobView {
            tasks_per_second,
            hosts: self.host_views(&window),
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
            None => "see mosps -w",
            Some(None) => "mos expects no gain from migration",
        }
        .to_owned()
    }

    fn host_views(&mut self, window: &Range<f64>) -> Vec<HostView> {
        let (mut totals, seconds) = (self.live.totals(window), window.end - window.start);
        totals.values_mut().for_each(|it| it.memory = 0);
        for (node, bytes) in self.memory.present() {
            let memory = &mut totals.entry(node).or_default().memory;
            *memory = memory.saturating_add(bytes);
        }
        let mut totals = Vec::from_iter(totals);
        totals.sort_by_key(|it| it.0 != self.home);
        let view = |(node, it): (Ipv4Addr, Activity)| HostView {
            name: self.labels.of(node).name(),
            home: node == self.home,
            busy_cpus: it.computing / seconds,
            workers: it.present / seconds,
            waiting_for_home: it.waiting_for_home / seconds,
            memory_bytes: it.memory,
            sent: it.sent / seconds,
            received: it.received / seconds,
        };
        Vec::from_iter(totals.into_iter().take(MAX_HOSTS).map(view))
    }
}
