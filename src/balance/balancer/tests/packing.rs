//! The last tasks of a job, on a node that is to be released.

use super::pools::wide;
use super::*;

fn task(id: u64, demand: f64, peak_mb: f64) -> Tenant {
    let process = Process {
        demand,
        stayed: 60.0,
        ..process(id, 60.0)
    };
    Tenant { process, peak_mb }
}

/// How many of the tasks on C ask for B, which has 4 CPUs and 850 MB to spare.
fn packed(tasks: &[Tenant], target: Site) -> usize {
    let mut source = Balancer::new(Costs::default());
    source.pack(&wide(C, 4.0, 2.0), tasks, &[target], 0).len()
}

#[test]
fn all_busy_tasks_move_or_none() {
    let (one, asleep, target) = (task(1, 1.0, 10.0), task(9, 0.0, 900.0), wide(B, 4.0, 1.0));
    assert_eq!(packed(&[one, task(2, 2.0, 10.0), asleep], target), 2);
    assert_eq!(packed(&[one, task(2, 3.0, 10.0)], target), 0, "threads");
    assert_eq!(packed(&[one, task(2, 1.0, 600.0)], target), 0, "peak");
    let light = [1, 2, 3, 4].map(|id| task(id, 0.1, 10.0));
    assert_eq!(packed(&light, target), 0, "bursts");
    let slow = Site {
        speed: 0.8,
        ..target
    };
    assert_eq!(packed(&[one], slow), 0);
    for change in [(|it| it.movable = false) as fn(&mut Process), |it| {
        it.stayed = 5.0
    }] {
        let mut other = task(2, 1.0, 10.0);
        change(&mut other.process);
        assert_eq!(packed(&[one, other], target), 0);
    }
}

#[test]
fn a_target_keeps_room_for_its_own_tasks_and_for_new_ones() {
    let (site, source) = (wide(B, 4.0, 1.0), wide(C, 4.0, 1.0));
    let grants = |target: &mut Balancer, own: Tenant, new: Tenant, now| {
        let mut balancer = Balancer::new(Costs::default());
        let it = balancer.pack(&source, &[new], &[site], 0)[0];
        let answer = target.asked_to_pack(C, (&it.asking.ask, it.spare_mb), (&site, &[own]), now);
        target.arrived();
        answer.yes
    };
    let fresh = || Balancer::new(Costs::default());
    let (small, large) = (task(1, 1.0, 10.0), task(2, 1.0, 400.0));
    assert!(!grants(&mut fresh(), large, large, 0));
    // Its weight is limited, but its threads are not.
    assert!(!grants(&mut fresh(), task(1, 4.0, 10.0), small, 0));
    let target = &mut fresh();
    assert!(grants(target, small, large, 0));
    assert!(
        !grants(target, small, large, 60_000),
        "the peak of the first"
    );
    let (target, threaded) = (&mut fresh(), task(3, 3.0, 10.0));
    assert!(grants(target, small, threaded, 0));
    assert!(!grants(target, small, threaded, 1000));
}

#[test]
fn packed_tasks_are_not_spread_again() {
    let tasks = [1, 2, 3].map(|id| task(id, 1.0, 10.0).process);
    assert_eq!(moves(&wide(B, 3.0, 3.0), &tasks, &[wide(C, 3.0, 0.0)]), []);
}

#[test]
fn the_fullest_target_that_is_accepted_keeps_its_tasks() {
    let tasks = [task(1, 1.0, 10.0)];
    for (cpus, speed, least) in [(1.0, 1.0, 0.05), (4.0, 1.0, 0.05), (4.0, 0.95, 0.0)] {
        let target = |running| Site {
            speed,
            ..wide(B, cpus, running)
        };
        let mut overloads = (0..50).rev().map(|it| f64::from(it) / 100.0);
        let most = overloads.find(|it| packed(&tasks, target(cpus - 1.0 + it)) == 1);
        let most = most.unwrap();
        assert!(most >= least, "{most}");
        let emptied = [wide(C, 4.0, 0.0)];
        assert_eq!(
            moves(&target(cpus + most), &[tasks[0].process], &emptied),
            []
        );
    }
}

#[test]
fn a_target_counts_threads_for_its_cpus_and_processes_for_its_mark() {
    let mut source = Balancer::new(Costs::default());
    let tasks = [task(1, 3.0, 10.0)];
    let it = source.pack(&wide(C, 4.0, 3.0), &tasks, &[wide(B, 4.0, 0.0)], 0)[0];
    let grants = |running, most| {
        let site = Site {
            most,
            ..wide(B, 4.0, running)
        };
        let mut target = Balancer::new(Costs::default());
        (target.asked_to_pack(C, (&it.asking.ask, 0), (&site, &[]), 0)).yes
    };
    assert!(grants(1.05, 2.5));
    assert!(!grants(1.15, 2.5) && !grants(1.05, 2.0));
}
