//! Takes the samples of a job, and adds them to its totals and its timeline.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::home_time::Reading;
use super::timeline::Activity;
use super::unused::Period;
use super::{Summary, hook, obstacle};
use crate::home::warden::link::nodes;
use crate::home::warden::migration::{Movers, admission};
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::Pid;
use crate::sys::tracked;
use crate::wire::load::Load;

/// The job is sampled at a fraction of its age, within these bounds.
const AGE_DIVISOR: u32 = 20;
pub const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// The pause is at least this many times as long as the CPU time of a sample: by default, for the live
/// view, and for `--summary`, which must also explain short jobs.
const COST_FACTOR: u32 = 200;
const LIVE_COST_FACTOR: u32 = 50;
const SUMMARY_COST_FACTOR: u32 = 30;
/// The least pause between the samples for which a new viewer waits.
const FIRST_VIEW_PAUSE: Duration = Duration::from_millis(400);
/// An estimate of what the replies to one probe cost the warden.
const REPLY_COST: Duration = Duration::from_micros(400);

impl Summary {
    /// `is_held` tells whether shared memory keeps a process from leaving again.
    pub fn sample(&mut self, tree: &Tree, movers: &Movers, is_held: impl Fn(Pid) -> bool) {
        let now = Instant::now();
        let before = std::mem::replace(&mut self.sampled_at, now);
        let seconds = (now - before).as_secs_f64();
        self.memory.on_period(seconds);
        let readings = self.read_times(tree);
        self.read_channels(tree);
        let total = self.traffic.of_channels();
        let traffic = total.since(std::mem::replace(&mut self.last_traffic, total));
        let mut period = Period {
            seconds,
            round_trips: traffic.round_trips as f64 / seconds,
            bytes: (traffic.sent + traffic.received) as f64 / seconds,
            ..Period::default()
        };
        let found = self.meters.sample(tree, &readings, &mut period);
        if let Some(parent) = found.parent.filter(|it| tree.contains(*it))
            && !self.has_hook
            && self.hook_disabled_by.is_none()
        {
            self.hook_disabled_by = hook::disabled_by(parent);
        }
        self.samples += 1;
        let busy = found.busy_at_home;
        if busy.len() > self.request.cpus.home as usize {
            // Examining a process is slow, so they take turns to stand for all.
            let examined = tree.get(busy[self.samples % busy.len()]);
            period.reason =
                examined.and_then(|it| reason_to_stay(it, tree, movers, is_held(it.pid())));
            self.free_cpus.take_if(|(_, at)| now - *at >= MAX_INTERVAL);
            period.free_cpus = self.free_cpus.get_or_insert_with(|| (free_cpus(), now)).0;
        }
        log::trace!("{period:.2?}");
        self.unused.add(self.request.cpus, &period);
        self.processes = found.processes;
        self.record(tree, self.age_at(before)..self.age_at(now));
        self.traffic.prune(tree);
        self.watch_for_idle_cpus(tree, &period);
    }

    /// Call after a sample, with the CPU time that it has taken and the number of its probes.
    pub fn schedule(&mut self, cost: Duration, probes: u32) {
        let min_pause = match (self.request.has_summary(), self.live.has_viewers()) {
            (true, _) => SUMMARY_COST_FACTOR * cost,
            (false, true) => LIVE_COST_FACTOR * (cost + probes * REPLY_COST),
            (false, false) => COST_FACTOR * (cost + probes * REPLY_COST),
        };
        let pause = (self.elapsed() / AGE_DIVISOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
        self.next_at = match self.live.is_awaited() {
            true => Instant::now() + FIRST_VIEW_PAUSE.max(probes * REPLY_COST),
            false => self.sampled_at + pause.max(min_pause),
        };
        self.update_report_file();
    }

    /// Adds the time since the last sample to the timeline. Remote CPU time is added as it is reported.
    pub(super) fn record(&mut self, tree: &Tree, period: Range<f64>) {
        let (home, seconds) = (self.home, (period.end - period.start).max(0.0));
        let by_node = self.traffic.take_by_node(tree);
        let (cpu, traffic) = (self.home_time.total(), self.traffic.total());
        let new_traffic = traffic.since(self.recorded_traffic);
        let at_home = Activity {
            computing: cpu.saturating_sub(self.recorded_home_time).as_secs_f64(),
            sent: new_traffic.sent as f64,
            received: new_traffic.received as f64,
            ..Activity::default()
        };
        self.recorded_home_time = self.recorded_home_time.max(cpu);
        self.recorded_traffic = self.recorded_traffic.plus(new_traffic);
        let mut all = vec![(home, at_home)];
        let mut add = |node: Ipv4Addr, change: &dyn Fn(&mut Activity)| {
            let mut activity = Activity::default();
            change(&mut activity);
            all.push((node, activity));
        };
        for (node, it) in by_node {
            if node != home {
                add(node, &|new| {
                    (new.sent, new.received) = (it.received as f64, it.sent as f64)
                });
            }
        }
        for (node, bytes) in self.memory.present() {
            add(node, &|new| new.memory = bytes);
        }
        for it in self.processes.iter().filter(|it| it.is_worker) {
            add(it.node.unwrap_or(home), &|new| {
                new.present = seconds;
                new.waiting_for_cpu = (it.used.demand - it.used.cpu) * seconds;
                new.waiting_for_home = it.waiting_for_home * seconds;
            });
        }
        self.live.on_sample(&period, &all);
        self.timeline.add(period, all.iter().copied());
    }

    pub(super) fn read_channels(&mut self, tree: &Tree) {
        for process in tree.iter().filter(|it| !it.is_home()) {
            self.traffic.read_channels(process.pid());
        }
    }

    pub(super) fn read_times(&mut self, tree: &Tree) -> Vec<Reading> {
        // A child that is read before its parent could be counted in both.
        let mut order = Vec::from_iter(tree.iter().map(|it| (it.start_time(), it.pid())));
        order.retain(|(_, pid)| *pid != self.root);
        order.sort_unstable();
        let pids = [self.root]
            .into_iter()
            .chain(order.into_iter().map(|it| it.1));
        let readings = Vec::from_iter(pids.filter_map(Reading::of));
        let has_exit = self.home_time.sample(&readings);
        let has_victim = has_exit || readings.iter().any(|it| it.is_killed);
        let (age, kills) = (self.elapsed().as_secs_f64(), self.cgroups.oom_kills());
        self.memory.on_oom_count(age, kills, has_victim);
        readings
    }
}

/// The idle CPUs of the other nodes.
fn free_cpus() -> Option<f64> {
    let free = |(_, load): (_, Load)| f64::from(load.cpus) - f64::from(load.running()) / 100.0;
    let servers = nodes::servers().ok()?;
    Some(
        servers
            .into_iter()
            .filter(|(_, load)| !load.full())
            .map(|it| free(it).max(0.0))
            .sum(),
    )
}

/// What keeps a process at home, other than the load balancer's choice.
pub(super) fn reason_to_stay(
    process: &Process,
    tree: &Tree,
    movers: &Movers,
    is_held: bool,
) -> Option<String> {
    let reason = match process.returns() {
        _ if process.has_request() => None,
        _ if process.is_native() => Some("it runs under mosnative".to_owned()),
        _ if process.settings().locked => Some(obstacle::LOCKED.to_owned()),
        _ if is_held => Some("it uses writable shared memory heavily".to_owned()),
        returns => admission::obstacle(tree, movers, process.pid())
            .or_else(|| process.last_refusal())
            .or_else(|| Some(format!("it had to return ({})", returns?.why))),
    };
    reason.filter(|_| !tracked::ends(process.pid().0))
}
