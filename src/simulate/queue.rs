//! Replays a job trace under the queue's policy, and under plain first-come, first-served (FCFS).
//! The machine is one pool of equal CPUs with unlimited memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::Ipv4Addr;

use super::swf::TraceJob;
use crate::config::QueueConf;
use crate::queue::{Access, BatchUsers, Node, Scheduler};
use crate::wire::queue::{DEFAULT_PRIORITY, Job, Needs, State, Ticket};

/// Shorter jobs count as this long in the slowdown, so that they do not dominate it.
const SLOWDOWN_BOUND_SECONDS: u32 = 10;

/// Times are in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Summary {
    pub mean_wait: f64,
    pub median_wait: u64,
    pub p95_wait: u64,
    pub max_wait: u64,
    pub slowdown: f64,
    /// The fraction of CPU time used between the first submission and the last exit.
    pub utilisation: f64,
}

impl Summary {
    /// `None` if there are no jobs.
    pub fn of(jobs: &[TraceJob], starts: &[u64], cpus: u32) -> Option<Summary> {
        let first = u64::from(jobs.first()?.submit);
        let (mut waits, mut slowdown, mut work, mut end) = (Vec::new(), 0.0, 0.0, first + 1);
        for (job, start) in jobs.iter().zip(starts) {
            let (wait, run) = (start - u64::from(job.submit), f64::from(job.run));
            waits.push(wait);
            slowdown += ((wait as f64 + run) / run.max(SLOWDOWN_BOUND_SECONDS.into())).max(1.0);
            work += run * f64::from(job.cpus);
            end = end.max(start + u64::from(job.run));
        }
        waits.sort_unstable();
        let count = waits.len();
        Some(Summary {
            max_wait: *waits.last()?,
            mean_wait: waits.iter().map(|wait| *wait as f64).sum::<f64>() / count as f64,
            median_wait: waits[count / 2],
            p95_wait: waits[count * 95 / 100],
            slowdown: slowdown / count as f64,
            utilisation: work / ((end - first) as f64 * f64::from(cpus)),
        })
    }
}

/// The most CPUs that one job may have on a machine of this size.
pub fn widest(cpus: u32) -> u32 {
    cpus.min(u16::MAX.into())
}

/// The start times if no job ever passes another. No job may exceed [`widest`].
pub fn fcfs(jobs: &[TraceJob], cpus: u32) -> Vec<u64> {
    let (mut now, mut free, mut running) = (0u64, cpus, BinaryHeap::new());
    let start = |job: &TraceJob| {
        now = now.max(job.submit.into());
        while free < job.cpus
            && let Some(Reverse((end, cpus))) = running.pop()
        {
            now = now.max(end);
            free += cpus;
        }
        free -= job.cpus;
        running.push(Reverse((now + u64::from(job.run), job.cpus)));
        now
    };
    jobs.iter().map(start).collect()
}

/// The start times under the policy, or `None` if `conf` keeps a job from ever starting. No job may
/// exceed [`widest`]. `progress` is called with the number of jobs started.
pub fn replay(
    jobs: &[TraceJob],
    cpus: u32,
    conf: QueueConf,
    mut progress: impl FnMut(usize),
) -> Option<Vec<u64>> {
    let mut scheduler = Scheduler::default();
    scheduler.set_conf(conf);
    scheduler.set_nodes(machine(cpus));
    let (mut starts, mut started) = (vec![None; jobs.len()], 0);
    let mut arrivals = jobs.iter().zip(0..).peekable();
    let mut exits: BinaryHeap<Reverse<(u64, Ticket)>> = BinaryHeap::new();
    loop {
        let arrival = arrivals.peek().map(|(job, _)| u64::from(job.submit));
        let exit = exits.peek().map(|Reverse((end, _))| *end);
        let Some(now) = arrival.into_iter().chain(exit).min() else {
            return starts.into_iter().collect();
        };
        scheduler.set_time(now.saturating_mul(1000));
        while let Some(&Reverse((end, ticket))) = exits.peek()
            && end == now
        {
            scheduler.remove(ticket);
            exits.pop();
        }
        while let Some((job, index)) = arrivals.next_if(|(job, _)| u64::from(job.submit) == now) {
            scheduler.put(submitted(job, index));
        }
        for Job { ticket, .. } in scheduler.schedule() {
            let index = ticket.0 as usize;
            starts[index] = Some(now);
            exits.push(Reverse((now + u64::from(jobs[index].run), ticket)));
            started += 1;
            progress(started);
        }
    }
}

fn machine(cpus: u32) -> Vec<Node> {
    let node = |first: u32| Node {
        address: first.into(),
        access: Access::OwnCluster,
        batch_users: BatchUsers::All,
        speed: 1,
        cpus: widest(cpus - first) as u16,
        busy_cpus: Some(0),
        total_mb: 0,
        free_mb: 0,
    };
    (0..cpus).step_by(u16::MAX.into()).map(node).collect()
}

fn submitted(job: &TraceJob, index: u64) -> Job {
    Job {
        ticket: Ticket(index),
        home: Ipv4Addr::UNSPECIFIED,
        pid: 0,
        uid: job.user,
        id: None,
        priority: DEFAULT_PRIORITY,
        arrival_ns: index,
        needs: Needs {
            processes: job.cpus as u16,
            expected_seconds: job.requested,
            ..Needs::default()
        },
        enclosing: Vec::new(),
        command: String::new(),
        state: State::Waiting,
    }
}

#[cfg(test)]
mod invariants;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulate::swf::Trace;

    fn policy(jobs: &[TraceJob], cpus: u32) -> Vec<u64> {
        replay(jobs, cpus, QueueConf::default(), drop).unwrap()
    }

    #[test]
    fn only_a_job_that_ends_in_time_is_backfilled() {
        let job = |(cpus, run)| TraceJob {
            submit: 0,
            run,
            requested: Some(run),
            cpus,
            user: 1,
        };
        let jobs = [(1, 100), (2, 100), (1, 200), (1, 100)].map(job);
        assert_eq!(fcfs(&jobs, 2), [0, 100, 200, 200]);
        assert_eq!(policy(&jobs, 2), [0, 100, 200, 0]);
        let summary = Summary::of(&jobs, &policy(&jobs, 2), 2).unwrap();
        assert_eq!((summary.mean_wait, summary.utilisation), (75.0, 0.75));
    }

    #[test]
    fn jobs_of_one_cpu_start_as_under_fcfs() {
        let mut jobs = Trace::synthetic(1).jobs;
        jobs.iter_mut().for_each(|job| job.cpus = 1);
        assert_eq!(policy(&jobs, 5), fcfs(&jobs, 5));
    }

    #[test]
    fn the_machine_is_never_overcommitted() {
        let jobs = Trace::synthetic(2).jobs;
        let starts = policy(&jobs, 64);
        for now in &starts {
            let runs = |(job, start): &(&TraceJob, &u64)| {
                (**start..**start + u64::from(job.run)).contains(now)
            };
            let running = jobs.iter().zip(&starts).filter(runs);
            assert!(running.map(|(job, _)| job.cpus).sum::<u32>() <= 64);
        }
    }
}
