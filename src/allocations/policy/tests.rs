//! Runs the policy against a model of a queue, a link and a pool.
//!
//! The pool has one share of workers for each job. A share computes only on a node. All transfers
//! use one link, one at a time, and the share is stopped from the start of its node's drain.

mod tasks;

use super::*;

const STEP_S: f64 = 5.0;
const HOUR: f64 = 3600.0;
const CPUS: f64 = 16.0;
/// From the start of a job until its node can be used.
const STARTUP_S: f64 = 5.0;
/// 200 MB for each CPU at 640 MB/s. A node estimates three times as much.
const TRANSFER_S: f64 = 5.0;

struct Allocation {
    node: Node,
    /// From when it has a share, and until when it is sending that.
    share_from: Option<f64>,
    leaves_at: Option<f64>,
}

struct Model {
    policy: Policy,
    now: f64,
    limit_s: f64,
    /// The range of the waits in the queue.
    wait_s: (f64, f64),
    random: u64,
    /// The shares that have work, and those of them that are frozen.
    shares: usize,
    frozen: usize,
    /// The times of submission and start.
    pending: Vec<(f64, f64)>,
    running: Vec<Allocation>,
    link_free_at: f64,
    submitted: u64,
    started: u64,
    freezes: usize,
    allocated_s: f64,
    used_s: f64,
}

impl Model {
    fn new(jobs: usize, wait_s: (f64, f64), cpu_hours: f64) -> Model {
        Model {
            policy: Policy::new(Limits {
                jobs,
                cpu_seconds: cpu_hours * HOUR,
                idle_s: 300.0,
            }),
            now: 0.0,
            limit_s: HOUR,
            wait_s,
            random: 1,
            shares: jobs,
            frozen: jobs,
            pending: Vec::new(),
            running: Vec::new(),
            link_free_at: 0.0,
            submitted: 0,
            started: 0,
            freezes: 0,
            allocated_s: 0.0,
            used_s: 0.0,
        }
    }

    fn set_shares(&mut self, shares: usize) {
        let mut left = shares;
        for it in self.running.iter_mut().filter(|it| it.share_from.is_some()) {
            it.share_from = it.share_from.filter(|_| left > 0);
            left = left.saturating_sub(1);
        }
        (self.shares, self.frozen) = (shares, left);
    }

    /// Returns when it ends.
    fn transfer(&mut self) -> f64 {
        self.link_free_at = self.link_free_at.max(self.now) + TRANSFER_S;
        self.link_free_at
    }

    fn empty_node(&self) -> Option<usize> {
        (self.running.iter()).position(|it| it.share_from.is_none() && !it.node.is_leaving)
    }

    fn run(&mut self, seconds: f64) {
        for _ in 0..(seconds / STEP_S) as usize {
            self.advance();
            let nodes = Vec::from_iter(self.running.iter().map(|it| it.node));
            let decision = self.policy.decide(&View {
                now: self.now,
                demand_at_home: self.frozen as f64 * CPUS,
                pending: self.pending.len(),
                nodes: &nodes,
            });
            self.apply(&decision);
            let staying = self.running.iter().filter(|it| !it.node.is_leaving).count();
            assert!(staying.max(self.pending.len()) <= self.policy.limits.jobs);
        }
    }

    fn advance(&mut self) {
        self.now += STEP_S;
        let now = self.now;
        for it in &mut self.running {
            self.allocated_s += CPUS * STEP_S;
            self.used_s += CPUS * STEP_S * f64::from(it.share_from.is_some_and(|at| at < now));
            it.node.load = it.share_from.map_or(0.0, |_| CPUS);
            it.node.deadline.transfer_s = it.share_from.map_or(0.0, |_| 3.0 * TRANSFER_S);
            assert!(
                now <= it.node.deadline.ends_s,
                "a node was killed at {now} s"
            );
        }
        self.running
            .retain(|it| it.leaves_at.is_none_or(|at| at > now));
        for (submitted, started_s) in self.pending.extract_if(.., |it| it.1 + STARTUP_S <= now) {
            self.allocated_s += CPUS * (now - started_s);
            self.started += 1;
            let node = Node {
                id: self.started,
                cpus: CPUS,
                load: 0.0,
                deadline: Deadline {
                    started_s,
                    ends_s: started_s + self.limit_s,
                    transfer_s: 0.0,
                },
                wait_s: Some(now - submitted),
                is_leaving: false,
                suspended_s: None,
            };
            self.running.push(Allocation {
                node,
                share_from: None,
                leaves_at: None,
            });
        }
    }

    fn apply(&mut self, decision: &Decision) {
        for it in &mut self.running {
            it.node.is_leaving |= decision.drains.iter().any(|(id, _)| *id == it.node.id);
        }
        for at in 0..self.running.len() {
            let it = &mut self.running[at];
            if it.node.is_leaving && it.leaves_at.is_none() {
                let done = it.share_from.take().map(|_| self.transfer());
                self.running[at].leaves_at = done.or(Some(self.now));
                match (done, self.empty_node()) {
                    (Some(_), Some(to)) => self.running[to].share_from = done,
                    (Some(_), None) => {
                        (self.frozen, self.freezes) = (self.frozen + 1, self.freezes + 1)
                    }
                    (None, _) => {}
                }
            }
        }
        while let Some(to) = self.empty_node().filter(|_| self.frozen > 0) {
            self.running[to].share_from = Some(self.transfer());
            self.frozen -= 1;
        }
        if decision.cancels_pending {
            self.pending.clear();
        }
        for _ in 0..decision.submissions {
            self.random = self
                .random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let chance = (self.random >> 40) as f64 / f64::from(1 << 24);
            let (least, most) = self.wait_s;
            self.pending
                .push((self.now, self.now + least + (most - least) * chance));
            self.submitted += 1;
        }
    }
}

#[test]
fn allocated_time_is_used_while_work_waits() {
    for jobs in [1, 4, 100] {
        for wait_s in [(0.0, 30.0), (600.0, 1800.0), (HOUR, 5.0 * HOUR)] {
            let mut model = Model::new(jobs, wait_s, f64::INFINITY);
            model.run(12.0 * HOUR);
            let used = model.used_s / model.allocated_s;
            let of_request = model.used_s / (jobs as f64 * CPUS * model.now);
            println!(
                "{jobs} jobs, waits of {wait_s:?} s: {used:.3} of the allocated and {of_request:.3} \
                 of the requested time, {} submissions, {} freezes",
                model.submitted, model.freezes
            );
            assert!(used >= 0.95);
            // With longer waits, the queue decides.
            assert!(of_request >= 0.85 || wait_s.1 > HOUR);
            assert!(model.submitted <= 25 * jobs as u64);
        }
    }
}

#[test]
fn successors_start_in_time_if_the_wait_is_steady() {
    for wait_s in [0.0, 600.0, 3000.0] {
        let mut model = Model::new(4, (wait_s, wait_s + 30.0), f64::INFINITY);
        model.run(8.0 * HOUR);
        assert_eq!(model.freezes, 0, "{wait_s}");
    }
}

#[test]
fn a_queue_that_empties_causes_no_series_of_handovers() {
    let mut model = Model::new(1, (8.0 * HOUR, 8.0 * HOUR), f64::INFINITY);
    model.run(HOUR);
    model.wait_s = (0.0, 0.0);
    model.run(7.0 * HOUR + 600.0);
    assert_eq!(model.started, 2);
}

#[test]
fn a_short_time_limit_is_mostly_used() {
    let mut model = Model::new(1, (0.0, 0.0), f64::INFINITY);
    model.limit_s = 120.0;
    model.run(HOUR);
    assert_eq!(model.freezes, 0);
    assert!(model.submitted <= 60, "{}", model.submitted);
}

#[test]
fn the_jobs_follow_the_demand() {
    let mut model = Model::new(8, (60.0, 120.0), f64::INFINITY);
    model.run(600.0);
    assert_eq!(model.running.len(), 8);
    for (shares, seconds) in [
        (3, 320.0),
        (3, 2.0 * HOUR),
        (0, 320.0),
        (0, HOUR),
        (5, 150.0),
    ] {
        model.set_shares(shares);
        model.run(seconds);
        let staying = model.running.iter().filter(|it| !it.node.is_leaving);
        assert_eq!((staying.count(), model.frozen), (model.shares, 0));
    }
}

#[test]
fn pending_jobs_are_cancelled_without_work() {
    let mut model = Model::new(4, (HOUR, HOUR), f64::INFINITY);
    model.run(60.0);
    model.set_shares(1);
    model.run(600.0);
    assert_eq!(model.pending.len(), 4);
    model.set_shares(0);
    model.run(320.0);
    assert_eq!((model.pending.len(), model.submitted), (0, 4));
}

#[test]
fn the_cpu_hours_end_all_jobs() {
    for (jobs, hours) in [(1, 8.0), (4, 100.0), (100, 5000.0)] {
        let mut model = Model::new(jobs, (0.0, 600.0), hours);
        model.run(6.0 * HOUR);
        assert_eq!(model.policy.halt(), Some(Halt::CpuHours));
        assert_eq!(
            (model.running.len(), model.pending.len(), model.frozen),
            (0, 0, jobs)
        );
        let used = model.allocated_s / HOUR / hours;
        assert!((0.98..1.03).contains(&used), "{jobs}: {used}");
    }
}

/// The times of the submissions within a day, if each fails.
fn attempts(model: &mut Model, on_setback: fn(&mut Policy, f64)) -> Vec<f64> {
    let is_attempt = |now: &f64| {
        let view = View {
            now: model.now + now,
            demand_at_home: 1.0,
            pending: 0,
            nodes: &[],
        };
        let submits = model.policy.decide(&view).submissions > 0;
        if submits {
            on_setback(&mut model.policy, view.now);
        }
        submits
    };
    (0..86_400)
        .step_by(5)
        .map(f64::from)
        .filter(is_attempt)
        .collect()
}

#[test]
fn failures_back_off_and_stop() {
    let new = || Model::new(1, (0.0, 0.0), f64::INFINITY);
    assert_eq!(attempts(&mut new(), Policy::on_failure), [0.0, 5.0]);
    let mut model = new();
    model.run(60.0);
    for _ in 0..2 {
        let times = attempts(&mut model, Policy::on_failure);
        assert_eq!(times, [0.0, 5.0, 15.0, 35.0, 75.0, 155.0, 315.0, 635.0]);
        assert_eq!(model.policy.halt(), Some(Halt::Failures));
        model.policy.resume();
        model.now += 86_400.0;
    }
    // Neither an outage nor a limit on the number of jobs is a reason to stop.
    let mut model = new();
    assert!((270..280).contains(&attempts(&mut model, Policy::on_delay).len()));
    assert_eq!(model.policy.halt(), None);
}

#[test]
fn nodes_that_share_the_link_drain_in_turn() {
    let deadline = |ends_s, transfer_s| Deadline {
        started_s: 0.0,
        ends_s,
        transfer_s,
    };
    let all = [
        (1000.0, 100.0),
        (1050.0, 200.0),
        (5000.0, 10.0),
        (f64::INFINITY, 10.0),
        (100.0, 500.0),
    ];
    let times = drain_times(&all.map(|it| deadline(it.0, it.1)));
    assert_eq!(times, [735.0, 835.0, 4975.0, f64::INFINITY, 25.0]);
    let too_near = all.map(|it| deadline(it.0, it.1).is_too_near());
    assert_eq!(too_near, [false, false, false, false, true]);
}
