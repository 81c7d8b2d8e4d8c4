use std::net::Ipv4Addr;

use super::*;
use crate::config::{Paths, QueueConf};
use crate::wire::queue::ext::{Details, Mobility};
use crate::wire::queue::{
    Action, Allowed, Caller, Job, Needs, Query, Reason, Reply, Selection, State, Ticket, ToHome,
    ToManager,
};

fn address(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, node)
}

fn node(number: u8, cpus: u16, busy: u16) -> Node {
    Node {
        address: address(number),
        access: Access::OwnCluster,
        batch_users: BatchUsers::All,
        speed: 1,
        cpus,
        busy_cpus: Some(busy),
        total_mb: 1000,
        free_mb: 1000,
    }
}

/// A job of user 1 on node 1, whose number is its ticket, pid and arrival time.
fn job(number: u64, change: impl FnOnce(&mut Job)) -> Job {
    let mut job = Job {
        ticket: Ticket(number),
        home: address(1),
        pid: number as i32,
        uid: 1,
        id: None,
        priority: 50,
        arrival_ns: number,
        needs: Needs::default(),
        enclosing: Vec::new(),
        command: String::new(),
        state: State::Waiting,
    };
    change(&mut job);
    job
}

fn conf(text: &str) -> QueueConf {
    let (conf, errors) = QueueConf::parse(text, "f".as_ref(), &Paths::under("/"));
    assert!(errors.is_empty());
    conf
}

/// A scheduler with the jobs 1 to `count`.
fn queue(settings: &str, nodes: &[Node], count: u64) -> Scheduler {
    let mut queue = Scheduler::default();
    queue.set_conf(conf(settings));
    queue.set_nodes(nodes.to_vec());
    (1..=count).for_each(|number| queue.put(job(number, |_| ())));
    queue
}

/// The jobs that start when these have ended.
fn after(queue: &mut Scheduler, ended: &[u64]) -> Vec<u64> {
    ended
        .iter()
        .for_each(|number| queue.remove(Ticket(*number)));
    queue.schedule().iter().map(|job| job.ticket.0).collect()
}

fn reasons(queue: &mut Scheduler) -> Vec<Reason> {
    queue.entries().iter().filter_map(|it| it.reason).collect()
}

#[test]
fn order_is_by_priority_then_arrival() {
    let mut queue = queue("", &[node(1, 3, 0)], 4);
    queue.put(job(1, |it| it.priority = 60));
    queue.put(job(2, |it| it.uid = 2));
    queue.put(job(5, |it| it.priority = 40));
    assert_eq!(after(&mut queue, &[]), [5, 2, 3]);
    assert_eq!(after(&mut queue, &[2, 3]), [4, 1]);
}

#[test]
fn a_wide_job_is_not_passed_even_if_it_exceeds_the_cluster() {
    let mut queue = queue("", &[node(1, 1, 0), node(2, 1, 0)], 4);
    queue.put(job(3, |it| it.needs.processes = 9));
    assert_eq!(after(&mut queue, &[]), [1, 2]);
    assert_eq!(after(&mut queue, &[1]), [0u64; 0]);
    assert_eq!(reasons(&mut queue), [Reason::Cpus, Reason::EarlierJob]);
    assert_eq!(after(&mut queue, &[2]), [3]);
    assert_eq!(after(&mut queue, &[3]), [4]);
}

#[test]
fn jobs_that_cannot_run_do_not_block_others() {
    let mut queue = queue("", &[node(1, 4, 0)], 5);
    queue.put(job(1, |it| it.needs.memory_mb = 1001));
    queue.put(job(2, |it| {
        it.needs.allowed = Allowed::Nodes(vec![address(9)])
    }));
    (3..=4).for_each(|number| queue.put(job(number, |it| it.needs.memory_mb = 600)));
    assert_eq!(after(&mut queue, &[]), [3, 5]);
    assert_eq!(
        reasons(&mut queue),
        [Reason::TooLarge, Reason::NoNode, Reason::Memory]
    );
}

#[test]
fn a_single_node_job_is_not_split() {
    let mut queue = queue("", &[node(1, 2, 1), node(2, 2, 1)], 0);
    queue.put(job(1, |it| {
        (it.needs.processes, it.needs.single_node) = (2, true)
    }));
    queue.put(job(2, |it| it.needs.processes = 2));
    assert_eq!(after(&mut queue, &[]), [2]);
}

#[test]
fn partners_are_used_last_and_not_after_a_refusal() {
    let partner = Node {
        access: Access::Partner,
        speed: 2,
        ..node(2, 1, 0)
    };
    let mut queue = queue("", &[node(1, 1, 0), partner], 3);
    queue.put(job(2, |it| it.needs.allowed = Allowed::BatchNodes));
    assert_eq!(after(&mut queue, &[]), [1, 3]);
    queue.decline(Ticket(3));
    assert_eq!(after(&mut queue, &[]), [0u64; 0]);
    queue.set_time(30_000);
    assert_eq!(after(&mut queue, &[]), [3]);
}

#[test]
fn other_load_counts_but_that_of_an_ended_job_does_not() {
    let mut queue = queue("", &[node(1, 2, 1)], 3);
    queue.set_time(60_000);
    assert_eq!(after(&mut queue, &[]), [1]);
    // The report does not show the new job yet.
    assert_eq!(after(&mut queue, &[]), [0u64; 0]);
    queue.set_nodes(vec![node(1, 2, 2)]);
    assert_eq!(after(&mut queue, &[1]), [2]);
    queue.set_nodes(vec![node(1, 2, 1)]);
    queue.set_time(80_000);
    assert_eq!(after(&mut queue, &[]), [3]);
}

#[test]
fn an_idle_reservation_is_not_given_away() {
    let mut queue = queue("", &[node(1, 1, 0), node(2, 1, 1)], 3);
    assert_eq!(after(&mut queue, &[]), [1]);
    queue.set_time(60_000);
    assert_eq!(after(&mut queue, &[]), [0u64; 0]);
}

#[test]
fn jobs_that_may_return_home_must_fit_there() {
    for (verdict, expected) in [(Mobility::Bound, vec![]), (Mobility::Free, vec![2, 3])] {
        let mut queue = queue("", &[1, 2, 3].map(|it| node(it, 1, 0)), 0);
        let details = |mobility| Details {
            mobility,
            ..Details::default()
        };
        for number in 1..=3 {
            queue.put(job(number, |it| it.needs.memory_mb = 600));
            queue.set_details(Ticket(number), details(Mobility::Untested));
        }
        assert_eq!(after(&mut queue, &[]), [1]);
        queue.set_details(Ticket(1), details(verdict));
        assert_eq!(after(&mut queue, &[]), expected);
    }
}

#[test]
fn a_nested_job_waits_for_memory_unless_that_is_a_deadlock() {
    let mut queue = queue("", &[node(1, 4, 0)], 0);
    (1..=2).for_each(|number| queue.put(job(number, |it| it.needs.memory_mb = 400)));
    assert_eq!(after(&mut queue, &[]), [1, 2]);
    let nested = |parent| {
        job(parent + 2, |it| {
            (it.needs.memory_mb, it.enclosing) = (700, vec![Ticket(parent)])
        })
    };
    queue.put(nested(1));
    assert_eq!(after(&mut queue, &[]), [0u64; 0]);
    queue.put(nested(2));
    assert_eq!(after(&mut queue, &[]), [3]);
}

#[test]
fn fair_share_divides_cpus_and_time_by_weight() {
    for (cpus, rounds) in [(40, 1), (1, 40)] {
        let mut queue = queue("fair-share yes\nweight 2 3", &[node(1, cpus, 0)], 100);
        (101..200).for_each(|number| queue.put(job(number, |it| it.uid = 2)));
        let mut started = Vec::new();
        for round in 0..rounds {
            queue.set_time(round * 1000);
            started.extend(after(&mut queue, &started));
        }
        assert_eq!(started.iter().filter(|number| **number > 100).count(), 30);
    }
}

#[test]
fn weights_apply_however_few_jobs_fit() {
    for (cpus, width, limit) in [(2, 1, 9), (3, 1, 9), (5, 1, 9), (4, 2, 9), (40, 1, 2)] {
        let settings = format!("fair-share yes\nweight 2 3\nmax-running {limit}");
        let mut queue = queue(&settings, &[node(1, cpus, 0)], 0);
        for number in 0..400 {
            queue.put(job(number, |it| {
                (it.uid, it.needs.processes) = (1 + number as u32 % 2, width)
            }));
        }
        let mut started = after(&mut queue, &[]);
        for round in 0..100 {
            queue.set_time(round as u64 * 1000);
            started.extend(after(&mut queue, &started[round..=round]));
        }
        let heavy = started[..100].iter().filter(|it| *it % 2 == 1).count();
        assert!(heavy.abs_diff(75) <= 2, "{heavy}% with {cpus} CPUs");
    }
}

#[test]
fn past_use_does_not_cost_a_user_the_present_share() {
    let mut queue = queue("fair-share yes", &[node(1, 4, 0)], 8);
    let first = after(&mut queue, &[]);
    queue.set_time(3_600_000);
    (11..=14).for_each(|number| queue.put(job(number, |it| it.uid = 2)));
    assert_eq!(after(&mut queue, &first), [11, 5, 12, 6]);
}

#[test]
fn a_hold_covers_nested_jobs_and_pipelines() {
    let mut queue = queue("", &[node(1, 1, 0)], 2);
    assert_eq!(after(&mut queue, &[]), [1]);
    queue.set_conf(conf("max-running 0"));
    let piped_to = vec![Ticket(1)];
    queue.set_details(
        Ticket(2),
        Details {
            piped_to,
            ..Details::default()
        },
    );
    queue.put(job(3, |it| it.enclosing = vec![Ticket(1)]));
    queue.set_time(60_000);
    assert_eq!(after(&mut queue, &[]), [0u64; 0]);
    assert_eq!(reasons(&mut queue), [Reason::JobLimit; 2]);
    queue.set_conf(conf("max-running 1"));
    assert_eq!(after(&mut queue, &[]), [3]);
    assert_eq!(after(&mut queue, &[3]), [2]);
}

#[test]
fn only_the_allowed_number_of_urgent_jobs_exceeds_the_limit() {
    let mut queue = queue("max-running 1\nurgent 1", &[node(1, 8, 0)], 2);
    assert_eq!(after(&mut queue, &[]), [1]);
    (3..=4).for_each(|number| queue.put(job(number, |it| it.priority = 0)));
    assert_eq!(after(&mut queue, &[]), [3]);
    assert_eq!(reasons(&mut queue), [Reason::JobLimit; 2]);
}

#[test]
fn out_of_order_jobs_need_memory_but_no_cpu() {
    let mut queue = queue("out-of-order 1", &[node(1, 1, 0)], 2);
    queue.put(job(1, |it| it.needs.memory_mb = 600));
    queue.put(job(3, |it| (it.uid, it.needs.memory_mb) = (2, 600)));
    (4..=5).for_each(|number| queue.put(job(number, |it| it.uid = 2)));
    assert_eq!(after(&mut queue, &[]), [1, 4]);
}

#[test]
fn nested_jobs_take_turns_in_the_reservation_of_their_parent() {
    let mut queue = queue("max-running 1", &[node(1, 1, 0)], 2);
    assert_eq!(after(&mut queue, &[]), [1]);
    queue.put(job(3, |it| (it.uid, it.enclosing) = (2, vec![Ticket(1)])));
    (4..=5).for_each(|number| queue.put(job(number, |it| it.enclosing = vec![Ticket(1)])));
    assert_eq!(after(&mut queue, &[]), [4]);
    assert_eq!(after(&mut queue, &[4]), [5]);
    assert_eq!(after(&mut queue, &[5]), [0u64; 0]);
}

#[test]
fn nested_jobs_that_block_each_other_all_start() {
    for (busy, expected) in [(0, vec![3]), (1, vec![])] {
        let mut queue = queue("", &[node(1, 1, 0)], 1);
        assert_eq!(after(&mut queue, &[]), [1]);
        (2..=4).for_each(|number| queue.put(job(number, |it| it.enclosing = vec![Ticket(1)])));
        assert_eq!(after(&mut queue, &[]), [2]);
        queue.set_nodes(vec![node(1, 1, busy)]);
        queue.set_time(11_000);
        assert_eq!(after(&mut queue, &[]), expected);
        assert_eq!(after(&mut queue, &[]), [0u64; 0]);
    }
}

#[test]
fn a_job_that_waits_for_one_node_does_not_expose_a_wide_job() {
    let mut queue = queue("", &[node(1, 1, 0), node(2, 2, 0)], 2);
    assert_eq!(after(&mut queue, &[]), [1, 2]);
    queue.put(job(3, |it| it.needs.allowed = Allowed::Home));
    queue.put(job(4, |it| {
        (it.needs.processes, it.needs.single_node) = (2, true)
    }));
    queue.put(job(5, |_| ()));
    assert_eq!(after(&mut queue, &[]), [0u64; 0]);
    assert_eq!(after(&mut queue, &[2]), [4]);
}

fn started(manager: &mut Manager) -> Vec<u64> {
    let ticket = |(_, message)| match message {
        ToHome::Update(job) => job.reservation().map(|_| job.ticket.0),
        _ => None,
    };
    manager.poll().into_iter().filter_map(ticket).collect()
}

#[test]
fn the_manager_waits_for_homes_and_keeps_their_reservations() {
    let (mut manager, nodes) = (Manager::new(address(1)), [node(1, 1, 0)]);
    manager.observe(0, &nodes, &[address(2)]);
    manager.receive(address(1), ToManager::Jobs(vec![job(2, |_| ())]));
    assert_eq!(started(&mut manager), [0u64; 0]);
    manager.receive(address(2), ToManager::Jobs(vec![job(1, |_| ())]));
    assert_eq!(started(&mut manager), [1]);
    manager.disconnected(address(2));
    manager.observe(40_000, &nodes, &[]);
    assert_eq!(started(&mut manager), [0u64; 0]);
    manager.observe(50_000, &nodes, &[]);
    assert_eq!(started(&mut manager), [2]);
}

#[test]
fn a_remote_job_keeps_its_reservation_until_its_home_is_given_up_or_has_rebooted() {
    let nodes = [node(1, 1, 0), node(2, 0, 0)];
    for (now, live) in [(700_000, &nodes[..1]), (510_000, &nodes[..])] {
        let mut manager = Manager::new(address(1));
        manager.set_outage_timeout(600_000);
        manager.observe(0, &nodes[..1], &[]);
        manager.receive(address(2), ToManager::Jobs(vec![job(1, |_| ())]));
        manager.receive(address(1), ToManager::Jobs(vec![job(2, |_| ())]));
        assert_eq!(started(&mut manager), [1]);
        manager.disconnected(address(2));
        manager.observe(500_000, &nodes[..1], &[]);
        assert_eq!(started(&mut manager), [0u64; 0]);
        manager.observe(now, live, &[]);
        assert_eq!(started(&mut manager), [2]);
    }
}

#[test]
fn users_cannot_affect_the_jobs_of_others() {
    let (mut manager, home) = (Manager::new(address(1)), address(1));
    manager.configure(conf("max-running 0\nuser-run no"), Vec::new());
    manager.observe(0, &[node(1, 3, 0)], &[]);
    let jobs = vec![job(1, |_| ()), job(2, |it| it.uid = 2), job(3, |_| ())];
    manager.receive(home, ToManager::Jobs(jobs));
    let mut succeeds = |action, pid| {
        let query = Query::Control(action, Selection::Process { home, pid });
        manager.receive(
            home,
            ToManager::Query(
                0,
                Caller {
                    uid: 1,
                    is_admin: false,
                },
                query,
            ),
        );
        manager
            .poll()
            .contains(&(home, ToHome::Reply(0, Reply::Done)))
    };
    assert!(!succeeds(Action::Abort, 2));
    assert!(!succeeds(Action::Run, 1));
    assert!(!succeeds(Action::SetPriority(49), 1));
    assert!(succeeds(Action::Advance, 3));
    assert!(!succeeds(Action::Advance, 3));
    manager.configure(conf(""), Vec::new());
    assert_eq!(started(&mut manager), [3, 2, 1]);
}
