//! Decisions over a link of 30 ms and 50 Mbit/s.

use super::*;
use crate::balance::{Interest, Link};

const LINK: Link = Link {
    round_trip_s: 0.03,
    mb_per_s: 6.25,
};

fn far_from(node: Ipv4Addr) -> Balancer {
    let mut balancer = Balancer::new(Costs::default());
    balancer.links.set(node, Some(LINK));
    balancer
}

fn pause_s(megabytes: f64) -> f64 {
    let costs = far_from(B).links.costs(B, Costs::default());
    costs.of_moving(megabytes)
}

/// The second in which one of two equal processes leaves the only CPU of A for B.
fn departure(balancer: &mut Balancer, model: Process) -> Option<u64> {
    (1..1000).find(|&second| {
        let (stayed, now) = (second as f64, second * 1000);
        let aged = Process {
            stayed,
            used: stayed / 2.0,
            ..model
        };
        let asked = balancer.consider(&place(A, 2.0), &[aged], &[place(B, 0.0)], now);
        asked.iter().any(|it| {
            let answer = Balancer::new(Costs::default()).asked(A, &it.ask, &place(B, 0.0), now);
            balancer.answered(B, &answer, now).unwrap().yes
        })
    })
}

#[test]
fn a_process_leaves_only_if_it_gains_and_the_pause_is_a_tenth_of_its_age() {
    for memory in [1.0, 14.0, 500.0] {
        for (calls, call_mb, leaves) in [
            (0.0, 0.0, true),
            (0.6, 0.1, true),
            // It stays as fast, and the other process becomes twice as fast.
            (12.0, 0.0, true),
            (35.0, 0.0, false),
            (1.0, 20.0, false),
        ] {
            let model = Process {
                memory,
                calls,
                call_mb,
                ..process(1, 0.0)
            };
            let second = departure(&mut far_from(B), model);
            assert_eq!(second.is_some(), leaves, "{model:?}");
            if let Some(second) = second {
                let arrival = second as f64 + pause_s(memory);
                assert!(pause_s(0.0) <= 0.1 * arrival, "{model:?}");
                // A smaller gain takes longer to outweigh the pause.
                let latest = if calls < 1.0 { 12 } else { 17 };
                assert!(second <= latest || memory > 14.0, "{model:?}");
            }
        }
    }
}

#[test]
fn a_link_is_urgent_only_for_a_process_that_could_gain_by_it() {
    let (balancer, busy) = (far_from(B), process(1, 10.0));
    let asleep = Process {
        demand: 0.0,
        ..busy
    };
    let third = Ipv4Addr::new(10, 9, 9, 9);
    for (process, running, least_mb, expected) in [
        (busy, 2.0, 5.0, Some(Interest::Pending)),
        (busy, 2.0, 50.0, None),
        (busy, 1.0, 5.0, Some(Interest::OfHome)),
        (asleep, 2.0, 5.0, Some(Interest::OfHome)),
        (
            Process { home: B, ..busy },
            1.0,
            5.0,
            Some(Interest::OfGuest),
        ),
        (
            Process {
                home: third,
                ..busy
            },
            1.0,
            5.0,
            Some(Interest::Remote),
        ),
        (
            Process {
                home: third,
                ..busy
            },
            2.0,
            5.0,
            Some(Interest::Pending),
        ),
    ] {
        let stake = balancer.stake(&place(A, running), &[process], &place(B, 0.0), least_mb);
        assert_eq!(stake.map(|it| it.interest), expected, "{process:?}");
    }
}

#[test]
fn a_process_that_has_returned_or_may_return_waits_longer() {
    let mut balancer = far_from(B);
    let seconds = [(); 3].map(|()| departure(&mut balancer, process(1, 0.0)).unwrap());
    assert_eq!(
        (seconds[1] - seconds[0], seconds[2] - seconds[1]),
        (60, 120)
    );
    balancer.links.uncertain.insert(2);
    assert!(departure(&mut balancer, process(2, 0.0)).unwrap() > 4 * seconds[0]);
}

#[test]
fn a_departure_is_delayed_gradually_as_the_round_trip_grows() {
    let model = Process {
        memory: 1.0,
        calls: 5.0,
        ..process(1, 0.0)
    };
    let seconds = [None, Some(0.001), Some(0.008), Some(0.03)].map(|round_trip_s| {
        let mut balancer = Balancer::new(Costs::default());
        let link = round_trip_s.map(|round_trip_s| Link {
            round_trip_s,
            mb_per_s: 100.0,
        });
        balancer.links.set(B, link);
        departure(&mut balancer, model)
    });
    assert_eq!(seconds, [1, 1, 3, 11].map(Some));
}

#[test]
fn large_processes_do_not_fill_the_uplink_together() {
    let processes = Vec::from_iter((0..8).map(|id| Process {
        memory: 100.0,
        stayed: 24.0,
        ..process(id, 3.0)
    }));
    let server = Site {
        cpus: 8.0,
        ..place(B, 0.0)
    };
    let asked = far_from(B).consider(&place(A, 8.0), &processes, &[server], 0);
    assert_eq!(asked.len(), 1);
}

#[test]
fn the_nearer_of_two_idle_nodes_wins() {
    let old = [Process {
        stayed: 100.0,
        ..process(1, 50.0)
    }];
    for (far, near) in [(B, C), (C, B)] {
        let view = [place(B, 0.0), place(C, 0.0)];
        assert_eq!(
            far_from(far).consider(&place(A, 2.0), &old, &view, 0)[0].to,
            near
        );
    }
}

#[test]
fn a_guest_that_waits_for_the_link_returns_if_it_is_faster_at_home() {
    for (calls, at_home, expected) in [
        (4.0, 1.0, vec![]),
        (30.0, 1.0, vec![]),
        (100.0, 1.0, vec![A]),
        (100.0, 0.0, vec![A]),
        (300.0, 1.0, vec![A]),
    ] {
        let guest = [Process {
            calls,
            ..process(1, 5.0)
        }];
        let view = [place(A, at_home), place(C, 0.0)];
        let asked = far_from(A).consider(&place(B, 1.0), &guest, &view, 0);
        assert_eq!(Vec::from_iter(asked.iter().map(|it| it.to)), expected);
        assert!(
            asked
                .iter()
                .all(|it| far_from(B).asked(B, &it.ask, &view[0], 0).yes)
        );
    }
}

#[test]
fn only_long_programs_of_a_long_job_start_remotely() {
    let starts_remotely = |work, mem_free, now| {
        let (mut balancer, home) = (
            far_from(B),
            Site {
                mem_free,
                ..place(A, 3.0)
            },
        );
        let program = Process {
            work,
            memory: 0.0,
            needs: 100.0,
            ..process(0, 0.0)
        };
        balancer.consider(&home, &[], &[], now);
        matches!(
            balancer.place(1, &home, &program, (&[place(B, 0.0)], 0), now),
            Choice::Ask(_)
        )
    };
    assert!(starts_remotely(Some(5.0), 900.0, 30_000));
    assert!(!starts_remotely(Some(5.0), 900.0, 1000));
    assert!(!starts_remotely(Some(2.0), 900.0, 30_000));
    assert!(!starts_remotely(None, 900.0, 30_000));
    assert!(starts_remotely(None, 60.0, 0));
}

#[test]
fn a_faster_link_lets_a_large_process_leave_sooner() {
    let model = Process {
        memory: 800.0,
        ..process(1, 0.0)
    };
    let seconds = [20.0, 100.0, 1000.0].map(|mb_per_s| {
        let mut balancer = Balancer::new(Costs::default());
        let link = Link {
            round_trip_s: 0.0001,
            mb_per_s,
        };
        balancer.links.set(B, Some(link));
        departure(&mut balancer, model).unwrap()
    });
    assert!(seconds.is_sorted_by(|a, b| *a > 2 * b), "{seconds:?}");
}

#[test]
fn a_process_whose_io_would_cost_home_more_than_running_it_stays() {
    for (call_mb, leaves) in [(100.0, true), (400.0, false)] {
        let mut balancer = Balancer::new(Costs::default());
        let link = Link {
            round_trip_s: 0.0,
            mb_per_s: 1e4,
        };
        balancer.links.set(B, Some(link));
        let reader = [Process {
            call_mb,
            ..process(1, 50.0)
        }];
        let asked = balancer.consider(&place(A, 20.0), &reader, &[place(B, 0.0)], 0);
        assert_eq!(!asked.is_empty(), leaves);
    }
}

#[test]
fn an_evacuated_guest_goes_where_it_finishes_first() {
    let guest = Process {
        memory: 100.0,
        ..process(1, 5.0)
    };
    let (here, far) = (Ipv4Addr::new(10, 0, 0, 4), Ipv4Addr::new(10, 0, 0, 5));
    let small = Site {
        mem_free: 100.0,
        ..place(B, 0.0)
    };
    for (running, expected) in [(1.0, 2), (3.0, 3)] {
        let view = [place(A, 0.0), small, place(C, running), place(far, 0.0)];
        let node = far_from(far).evacuate(here, &guest, &view, 0);
        assert_eq!(node, Some(view[expected].node));
    }
}
