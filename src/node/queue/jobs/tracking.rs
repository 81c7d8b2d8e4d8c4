//! Samples the running jobs: where their processes are, and what they use.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::{LocalJobs, now_ms, pipes};
use crate::node::queue::store::Record;
use crate::queue::location::{Cpus, cpus_on, follow};
use crate::sys::ancestry::subtrees;
use crate::sys::procfs::{self, Stat};
use crate::wire::control::{ON_ITS_WAY, Place, ProcInfo};
use crate::wire::queue::ext::Mobility;
use crate::wire::queue::{Job, State, Ticket, ToManager};

const INTERVAL: Duration = Duration::from_secs(1);
/// Sampling takes at most one part in this many of mosd's time.
const COST_FACTOR: u32 = 50;
const PIPE_INTERVAL: Duration = Duration::from_secs(5);
/// A job passes its trial after this many samples without an obstacle to migration.
const TRIAL_SAMPLES: u32 = 5;
/// A process is busy if it uses this much CPU time between two samples.
const BUSY_NS: u64 = 100_000_000;
const PAGE_BYTES: u64 = 4096;

/// The last sample of a job.
#[derive(Default)]
struct Sample {
    /// The CPU time at home and on other nodes, by pid.
    cpu_ns: HashMap<i32, (u64, u64)>,
    /// The time on other nodes, including that of processes that have exited.
    remote_ns: u64,
    /// Where its reservation belongs. It moves when two samples agree.
    cpus: Cpus,
    unhindered: u32,
}

#[derive(Default)]
pub struct Tracking {
    samples: HashMap<Ticket, Sample>,
    next_sample: Option<Instant>,
    next_pipe_check: Option<Instant>,
}

fn total_ns(stat: &Stat) -> u64 {
    stat.utime_ns + stat.stime_ns + stat.child_utime_ns + stat.child_stime_ns
}

fn is_tracked(job: &Job) -> bool {
    job.reservation().is_some() && !job.is_relayed()
}

/// Until then, a sample would measure mosrun instead of the program.
fn is_settled(job: &Job) -> bool {
    job.reservation()
        .is_some_and(|it| now_ms().abs_diff(it.since) >= 200)
}

impl Tracking {
    /// Takes the final CPU time from a job's zombie.
    pub fn on_exit(&mut self, record: &mut Record, stat: &Stat) {
        self.samples.remove(&record.job.ticket);
        if is_tracked(&record.job) && record.job.node() == Some(record.job.home) {
            let cpu_ms = &mut record.run.usage.cpu_ms;
            *cpu_ms = (*cpu_ms).max(Some(total_ns(stat) / 1_000_000));
        }
    }
}

impl LocalJobs {
    /// Whether the processes must be listed now, for [`LocalJobs::on_listing`].
    pub fn begin_sample(&mut self, now: Instant) -> bool {
        if self.tracking.next_sample > Some(now) {
            return false;
        }
        self.tracking.next_sample = Some(now + INTERVAL);
        if self.tracking.next_pipe_check <= Some(now) {
            let cost = cpu_cost(|| self.check_pipes());
            self.tracking.next_pipe_check = Some(now + PIPE_INTERVAL.max(cost * 4 * COST_FACTOR));
        }
        self.iter().any(|it| is_tracked(it) && is_settled(it))
    }

    fn check_pipes(&mut self) {
        let old = now_ms().saturating_sub(PIPE_INTERVAL.as_millis() as u64);
        let running = self
            .iter()
            .filter(|it| it.reservation().is_some_and(|it| it.since < old));
        let waiting = self.iter().filter(|it| it.state == State::Waiting);
        for (ticket, piped_to) in pipes::connected(running, waiting.collect()) {
            if let Some(entry) = self.entries.get_mut(&ticket)
                && entry.record.details.piped_to != piped_to
            {
                log::info!(
                    "{} has a pipe to a running job, and may start on an idle CPU",
                    entry.record
                );
                entry.record.details.piped_to = piped_to;
                self.revised.push(ticket);
            }
        }
    }

    /// Takes this home's processes by pid, with nodes given by their own addresses.
    pub fn on_listing(&mut self, processes: &HashMap<i32, ProcInfo>) {
        let tickets: Vec<Ticket> = self
            .iter()
            .filter(|it| is_tracked(it) && is_settled(it))
            .map(|it| it.ticket)
            .collect();
        self.tracking
            .samples
            .retain(|ticket, _| self.entries.contains_key(ticket));
        let cost = cpu_cost(|| {
            tickets
                .into_iter()
                .for_each(|ticket| self.sample(ticket, processes))
        });
        self.tracking.next_sample = self
            .tracking
            .next_sample
            .max(Some(Instant::now() + cost * COST_FACTOR));
    }

    fn sample(&mut self, ticket: Ticket, processes: &HashMap<i32, ProcInfo>) {
        let Some(record) = self.entries.get_mut(&ticket).map(|it| &mut it.record) else {
            return;
        };
        let is_own = |pid: &i32| {
            self.by_pid
                .get(pid)
                .is_none_or(|it| !self.tracking.samples.contains_key(it))
        };
        let pids: Vec<i32> = subtrees(vec![record.job.pid], is_own).collect();
        let sample = self.tracking.samples.entry(ticket).or_default();
        let busy = sample.measure(record, &pids, processes);
        let infos: Vec<&ProcInfo> = pids.iter().filter_map(|pid| processes.get(pid)).collect();
        if infos.is_empty()
            || infos
                .iter()
                .any(|it| matches!(it.place, Place::Leaving | Place::Starting))
        {
            return;
        }
        if sample.update_mobility(record, &infos) | sample.move_reservation(record, &busy) {
            self.changes.push(ToManager::Put(record.job.clone()));
            self.revised.push(ticket);
            self.save(&self.entries[&ticket].record);
        }
    }

    /// Notes that a process is being killed because its node was lost.
    pub fn on_loss(&mut self, uid: u32, pid: i32) {
        let sampled = self
            .tracking
            .samples
            .iter()
            .find(|it| it.1.cpu_ns.contains_key(&pid));
        let own = self.by_pid.get(&pid).or(sampled.map(|it| it.0)).copied();
        let ticket = own.or_else(|| self.running_around(pid));
        if let Some(entry) = ticket.and_then(|it| self.entries.get_mut(&it))
            && entry.record.job.uid == uid
        {
            entry.record.run.has_lost_process = true;
        }
    }
}

fn cpu_cost(work: impl FnOnce()) -> Duration {
    let before = crate::sys::process::thread_ns();
    work();
    Duration::from_nanos(crate::sys::process::thread_ns().abs_diff(before))
}

impl Sample {
    /// Updates the job's usage. Returns the number of its busy processes on each of its nodes.
    fn measure(
        &mut self,
        record: &mut Record,
        pids: &[i32],
        processes: &HashMap<i32, ProcInfo>,
    ) -> BTreeMap<Ipv4Addr, u16> {
        let before = std::mem::take(&mut self.cpu_ns);
        let (mut busy, mut cpu_ns, mut bytes) = (BTreeMap::<_, u16>::new(), 0, Some(0));
        for (pid, stat) in pids
            .iter()
            .filter_map(|pid| Some((*pid, procfs::stat(*pid).ok()?)))
        {
            let (info, own_ns) = (processes.get(&pid), stat.utime_ns + stat.stime_ns);
            let old = before.get(&pid).copied().unwrap_or_default();
            let remote_ns = info.map_or(0, |it| it.cpu_away_ns).max(old.1);
            self.cpu_ns.insert(pid, (own_ns, remote_ns));
            self.remote_ns += remote_ns - old.1;
            cpu_ns += total_ns(&stat);
            let is_busy = own_ns + remote_ns >= old.0 + old.1 + BUSY_NS;
            let node = match info.map(|it| it.place) {
                Some(Place::Away(node)) => node,
                _ => record.job.home,
            };
            bytes = bytes
                .filter(|_| node == record.job.home)
                .map(|sum| sum + stat.rss_pages * PAGE_BYTES);
            let count = busy.entry(node).or_default();
            *count = count.saturating_add(is_busy.into());
        }
        let usage = &mut record.run.usage;
        usage.cpu_ms = usage
            .cpu_ms
            .max(Some((cpu_ns + self.remote_ns) / 1_000_000));
        usage.peak_bytes = bytes.and(usage.peak_bytes.max(bytes));
        busy
    }

    /// Returns whether it has changed.
    fn update_mobility(&mut self, record: &mut Record, infos: &[&ProcInfo]) -> bool {
        let at_home = infos
            .iter()
            .filter(|it| it.place == Place::Home && !it.frozen.is_frozen());
        let obstacle = at_home
            .filter_map(|it| it.stays.as_deref())
            .find(|why| *why != ON_ITS_WAY);
        self.unhindered = obstacle.map_or(self.unhindered + 1, |_| 0);
        record.details.mobility = match (obstacle, record.details.mobility) {
            (Some(why), Mobility::Free | Mobility::Untested) if record.job.needs.memory_mb > 0 => {
                log::info!("{record} cannot migrate ({why}), so similar jobs wait for memory here");
                Mobility::Bound
            }
            (None, Mobility::Untested | Mobility::Bound) if self.unhindered >= TRIAL_SAMPLES => {
                Mobility::Free
            }
            _ => return false,
        };
        true
    }

    /// Returns whether it has moved.
    fn move_reservation(&mut self, record: &mut Record, busy: &BTreeMap<Ipv4Addr, u16>) -> bool {
        let job = &mut record.job;
        let State::Running(reservation) = &mut job.state else {
            return false;
        };
        let new = follow(&reservation.cpus, busy, job.needs.single_node);
        if std::mem::replace(&mut self.cpus, new.clone()) != new || new == reservation.cpus {
            return false;
        }
        let old = std::mem::replace(&mut reservation.cpus, new.clone());
        if cpus_on(&new, job.home) > cpus_on(&old, job.home) {
            let left = old
                .iter()
                .map(|&(node, cpus)| (node, cpus.saturating_sub(cpus_on(&new, node))));
            record.details.vacated.extend(left.filter(|it| it.1 > 0));
        } else {
            record.details.vacated.clear();
        }
        let nodes: Vec<String> = new.iter().map(|it| it.0.to_string()).collect();
        log::info!(
            "{record} now runs on {}, and is charged there",
            nodes.join(", ")
        );
        true
    }
}
