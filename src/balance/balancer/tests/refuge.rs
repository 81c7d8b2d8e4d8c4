//! Processes that must have another node, and the ledger that they share with pools.

use super::*;
use crate::sys::ids::Pid;
use crate::wire::refuge::{Home, Nodes, Request};

#[derive(Clone, Copy, Debug)]
enum Claimant {
    Recovery,
    Thaw,
    /// With its size declared, or allocated already.
    Worker {
        is_declared: bool,
    },
}

/// Returns whether a process of 500 MB goes to the server B. Home is full.
fn gets_server(mosd: &mut Balancer, who: Claimant, id: u8, server: Site, now: Time) -> bool {
    let request = Request::new(Pid(id.into()), 500);
    let request = match who {
        Claimant::Recovery => Request {
            home: Some(Home {
                room_mb: 0,
                is_preferred: false,
                exhausted: None,
            }),
            ..request
        },
        Claimant::Thaw => Request {
            nodes: Nodes::Only(vec![B]),
            ..request
        },
        Claimant::Worker { is_declared } => {
            let mut worker = process(id.into(), 0.0);
            match is_declared {
                true => worker.needs = 500.0,
                false => worker.memory = 500.0,
            }
            let home = Site {
                mem_free: 60.0,
                ..place(A, 9.0)
            };
            return mosd.place_worker(&home, &worker, &[server], false, now) == B;
        }
    };
    mosd.refuge(A, &request, &[server], now) == Some(B)
}

#[test]
fn a_recovery_a_thaw_and_a_new_pool_cannot_claim_the_same_memory() {
    for is_declared in [false, true] {
        let all = [
            Claimant::Recovery,
            Claimant::Thaw,
            Claimant::Worker { is_declared },
        ];
        for first in 0..all.len() {
            let (mosd, server) = (&mut Balancer::new(Costs::default()), place(B, 0.0));
            let order = [0, 1, 2].map(|it| (it, all[(first + usize::from(it)) % all.len()]));
            // The report shows none of them.
            let got = order.map(|(at, who)| gets_server(mosd, who, at + 1, server, at.into()));
            assert_eq!(got, [true, false, false], "{order:?}");
        }
    }
}

#[test]
fn a_claim_counts_once_and_until_reports_show_it() {
    let with = |mem_free| Site {
        mem_total: 1200.0,
        mem_free,
        ..place(B, 0.0)
    };
    let thaw = |mosd: &mut _, id, free, now| gets_server(mosd, Claimant::Thaw, id, with(free), now);
    let mosd = &mut Balancer::new(Costs::default());
    assert!(thaw(mosd, 1, 1100.0, 0));
    assert!(thaw(mosd, 2, 600.0, 1000), "the first has arrived early");
    assert!(!thaw(mosd, 3, 600.0, 50_000), "the second is on its way");
    mosd.ledger.on_failure(2);
    assert!(thaw(mosd, 3, 600.0, 50_000));
    [1, 3].into_iter().for_each(|id| mosd.ledger.on_arrival(id));
    assert!(!thaw(mosd, 4, 600.0, 59_000));
    assert!(thaw(mosd, 4, 600.0, 60_000), "one has left again");
}

#[test]
fn a_granted_migration_is_not_claimed_again() {
    let (mosd, server) = (&mut Balancer::new(Costs::default()), place(B, 0.0));
    let large = Process {
        memory: 500.0,
        stayed: 100.0,
        ..process(1, 100.0)
    };
    let asking = mosd.consider(&place(A, 4.0), &[large], &[server], 0)[0];
    let answer = Balancer::new(Costs::default()).asked(A, &asking.ask, &server, 0);
    assert!(mosd.answered(B, &answer, 0).unwrap().yes);
    assert!(!gets_server(mosd, Claimant::Recovery, 2, server, 500));
}

#[test]
fn a_process_that_fails_to_arrive_tries_each_server_in_turn() {
    let (mut mosd, servers) = (
        Balancer::new(Costs::default()),
        [place(B, 0.0), place(C, 9.0)],
    );
    let request = Request::new(Pid(1), 500);
    let nodes = [0, 1, 2, 3].map(|now| mosd.refuge(A, &request, &servers, now));
    assert_eq!(nodes, [B, C, B, C].map(Some));
}

#[test]
fn an_evacuation_remembers_its_earlier_choices() {
    let (mut mosd, servers) = (
        Balancer::new(Costs::default()),
        [place(A, 0.0), place(B, 0.0)],
    );
    let nodes = [1, 2].map(|id| {
        let guest = Process {
            memory: 500.0,
            ..process(id, 1.0)
        };
        mosd.evacuate(C, &guest, &servers, 250 * id)
    });
    assert_eq!(nodes, [Some(B), None]);
}

#[test]
fn a_claim_at_home_no_longer_adds_to_the_measured_memory_after_the_arrival() {
    let request = |pid| Request {
        home: Some(Home {
            room_mb: 600,
            is_preferred: true,
            exhausted: None,
        }),
        ..Request::new(Pid(pid), 500)
    };
    let mut mosd = Balancer::new(Costs::default());
    assert_eq!(mosd.refuge(A, &request(1), &[], 0), Some(A));
    assert_eq!(mosd.refuge(A, &request(2), &[], 1000), None);
    mosd.ledger.on_arrival(1);
    assert_eq!(mosd.refuge(A, &request(2), &[], 1000), Some(A));
}

#[test]
fn a_withdrawn_claim_frees_its_memory_at_once() {
    let (mosd, server) = (&mut Balancer::new(Costs::default()), place(B, 0.0));
    assert!(gets_server(mosd, Claimant::Thaw, 1, server, 0));
    mosd.ledger.remove(1);
    assert!(gets_server(mosd, Claimant::Thaw, 2, server, 1));
}

#[test]
fn a_worker_that_cannot_leave_gives_up_its_claim() {
    let (mosd, server) = (&mut Balancer::new(Costs::default()), place(B, 0.0));
    let worker = Process {
        needs: 500.0,
        movable: false,
        ..process(1, 0.0)
    };
    mosd.add_worker(&worker, B, 0);
    let mut workers_after = |seconds: std::ops::Range<Time>| {
        for second in seconds {
            mosd.consider(&place(A, 1.0), &[worker], &[server], 1000 * second);
        }
        [A, B].map(|node| mosd.ledger.census(node).present)
    };
    assert_eq!(workers_after(0..60), [0.0, 1.0]);
    assert_eq!(workers_after(60..70), [1.0, 0.0]);
}
