//! Processes whose memory grows.

use super::pools::wide;
use super::*;
use crate::balance::Link;

/// Runs `count` processes of `size(second)` on the node C of 1,000 MB, until the balancer asks
/// for a migration. Returns the memory in use then, and the requests.
fn grow(
    balancer: &mut Balancer,
    count: u64,
    size: impl Fn(u64) -> f64,
    view: &[Site],
) -> Option<(f64, Vec<Asking>)> {
    let fitting = (0..400).take_while(|it| count as f64 * size(*it) < 950.0);
    fitting.into_iter().find_map(|second| {
        let used = count as f64 * size(second);
        let processes = Vec::from_iter((0..count).map(|id| Process {
            memory: size(second),
            stayed: 60.0 + second as f64,
            ..process(id, 60.0)
        }));
        let here = Site {
            mem_free: 1000.0 - used,
            ..wide(C, 4.0, count as f64)
        };
        let asked = balancer.consider(&here, &processes, view, 1000 * second);
        (!asked.is_empty()).then_some((used, asked))
    })
}

fn leak(second: u64) -> f64 {
    100.0 + 2.0 * second as f64
}

fn fresh() -> Balancer {
    Balancer::new(Costs::default())
}

#[test]
fn one_of_two_growing_processes_leaves_in_time() {
    let in_steps = |second| leak(second / 10 * 10);
    for size in [&leak as &dyn Fn(u64) -> f64, &in_steps] {
        // It is slower there.
        let (used, asked) = grow(&mut fresh(), 2, size, &[place(B, 1.0)]).unwrap();
        assert!((700.0..850.0).contains(&used), "{used}");
        assert_eq!(asked.len(), 1);
        assert!(f64::from(asked[0].ask.memory) > used / 2.0 + 50.0);
    }
}

#[test]
fn nothing_leaves_without_steady_growth_or_more_room() {
    let view = [wide(B, 4.0, 0.0)];
    let once = |second| if second < 20 { 50.0 } else { 450.0 };
    let for_each_task = |second| [50.0, 450.0, 150.0, 250.0, 350.0][second as usize % 5];
    assert_eq!(grow(&mut fresh(), 2, once, &view), None);
    assert_eq!(grow(&mut fresh(), 2, for_each_task, &view), None);
    let alone = |second| 2.0 * leak(second);
    assert_eq!(grow(&mut fresh(), 1, alone, &view), None);
    let mut server = fresh();
    server.login = Some(LoginNode { node: B, cpus: 4.0 });
    assert_eq!(grow(&mut server, 2, leak, &view), None);
}

#[test]
fn a_node_keeps_the_room_that_its_processes_will_need() {
    let (mut source, mut target) = (fresh(), fresh());
    let view = [place(B, 0.0)];
    let first = grow(&mut source, 2, leak, &view).unwrap().1[0];
    let here = Site {
        mem_free: 60.0 + f64::from(first.ask.memory),
        ..place(B, 0.0)
    };
    assert!(fresh().asked(C, &first.ask, &here, 0).yes);
    assert_eq!(grow(&mut target, 2, leak, &[]), None);
    let answer = target.asked(C, &first.ask, &here, 0);
    assert_eq!((first.to, answer.yes), (B, false));
    source.answered(B, &answer, 0);
    assert!(source.ledger.refusal(0, B).is_some());
}

#[test]
fn a_slow_link_holds_a_growing_guest_back_only_if_it_leads_home() {
    let leaves = |node| {
        let mut server = fresh();
        let link = Link {
            round_trip_s: 0.02,
            mb_per_s: 3.0,
        };
        server.links.set(node, Some(link));
        grow(&mut server, 2, leak, &[place(node, 0.0)]).is_some_and(|it| it.0 < 850.0)
    };
    assert_eq!([leaves(B), leaves(A)], [true, false]);
}

#[test]
fn a_full_node_needs_room_only_for_the_present_size() {
    let leaves_for = |view: &[Site], known_from| {
        let mut server = fresh();
        let mut requests = (0..10).map(|second| {
            let growing = Process {
                memory: leak(second),
                stayed: 60.0,
                ..process(1, 60.0)
            };
            let here = Site {
                mem_free: if second < 9 { 100.0 } else { 10.0 },
                ..place(C, 1.0)
            };
            let view = if second >= known_from { view } else { &[] };
            server.consider(&here, &[growing], view, 1000 * second)
        });
        let found = requests.find_map(|it| it.first().copied());
        found.map(|it| (it.to, it.ask.memory))
    };
    let tight = Site {
        mem_free: 180.0,
        ..place(B, 0.0)
    };
    assert_eq!(leaves_for(&[tight], 8), Some((B, 118)));
    // A slower node is preferred if the growth fits there.
    assert_eq!(leaves_for(&[tight, place(A, 1.0)], 9), Some((A, 118)));
}

#[test]
fn a_process_that_has_left_for_room_is_not_taken_back_at_once() {
    let takes_back = |has_left: bool, later: Time| {
        let (mut origin, slower) = (fresh(), place(B, 1.0));
        let (used, asked) = grow(&mut origin, 2, leak, &[slower]).unwrap();
        let now = 400_000;
        let answer = fresh().asked(C, &asked[0].ask, &slower, now);
        let Subject::Move(id) = origin.answered(B, &answer, now).unwrap().what else {
            panic!("nothing starts")
        };
        let other = Process {
            memory: used / 2.0,
            ..process(1 - id, 60.0)
        };
        if !has_left {
            origin.stayed(id, Retry::Soon, now);
        }
        // The other process has stopped growing.
        let here = Site {
            mem_free: 60.0 + used / 2.0,
            ..wide(C, 4.0, 1.0)
        };
        origin.growth = growing::Growth::default();
        origin.consider(&here, &[other], &[], now + later);
        let ask = Ask {
            memory: (used / 2.0) as u32,
            ..asked[0].ask
        };
        origin.asked(B, &ask, &here, now + later).yes
    };
    assert!(!takes_back(true, 5000) && !takes_back(true, 59_000));
    assert!(takes_back(true, 60_000) && takes_back(false, 5000));
}
