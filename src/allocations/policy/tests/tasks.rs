//! Runs the policy together with the balancers of home and of all nodes, for tasks with threads.
//!
//! Reports are one step old, a node measures a new guest's threads after a few seconds, and a task is
//! stopped for its whole migration.

use std::net::Ipv4Addr;

use super::super::*;
use crate::balance::{Answer, Asking, Balancer, Costs, Process, Site, Subject, Tenant};
use crate::simulate::random::Random;
use crate::sys::ids::Pid;
use crate::wire::load::Load;
use crate::wire::refuge::Request;

const HOME: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);
const STEP_S: f64 = 2.0;
const JOBS: usize = 8;
const CPUS: f64 = 32.0;
const LIMIT_S: f64 = 7200.0;
const WAIT_S: f64 = 60.0;
/// With 8.5 threads on average, they fill all jobs.
const WORKERS: usize = 30;
const MEASURED_AFTER_S: f64 = 4.0;
const TASK_MB: f64 = 500.0;

struct Task {
    id: u64,
    threads: f64,
    /// In CPU seconds.
    work: f64,
    left: f64,
    /// When it has begun or will begin to run on its node.
    since: f64,
}

struct Server {
    node: Node,
    mosd: Balancer,
    tasks: Vec<Task>,
}

struct Cluster {
    now: f64,
    policy: Policy,
    mosd: Balancer,
    servers: Vec<Server>,
    joined: u64,
    /// When each pending job starts.
    pending: Vec<f64>,
    queue: Vec<Task>,
    frozen: Vec<Task>,
    allocated_s: f64,
    used_s: f64,
}

impl Task {
    fn process(&self, now: f64) -> Process {
        let stayed = now - self.since;
        Process {
            id: self.id,
            used: self.work - self.left,
            demand: if stayed < MEASURED_AFTER_S {
                1.0
            } else {
                self.threads
            },
            memory: TASK_MB,
            stayed,
            ..Process::unknown(HOME)
        }
    }
}

impl Server {
    fn processes(&self, now: f64) -> Vec<Process> {
        self.tasks.iter().map(|it| it.process(now)).collect()
    }

    fn tenants(&self, now: f64) -> Vec<Tenant> {
        let (all, peak_mb) = (self.processes(now).into_iter(), TASK_MB);
        all.map(|process| Tenant { process, peak_mb }).collect()
    }

    fn site(&self, now: f64) -> Site {
        Site {
            speed: 1.0,
            cpus: CPUS,
            running: self.tasks.iter().map(|it| it.process(now).demand).sum(),
            mem_total: 64e3,
            mem_free: 64e3 - TASK_MB * self.tasks.len() as f64,
            blocked: self.node.is_leaving,
            ..Site::new(address(self.node.id), &Load::default())
        }
    }
}

fn address(id: u64) -> Ipv4Addr {
    (u32::from(HOME) + id as u32).into()
}

impl Cluster {
    /// The lengths of the tasks, with all their threads, are 2 to 20 minutes.
    fn new(count: u64) -> Cluster {
        let mut random = Random::new(1);
        let task = |id| {
            let threads = 1.0 + random.below(16) as f64;
            let work = threads * (120.0 + 1080.0 * random.unit());
            let (left, since) = (work, 0.0);
            Task {
                id,
                threads,
                work,
                left,
                since,
            }
        };
        Cluster {
            now: 0.0,
            policy: Policy::new(Limits {
                jobs: JOBS,
                cpu_seconds: f64::INFINITY,
                idle_s: 300.0,
            }),
            mosd: Balancer::new(Costs::default()),
            servers: Vec::new(),
            joined: 0,
            pending: Vec::new(),
            queue: (1..=count).map(task).collect(),
            frozen: Vec::new(),
            allocated_s: 0.0,
            used_s: 0.0,
        }
    }

    fn time(&self) -> u64 {
        (self.now * 1000.0) as u64
    }

    fn running(&self) -> usize {
        self.frozen.len() + self.servers.iter().map(|it| it.tasks.len()).sum::<usize>()
    }

    fn server(&mut self, node: Ipv4Addr) -> &mut Server {
        let mut all = self.servers.iter_mut();
        all.find(|it| address(it.node.id) == node).unwrap()
    }

    fn send(&mut self, mut task: Task, to: Ipv4Addr) {
        let megabytes = if task.left < task.work { TASK_MB } else { 0.0 };
        task.since = self.now + Costs::default().of_moving(megabytes);
        let server = self.server(to);
        server.mosd.arrived();
        server.tasks.push(task);
    }

    fn compute(&mut self) {
        let now = self.now;
        for server in &mut self.servers {
            let running = Vec::from_iter(server.tasks.iter_mut().filter(|it| it.since <= now));
            let share = (CPUS / running.iter().map(|it| it.threads).sum::<f64>()).min(1.0);
            for task in running {
                let done = task.left.min(task.threads * share * STEP_S);
                (task.left, self.used_s) = (task.left - done, self.used_s + done);
            }
            for task in server.tasks.extract_if(.., |it| it.left == 0.0) {
                self.mosd.ledger.remove(task.id);
            }
            self.allocated_s += CPUS * STEP_S;
        }
        self.now += STEP_S;
    }

    fn allocate(&mut self) -> Packing {
        let now = self.now;
        self.servers.retain(|it| !it.node.is_leaving);
        for started_s in self.pending.extract_if(.., |it| *it <= now) {
            self.joined += 1;
            let node = Node {
                id: self.joined,
                cpus: CPUS,
                load: 0.0,
                deadline: Deadline {
                    started_s,
                    ends_s: started_s + LIMIT_S,
                    transfer_s: 0.0,
                },
                wait_s: Some(WAIT_S),
                is_leaving: false,
                suspended_s: None,
            };
            let (mosd, tasks) = (Balancer::new(Costs::default()), Vec::new());
            self.servers.push(Server { node, mosd, tasks });
        }
        let nodes = Vec::from_iter(self.servers.iter().map(|it| Node {
            load: it.site(now).running,
            ..it.node
        }));
        let decision = self.policy.decide(&View {
            now,
            demand_at_home: match self.joined {
                0 => f64::INFINITY,
                _ => self.frozen.len() as f64,
            },
            pending: self.pending.len(),
            nodes: &nodes,
        });
        (self.pending).extend((0..decision.submissions).map(|_| now + WAIT_S));
        for (id, _) in decision.drains {
            self.server(address(id)).node.is_leaving = true;
        }
        decision.packing
    }

    /// Home thaws the frozen tasks, and starts new ones.
    fn start(&mut self, reports: &[Site]) {
        let (time, open) = (self.time(), reports.iter().filter(|it| !it.blocked));
        let open = Vec::from_iter(open.copied());
        let login = Site {
            speed: 1.0,
            most: 0.0,
            ..Site::new(HOME, &Load::default())
        };
        self.mosd.consider(&login, &[], &open, time);
        for task in std::mem::take(&mut self.frozen) {
            let request = Request::new(Pid::from_arg(task.id), TASK_MB as u64);
            match self.mosd.refuge(HOME, &request, &open, time) {
                Some(node) => {
                    self.mosd.ledger.on_arrival(task.id);
                    self.send(task, node);
                }
                None => self.frozen.push(task),
            }
        }
        while !open.is_empty()
            && self.running() < WORKERS
            && let Some(task) = self.queue.pop()
        {
            let worker = Process {
                id: task.id,
                ..Process::unknown(HOME)
            };
            let node = (self.mosd).node_for_worker(&login, &worker, &open, false, time);
            self.mosd.add_worker(&worker, node, time);
            self.send(task, node);
        }
    }

    fn on_answer(&mut self, at: usize, asking: &Asking, answer: &Answer) {
        let (time, source) = (self.time(), &mut self.servers[at]);
        let granted = source.mosd.answered(asking.to, answer, time).unwrap();
        let is_meant = |it: &Task| answer.yes && granted.what == Subject::Move(it.id);
        if let Some(at) = source.tasks.iter().position(is_meant) {
            let task = source.tasks.swap_remove(at);
            self.send(task, asking.to);
        }
    }

    /// One round of a node's mosd.
    fn balance(&mut self, at: usize, reports: &[Site], packing: &Packing) {
        let (now, time, server) = (self.now, self.time(), &mut self.servers[at]);
        let (id, here, processes) = (server.node.id, server.site(now), server.processes(now));
        let mut view = Vec::from_iter(reports.iter().copied().filter(|it| it.node != here.node));
        if server.node.is_leaving {
            for task in std::mem::take(&mut server.tasks) {
                let mosd = &mut self.servers[at].mosd;
                match mosd.evacuate(here.node, &task.process(now), &view, time) {
                    Some(node) => self.send(task, node),
                    None => self.frozen.push(task),
                }
            }
            return;
        }
        for asking in server.mosd.consider(&here, &processes, &view, time) {
            let target = self.server(asking.to);
            let site = target.site(now);
            let answer = target.mosd.asked(here.node, &asking.ask, &site, time);
            self.on_answer(at, &asking, &answer);
        }
        view.retain(|it| packing.targets.iter().any(|id| address(*id) == it.node));
        if packing.sources.contains(&id) {
            let tenants = self.servers[at].tenants(now);
            for packed in self.servers[at].mosd.pack(&here, &tenants, &view, time) {
                let (asking, target) = (packed.asking, self.server(packed.asking.to));
                let (site, tenants) = (target.site(now), target.tenants(now));
                let request = (&asking.ask, packed.spare_mb);
                let answer =
                    (target.mosd).asked_to_pack(here.node, request, (&site, &tenants), time);
                self.on_answer(at, &asking, &answer);
            }
        }
    }
}

/// The part of the allocated CPU time that is used, and the time relative to that of fully used jobs.
fn run(tasks: u64, packs: bool) -> (f64, f64) {
    let mut cluster = Cluster::new(tasks);
    while cluster.running() + cluster.queue.len() > 0 {
        let packing = packs.then_some(cluster.allocate());
        let packing = packing.unwrap_or_default();
        let reports = Vec::from_iter(cluster.servers.iter().map(|it| it.site(cluster.now)));
        cluster.compute();
        cluster.start(&reports);
        for at in 0..cluster.servers.len() {
            cluster.balance(at, &reports, &packing);
        }
    }
    let least_s = cluster.used_s / (JOBS as f64 * CPUS);
    let result = (cluster.used_s / cluster.allocated_s, cluster.now / least_s);
    println!(
        "{tasks} tasks, packing {packs}: {result:.3?} in {} s",
        cluster.now
    );
    result
}

#[test]
fn tasks_with_threads_use_the_allocated_time() {
    let (used, time) = run(600, true);
    assert!(used >= 0.9 && time <= 1.25);
}

#[test]
fn packing_saves_allocated_time_and_costs_only_pauses() {
    let (with, without) = (run(60, true), run(60, false));
    assert!(with.0 > 1.05 * without.0 && with.1 <= 1.03 * without.1);
}
