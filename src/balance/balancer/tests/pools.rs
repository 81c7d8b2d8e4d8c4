//! Workers that are placed as they start.

use super::*;
use crate::balance::Link;

impl Balancer {
    pub(super) fn place_worker(
        &mut self,
        here: &Site,
        process: &Process,
        view: &[Site],
        is_deterred: bool,
        now: Time,
    ) -> Ipv4Addr {
        let node = self.node_for_worker(here, process, view, is_deterred, now);
        self.add_worker(process, node, now);
        node
    }
}

pub(super) fn wide(node: Ipv4Addr, cpus: f64, running: f64) -> Site {
    Site {
        cpus,
        ..place(node, running)
    }
}

/// How many of `count` workers go to A, B and C.
fn spread(
    balancer: &mut Balancer,
    sites: [Site; 3],
    count: u64,
    needs: f64,
    is_deterred: bool,
) -> [usize; 3] {
    let nodes = Vec::from_iter((0..count).map(|id| {
        let worker = Process {
            needs,
            ..process(id, 0.0)
        };
        balancer.place_worker(&sites[0], &worker, &sites[1..], is_deterred, 0)
    }));
    [A, B, C].map(|node| nodes.iter().filter(|it| **it == node).count())
}

#[test]
fn workers_follow_the_idle_cpus_and_the_memory() {
    for (busy, count, needs, expected) in [
        (0.0, 2, 0.0, [2, 0, 0]),
        (0.0, 8, 0.0, [2, 4, 2]),
        (0.0, 28, 0.0, [4, 16, 8]),
        (5.0, 9, 0.0, [2, 3, 4]),
        (0.0, 3, 500.0, [1, 1, 1]),
        (0.0, 6, 500.0, [2, 2, 2]),
    ] {
        let sites = [wide(A, 2.0, 0.0), wide(B, 8.0, busy), wide(C, 4.0, 0.0)];
        assert_eq!(
            spread(
                &mut Balancer::new(Costs::default()),
                sites,
                count,
                needs,
                false
            ),
            expected
        );
    }
}

#[test]
fn a_deterred_job_uses_a_slow_link_only_for_memory() {
    for (needs, is_deterred, expected) in [
        (0.0, false, [1, 1, 1]),
        (0.0, true, [2, 0, 1]),
        (500.0, true, [1, 1, 1]),
    ] {
        let mut balancer = Balancer::new(Costs::default());
        balancer.links.set(
            B,
            Some(Link {
                round_trip_s: 0.025,
                mb_per_s: 6.0,
            }),
        );
        assert_eq!(
            spread(
                &mut balancer,
                [A, B, C].map(|it| place(it, 0.0)),
                3,
                needs,
                is_deterred
            ),
            expected
        );
        assert_eq!(
            [(A, B), (B, C), (A, C), (B, B)]
                .map(|(home, node)| balancer.links.speed_for(home, node, 100)),
            [85, 85, 100, 100]
        );
    }
}

#[test]
fn workers_leave_as_far_as_the_link_makes_them_finish_sooner() {
    for (round_trip_s, work, calls, call_mb, remote) in [
        (0.002, None, 0.0, 0.0, 8),
        (0.025, None, 0.0, 0.0, 8),
        (0.002, Some(2.0), 300.0, 1.0, 8),
        (0.025, Some(1.0), 0.0, 0.0, 7),
        (0.025, Some(2.0), 100.0, 1.0, 5),
        (0.025, Some(2.0), 1000.0, 1.0, 0),
        // The uplink is full.
        (0.002, Some(2.0), 0.0, 11.0, 3),
    ] {
        let mut balancer = Balancer::new(Costs::default());
        let mb_per_s = 6.0;
        balancer.links.set(
            B,
            Some(Link {
                round_trip_s,
                mb_per_s,
            }),
        );
        let (home, server) = (place(A, 0.0), [wide(B, 8.0, 0.0)]);
        let nodes = (0..9).map(|id| {
            let worker = Process {
                work,
                calls,
                call_mb,
                ..process(id, 0.0)
            };
            balancer.place_worker(&home, &worker, &server, false, 0)
        });
        let count = nodes.filter(|it| *it == B).count();
        assert_eq!(
            count, remote,
            "{round_trip_s} s, {calls} syscalls, {call_mb} MB"
        );
    }
}

#[test]
fn a_placed_worker_is_not_moved_for_outdated_reports() {
    let mut balancer = Balancer::new(Costs::default());
    let sites = [A, B, C].map(|it| place(it, 0.0));
    spread(&mut balancer, sites, 6, 0.0, false);
    let mut moves = |now| {
        balancer
            .consider(&place(A, 2.0), &[process(0, 9.0)], &sites[1..], now)
            .len()
    };
    assert_eq!([moves(1000), moves(9000)], [0, 1]);
}

#[test]
fn a_pool_is_spread_evenly_beside_the_workers_of_an_earlier_one() {
    for servers in [[B, C], [C, B]] {
        let mut balancer = Balancer::new(Costs::default());
        let (home, servers) = (place(A, 0.0), servers.map(|it| place(it, 0.0)));
        let mut start = |id, servers: &[Site]| {
            balancer.place_worker(&home, &process(id, 0.0), servers, false, 100 * id)
        };
        assert_eq!([0, 1].map(|id| start(id, &[place(B, 0.0)])), [A, B]);
        assert_eq!([2, 3, 4].map(|id| start(id, &servers)), [C, A, B]);
    }
}

#[test]
fn remote_workers_count_only_while_their_node_reports_a_load() {
    for (running, expected) in [(0.0, [A, C, B]), (1.0, [A, C, A])] {
        let mut balancer = Balancer::new(Costs::default());
        let (home, servers) = (place(A, 0.0), [place(B, running), place(C, 0.0)]);
        let first = [0, 1]
            .map(|id| balancer.place_worker(&home, &process(id, 0.0), &[place(B, 0.0)], false, 0));
        assert_eq!(first, [A, B]);
        balancer.consider(&home, &[], &servers, 6000);
        let second = [2, 3, 4]
            .map(|id| balancer.place_worker(&home, &process(id, 0.0), &servers, false, 6000));
        assert_eq!(second, expected);
    }
}

#[test]
fn the_load_of_new_workers_does_not_make_old_ones_busy() {
    let mut balancer = Balancer::new(Costs::default());
    let home = place(A, 9.0);
    let mut round = |servers: &[Site], ids: std::ops::Range<u64>, now| {
        balancer.consider(&home, &[], servers, now);
        Vec::from_iter(
            ids.map(|id| balancer.place_worker(&home, &process(id, 0.0), servers, false, now)),
        )
    };
    let both = |running| [B, C].map(|it| wide(it, 4.0, running));
    assert_eq!(round(&both(0.0)[..1], 0..4, 0), [B; 4]);
    for (running, ids, now) in [(0.0, 4..8, 6000), (2.0, 8..12, 6100)] {
        let mut nodes = round(&both(running), ids, now);
        nodes.sort();
        assert_eq!(nodes, [B, B, C, C]);
    }
}

#[test]
fn workers_of_unknown_size_spare_a_node_with_little_memory() {
    for (cpus, megabytes, count, expected) in [
        ([4.0, 16.0, 16.0], [1e3, 64e3, 64e3], 33, [1, 16, 16]),
        ([1.0; 3], [1e3, 6e3, 6e3], 32, [2, 15, 15]),
        ([2.0; 3], [450.0, 600.0, 600.0], 6, [2, 2, 2]),
        ([4.0, 64.0, 4.0], [16e3, 16e3, 1e6], 72, [4, 64, 4]),
    ] {
        let sites = [0, 1, 2].map(|at| Site {
            mem_total: megabytes[at],
            mem_free: megabytes[at],
            ..wide([A, B, C][at], cpus[at], 0.0)
        });
        let mut balancer = Balancer::new(Costs::default());
        assert_eq!(spread(&mut balancer, sites, count, 0.0, false), expected);
    }
}

#[test]
fn small_differences_between_links_do_not_skew_a_pool() {
    let mut balancer = Balancer::new(Costs::default());
    for (node, round_trip_s) in [(B, 0.0002), (C, 0.0009)] {
        let link = Link {
            round_trip_s,
            mb_per_s: 100.0,
        };
        balancer.links.set(node, Some(link));
    }
    let sites = [place(A, 0.0), wide(B, 8.0, 0.0), wide(C, 8.0, 0.0)];
    assert_eq!(spread(&mut balancer, sites, 9, 0.0, false), [1, 4, 4]);
}

#[test]
fn a_slow_ping_does_not_overfill_the_other_servers() {
    let mut balancer = Balancer::new(Costs::default());
    let link = Link {
        round_trip_s: 0.01,
        mb_per_s: 100.0,
    };
    balancer.links.set(C, Some(link));
    let servers = [B, C].map(|it| wide(it, 8.0, 0.0));
    let nodes = Vec::from_iter((0..17).map(|id| {
        let worker = Process {
            work: Some(1.0),
            ..process(id, 0.0)
        };
        balancer.place_worker(&place(A, 0.0), &worker, &servers, false, 0)
    }));
    let counts = [A, B, C].map(|node| nodes.iter().filter(|it| **it == node).count());
    assert_eq!(counts, [1, 8, 8]);
}

#[test]
fn a_measured_worker_stays_at_home_only_if_it_would_mostly_wait() {
    let link = Link {
        round_trip_s: 0.025,
        mb_per_s: 6.0,
    };
    for (calls, expected) in [(60.0, B), (2000.0, A)] {
        let mut balancer = Balancer::new(Costs::default());
        balancer.links.set(B, Some(link));
        let worker = Process {
            calls,
            ..process(1, 0.4)
        };
        let node = balancer.place_worker(&place(A, 1.0), &worker, &[place(B, 0.0)], false, 0);
        assert_eq!(node, expected, "{calls}");
    }
}
