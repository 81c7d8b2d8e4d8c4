//! Checks the invariants in `docs/internals/queue.md` on random clusters, settings and workloads.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use crate::config::QueueConf;
use crate::queue::location::{cpus_on, follow};
use crate::queue::{Access, BatchUsers, Node, Scheduler};
use crate::simulate::random::Random;
use crate::wire::queue::ext::{Details, Mobility, Terms};
use crate::wire::queue::{Allowed, Job, Needs, Reason, State, Ticket};

const JOBS: u64 = 40;

struct World {
    seed: u64,
    random: Random,
    nodes: Vec<Node>,
    gpus: HashMap<Ipv4Addr, u16>,
    scheduler: Scheduler,
    terms: HashMap<Ticket, Terms>,
    running: Vec<Job>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Random::new(seed);
        let (mut nodes, mut gpus) = (Vec::new(), HashMap::new());
        for number in 0..[1, 2, 3, 8, 100][random.below(5)] {
            let (address, total_mb) = (Ipv4Addr::from_bits(number), 1200 << random.below(3));
            gpus.insert(address, random.below(3) as u16);
            nodes.push(Node {
                address,
                access: Access::OwnCluster,
                batch_users: [BatchUsers::Nobody, BatchUsers::All][random.below(2)],
                speed: 1 + random.below(2) as u32,
                cpus: 1 << random.below(3),
                busy_cpus: Some(0),
                total_mb,
                free_mb: total_mb,
            });
        }
        let mut scheduler = Scheduler::default();
        scheduler.set_conf(QueueConf {
            fair_share: random.below(2) == 0,
            urgent: random.below(2) as u32,
            out_of_order: random.below(2) as u32,
            max_running: [None, None, Some(1), Some(5)][random.below(4)],
            ..QueueConf::default()
        });
        scheduler.set_nodes(nodes.clone());
        scheduler.set_gpus(gpus.clone());
        World {
            seed,
            random,
            nodes,
            gpus,
            scheduler,
            terms: HashMap::new(),
            running: Vec::new(),
        }
    }

    fn submit(&mut self, number: u64) {
        let mut pick = |count| self.random.below(count);
        let allowed = match pick(4) {
            0 => Allowed::Home,
            1 => Allowed::BatchNodes,
            2 => Allowed::Nodes(vec![self.nodes[pick(self.nodes.len())].address]),
            _ => Allowed::Anywhere,
        };
        let is_batch = allowed == Allowed::BatchNodes;
        let terms = Terms {
            gpus: if is_batch { pick(3) as u16 } else { 0 },
            is_threaded: pick(4) == 0,
            limit_seconds: None,
        };
        let ticket = Ticket(number);
        self.scheduler.put(Job {
            ticket,
            home: self.nodes[pick(self.nodes.len().min(2))].address,
            pid: 0,
            uid: pick(2) as u32,
            id: None,
            priority: [0, 50, 50, 60][pick(4)],
            arrival_ns: number,
            needs: Needs {
                processes: [1, 1, 2, 4][pick(4)],
                memory_mb: [0, 0, 600, 1800][pick(4)],
                expected_seconds: [None, Some(20)][pick(2)],
                allowed,
                single_node: is_batch || terms.is_threaded,
            },
            enclosing: Vec::new(),
            command: String::new(),
            state: State::Waiting,
        });
        let mobility = if is_batch {
            Mobility::Free
        } else {
            Mobility::Untested
        };
        self.scheduler.set_details(
            ticket,
            Details {
                terms,
                mobility,
                ..Details::default()
            },
        );
        self.terms.insert(ticket, terms);
    }

    /// Ends some jobs, and returns some others to their homes.
    fn disturb(&mut self) {
        self.running.retain_mut(|job| {
            let event = self.random.below(8);
            if event < 2 {
                self.scheduler.remove(job.ticket);
            } else if event == 2
                && !job.is_relayed()
                && let State::Running(it) = &mut job.state
            {
                it.cpus = follow(&it.cpus, &[(job.home, 4)].into(), job.needs.single_node);
                self.scheduler.put(job.clone());
            }
            event >= 2
        });
    }

    /// The CPUs, megabytes and GPUs that the running jobs use on a node.
    fn used(&self, node: Ipv4Addr) -> (u16, u32, u16) {
        let mut sum = (0, 0, 0);
        for job in &self.running {
            let terms = self.terms[&job.ticket];
            let cpus = cpus_on(&job.reservation().unwrap().cpus, node);
            let processes = match cpus {
                0 => continue,
                _ if terms.is_threaded => 1,
                _ if job.needs.single_node => job.needs.processes,
                _ => cpus,
            };
            sum = (
                sum.0 + cpus,
                sum.1 + u32::from(processes) * job.needs.memory_mb,
                sum.2 + terms.gpus,
            );
        }
        sum
    }

    fn check_start(&mut self, job: &Job) {
        self.running.push(job.clone());
        let (conf, terms) = (self.scheduler.conf(), self.terms[&job.ticket]);
        let check = |holds: bool, what: &str| assert!(holds, "seed {}: {what}: {job:?}", self.seed);
        let count = |test: &dyn Fn(&&Job) -> bool| self.running.iter().filter(test).count() as u32;
        let is_urgent = job.priority == 0 && count(&|it| it.priority == 0) <= conf.urgent;
        let is_out_of_order = count(&|it| it.uid == job.uid) <= conf.out_of_order;
        check(count(&|it| it.ticket == job.ticket) == 1, "starts once");
        check(
            is_urgent || conf.max_running.is_none_or(|most| count(&|_| true) <= most),
            "max-running",
        );
        let reserved = &job.reservation().unwrap().cpus;
        check(!job.needs.single_node || reserved.len() == 1, "one node");
        check(
            !terms.is_threaded || reserved[0].1 == job.needs.processes,
            "all threads",
        );
        for (address, _) in reserved {
            let (node, (cpus, mb, gpus)) =
                (self.nodes[address.to_bits() as usize], self.used(*address));
            check(is_urgent || is_out_of_order || cpus <= node.cpus, "CPUs");
            check(
                is_urgent || job.needs.memory_mb == 0 || mb <= node.total_mb,
                "memory",
            );
            check(gpus <= self.gpus[address], "GPUs");
            let is_allowed = match &job.needs.allowed {
                Allowed::Anywhere => true,
                Allowed::Home => *address == job.home,
                Allowed::Nodes(nodes) => nodes.contains(address),
                _ => node.batch_users == BatchUsers::All,
            };
            check(is_allowed, "allowed nodes");
        }
        let is_equal = |it: &&Job| {
            (it.uid, it.home, &it.needs, self.terms[&it.ticket])
                == (job.uid, job.home, &job.needs, terms)
        };
        let mut waiting = self
            .scheduler
            .jobs()
            .filter(is_equal)
            .filter(|it| it.state == State::Waiting);
        check(
            waiting.all(|it| (it.priority, it.arrival_ns) > (job.priority, job.arrival_ns)),
            "order",
        );
    }
}

#[test]
fn policies_hold_for_random_workloads() {
    for seed in 0..100 {
        let mut world = World::new(seed);
        for step in 0.. {
            world.scheduler.set_time(step * 5000);
            world.disturb();
            if step < JOBS {
                world.submit(step);
            }
            for job in world.scheduler.schedule() {
                world.check_start(&job);
            }
            if step >= JOBS && world.running.is_empty() {
                break;
            }
        }
        for entry in world.scheduler.entries() {
            assert!(
                matches!(entry.reason, Some(Reason::TooLarge | Reason::NoNode)),
                "seed {seed}: waits on an idle cluster: {entry:?}"
            );
        }
    }
}
