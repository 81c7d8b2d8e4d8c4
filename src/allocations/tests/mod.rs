//! Drives the policy and the client of Slurm through a week of random `events` in a simulated `slurm`.
//!
//! The program has one unprotected process for each job, which computes only on a node. Unlike a real
//! node, a simulated one never drains by its own clock, and is killed without `KillWait`.
//! `MOS_WEEKS` sets the number of weeks.

mod events;
mod slurm;

use std::collections::BTreeSet;

use super::policy::calls::Reply;
use super::policy::jobs::{Fate, Jobs, News};
use super::policy::{self, Deadline, Halt, Limits, Policy, View};
use super::slurm::client::Client;
use slurm::{CPUS, Slurm};

const STEP_S: f64 = 5.0;
const HOUR: f64 = 3600.0;
const WEEK: f64 = 7.0 * 24.0 * HOUR;
const HOME_TIMEOUT_S: f64 = 300.0;
const TRANSFER_S: f64 = 10.0;
const MEAN_EVENT_INTERVAL_S: f64 = 0.5 * HOUR;
/// The time in which the user notices that failures have stopped the submissions.
const REACTION_S: f64 = HOUR;

/// A node that the manager has admitted, and not removed yet.
struct Node {
    instance: u64,
    serial: u64,
    job: String,
    started_at: f64,
    wait_s: f64,
    heard_at: f64,
    has_process: bool,
    is_running: bool,
    /// An event has killed it, so its process may be lost.
    is_killed: bool,
    is_signalled: bool,
    cut_until: f64,
    /// The rest of its drain.
    drain_s: Option<f64>,
}

struct World {
    now: f64,
    slurm: Slurm,
    client: Client,
    policy: Policy,
    jobs: Jobs,
    /// The reply to the running call, and when it arrives.
    reply: Option<(f64, Reply)>,
    nodes: Vec<Node>,
    instances: u64,
    processes: usize,
    frozen: usize,
    failing_until: f64,
    lowered_at: f64,
    /// When a job last failed, and since when the submissions have been stopped.
    failed_at: f64,
    halted_at: Option<f64>,
    computed_s: f64,
    allocated_s: f64,
}

impl World {
    fn new(seed: u64) -> World {
        let processes = [1, 4, 2][seed as usize % 3];
        let limit_s = [HOUR, 8.0 * HOUR][seed as usize % 2];
        let mean_wait_s = [10.0, 600.0][seed as usize / 2 % 2];
        let mut client = Client::new("mos-job-own".into(), BTreeSet::new());
        client.set_request(
            "out",
            vec!["--comment=mine".into()],
            "/home/mos-job-own".into(),
        );
        World {
            now: 0.0,
            slurm: Slurm::new(seed, limit_s, mean_wait_s),
            client,
            policy: Policy::new(Limits {
                jobs: processes,
                cpu_seconds: f64::INFINITY,
                idle_s: 300.0,
            }),
            jobs: Jobs::new(HOME_TIMEOUT_S + 15.0),
            reply: None,
            nodes: Vec::new(),
            instances: 0,
            processes,
            frozen: processes,
            failing_until: 0.0,
            lowered_at: 0.0,
            failed_at: 0.0,
            halted_at: None,
            computed_s: 0.0,
            allocated_s: 0.0,
        }
    }

    fn step(&mut self) {
        self.slurm.advance(STEP_S);
        self.now = self.slurm.now;
        self.run_nodes();
        self.start_nodes();
        self.manage();
        let running = self.slurm.own().filter(|it| it.state == "RUNNING");
        self.allocated_s += STEP_S * running.count() as f64;
        let (count, now) = (self.slurm.own().count(), self.now);
        // Each has a successor, and may have a predecessor that drains or has been requeued.
        assert!(count <= 3 * self.processes, "{count} jobs at {now} s");
    }

    fn run_nodes(&mut self) {
        let now = self.now;
        for mut node in std::mem::take(&mut self.nodes) {
            let job = self.slurm.jobs.iter().find(|it| it.serial == node.serial);
            node.is_running &= job.is_some_and(|it| it.has_node());
            let computes = node.is_running && job.is_some_and(|it| it.state == "RUNNING");
            if computes && now >= node.cut_until {
                node.heard_at = now;
                self.jobs.on_heard(&node.job, now);
                node.drain_s = node.drain_s.or(node.is_signalled.then_some(TRANSFER_S));
                match &mut node.drain_s {
                    Some(left_s) => *left_s -= STEP_S,
                    None if node.has_process => self.computed_s += STEP_S,
                    None if self.frozen > 0 => {
                        (node.has_process, self.frozen) = (true, self.frozen - 1)
                    }
                    None => {}
                }
            }
            let has_left = node.drain_s.is_some_and(|it| it <= 0.0);
            let is_lost = self.jobs.fate(&node.job) == Fate::Lost;
            let (id, state) = (&node.job, job.map(|it| it.state));
            assert!(
                node.is_killed || !node.has_process || node.is_running && !is_lost,
                "the process of job {id} ({state:?}) was lost at {now} s"
            );
            if has_left {
                self.slurm.complete(node.serial, "COMPLETED");
            }
            if has_left || is_lost {
                self.frozen += usize::from(node.has_process);
                self.jobs.on_left(&node.job, is_lost, now);
            } else {
                self.nodes.push(node);
            }
        }
    }

    fn start_nodes(&mut self) {
        let now = self.now;
        let has_node = |serial| {
            self.nodes
                .iter()
                .any(|it| it.serial == serial && it.is_running)
        };
        let started = self
            .slurm
            .own()
            .find(|it| it.state == "RUNNING" && !has_node(it.serial));
        let Some(job) = started else {
            return;
        };
        let (serial, id, left_s) = (job.serial, job.id.to_string(), job.left_s);
        if now < self.failing_until || !self.jobs.admits(&id) {
            return self.slurm.complete(serial, "FAILED");
        }
        if let Some(old) = self.nodes.extract_if(.., |it| it.job == id).next() {
            self.frozen += usize::from(old.has_process);
            self.jobs.on_left(&id, false, now);
        }
        let has_scontrol = self.slurm.random.below(2) == 0;
        self.jobs
            .on_connected(&id, has_scontrol.then_some(left_s), now);
        self.instances += 1;
        self.nodes.push(Node {
            instance: self.instances,
            serial,
            wait_s: self.jobs.on_usable(&id, now),
            job: id,
            started_at: now,
            heard_at: now,
            has_process: false,
            is_running: true,
            is_killed: false,
            is_signalled: false,
            cut_until: 0.0,
            drain_s: None,
        });
    }

    fn describe(&self, node: &Node) -> policy::Node {
        let left_s = self.jobs.time_left_s(&node.job, self.now);
        let is_suspended = self.jobs.fate(&node.job) == Fate::Suspended;
        policy::Node {
            id: node.instance,
            cpus: CPUS.into(),
            load: f64::from(CPUS * u32::from(node.has_process)),
            deadline: Deadline {
                started_s: node.started_at,
                ends_s: self.now + left_s.unwrap_or(f64::INFINITY),
                transfer_s: 3.0 * TRANSFER_S,
            },
            wait_s: Some(node.wait_s),
            is_leaving: node.drain_s.is_some(),
            suspended_s: is_suspended.then_some(self.now - node.heard_at),
        }
    }

    /// What the manager does with the policy, and the user with a halt.
    fn manage(&mut self) {
        let now = self.now;
        let reply = self.reply.take_if(|it| now >= it.0);
        for news in reply.map_or(Vec::new(), |it| self.jobs.on_reply(it.1, now)) {
            match news {
                News::Failure(_) => {
                    self.policy.on_failure(now);
                    self.failed_at = now;
                }
                News::Delay(_) => self.policy.on_delay(now),
                News::Unusable(why) => panic!("the run has ended at {now} s: {why}"),
                News::Warning(_) | News::Unanswered(_) | News::Queued(_) => {}
            }
        }
        if self.policy.halt() != Some(Halt::Failures) {
            self.halted_at = None;
        } else if now - *self.halted_at.get_or_insert(now) > REACTION_S {
            let began = self.halted_at.unwrap();
            assert!(
                self.failing_until > began - HOUR && self.failed_at >= began,
                "a halt at {began} s"
            );
            self.policy.resume();
        }
        let nodes = Vec::from_iter(self.nodes.iter().map(|it| self.describe(it)));
        let decision = self.policy.decide(&View {
            now,
            demand_at_home: self.frozen as f64 * f64::from(CPUS),
            pending: self.jobs.pending(),
            nodes: &nodes,
        });
        for node in &mut self.nodes {
            if decision.drains.iter().any(|it| it.0 == node.instance) {
                node.drain_s.get_or_insert(TRANSFER_S);
            }
        }
        if decision.cancels_pending {
            self.jobs.cancel_queued();
        }
        if let Some(call) = self.jobs.next_call(decision.submissions > 0, now) {
            let delay_s = 20.0 * self.slurm.random.unit().powi(4);
            self.reply = Some((now + delay_s, self.client.execute(call, &mut self.slurm)));
        }
    }
}

/// Counts each kind of event in `counts`.
fn simulate(seed: u64, counts: &mut [usize]) {
    let mut world = World::new(seed);
    let work_s = 0.6 * WEEK * world.processes as f64;
    let (mut next_event, mut hour_ends, mut most_calls) = (HOUR, HOUR, 0);
    while world.computed_s < work_s {
        assert!(
            world.now < WEEK,
            "only {:.2} of the work is done",
            world.computed_s / work_s
        );
        world.step();
        if world.now >= next_event {
            let kind = world.slurm.random.below(events::ALL.len());
            counts[kind] += usize::from(world.inject(events::ALL[kind]));
            next_event += world.slurm.random.exponential(MEAN_EVENT_INTERVAL_S);
        }
        if world.now >= hour_ends {
            most_calls = most_calls.max(std::mem::take(&mut world.slurm.calls));
            hour_ends += HOUR;
        }
    }
    while world.client.cancel_all(&mut world.slurm, &[]).is_err() {
        world.slurm.advance(60.0);
    }
    assert_eq!(world.slurm.own().count(), 0);
    let (days, used) = (7.0 * world.now / WEEK, world.computed_s / world.allocated_s);
    println!(
        "{days:.1} days, {used:.3} of the allocated time used, up to {most_calls} calls an hour"
    );
    assert!(used > 0.9 && most_calls <= 240);
}

#[test]
fn a_run_outlasts_a_week_of_random_events() {
    let weeks = std::env::var("MOS_WEEKS").map_or(6, |it| it.parse().unwrap());
    let mut counts = [0; events::ALL.len()];
    for seed in 0..weeks {
        print!("week {seed}: ");
        simulate(seed, &mut counts);
    }
    for (event, count) in events::ALL.iter().zip(counts) {
        assert!(count > 0, "{event:?} has never happened");
    }
}
