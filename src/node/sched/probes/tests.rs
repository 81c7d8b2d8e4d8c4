use super::*;
use crate::wire::load::Load;

#[test]
fn a_test_beside_other_traffic_never_lowers_the_rating() {
    let mut peer = Peer {
        shortest_s: [Some(0.0002); 2],
        ..Peer::default()
    };
    let results = [
        (18.0, true),
        (11.0, false),
        (2.0, true),
        (12.0, true),
        (900.0, true),
    ];
    let ratings = results.map(|(mb_per_s, is_lower_bound)| {
        peer.on_bandwidth(Bandwidth {
            mb_per_s,
            accuracy: if is_lower_bound {
                Accuracy::Disturbed
            } else {
                Accuracy::Exact
            },
            megabytes: 0.0,
        });
        peer.link(Ipv4Addr::new(10, 0, 0, 2)).unwrap().mb_per_s
    });
    assert_eq!(ratings, [100.0, 11.0, 11.0, 12.0, 900.0]);
}

#[test]
fn a_longer_round_trip_counts_once_it_is_confirmed() {
    let (node, mut now) = (Ipv4Addr::new(10, 0, 0, 2), Instant::now());
    let (mut probes, mut links) = (Probes::default(), Links::default());
    let results = [200, 30_000, 30_000, 900_000, 200].map(|micros| {
        now += PING_INTERVAL;
        let mut ping = probes.ping(node, now);
        while let Some(Action::Gossip(_, Bargain::Ask(ask))) = ping {
            assert!(probes.on_reply(node, 1, now, &mut links).is_none());
            now += Duration::from_micros(micros);
            ping = probes.on_reply(node, ask.id, now, &mut links);
        }
        (links.round_trip_s(node) * 1e6).round() as u32
    });
    assert_eq!(results, [200, 200, 30_000, 30_000, 200]);
}

fn node(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

/// Nodes from 1 on, which are 10 ms away.
fn pinged(count: u8) -> Probes {
    let peer = || Peer {
        shortest_s: [Some(0.01); 2],
        ..Peer::default()
    };
    Probes {
        peers: (1..=count).map(|it| (node(it), peer())).collect(),
        ..Probes::default()
    }
}

/// The nodes that are tested within `seconds` for a process of 100 MB. Each test sends 16 MB.
fn tested(count: u8, seconds: u64, interest: impl Fn(Ipv4Addr) -> Interest) -> Vec<Ipv4Addr> {
    let (mut probes, mut links, start) = (pinged(count), Links::default(), Instant::now());
    let sites = Vec::from_iter((1..=count).map(|it| Site::new(node(it), &Load::default())));
    let stake = |site: &Site, _| {
        Some(Stake {
            interest: interest(site.node),
            megabytes: 100.0,
        })
    };
    let result = Bandwidth {
        mb_per_s: 50.0,
        accuracy: Accuracy::Disturbed,
        megabytes: 16.0,
    };
    let round = |second| {
        let now = start + Duration::from_secs(second);
        let plan = probes.plan(&sites, stake, now)?;
        probes.on_result(plan, result, now, &mut links);
        Some(plan.node)
    };
    (0..seconds).filter_map(round).collect()
}

#[test]
fn a_large_cluster_tests_only_what_a_migration_needs_or_the_budget_allows() {
    let of_guest = |to| match to == node(1) {
        true => Interest::OfGuest,
        false => Interest::Remote,
    };
    assert_eq!(tested(32, 3600, of_guest), [node(1)]);
    assert_eq!(tested(32, 3600, |_| Interest::OfHome).len(), 27);
    assert_eq!(tested(32, 256, |_| Interest::Pending).len(), 32);
    assert_eq!(tested(4, 4, of_guest).len(), 4);
}

#[test]
fn a_forwarded_path_is_derived_from_its_halves() {
    let (mut probes, mut links, now) = (pinged(1), Links::default(), Instant::now());
    let (hub, far) = (node(1), node(2));
    let near = probes.peers.get_mut(&hub).unwrap();
    near.mb_per_s = Some(50.0);
    near.tested = Some(Tested {
        at: now,
        round_trip_s: 0.01,
        accuracy: Some(Accuracy::Exact),
    });
    assert_eq!(probes.query([far].into_iter(), now), [far]);
    probes.assume_first_half(hub, far, &mut links);
    assert_eq!(links.round_trip_s(far), 0.01);
    for (mb_per_s, is_measured, expected) in [(6.0, false, 6.0), (900.0, true, 50.0)] {
        let half = Half {
            node: far,
            round_trip_s: 0.03,
            mb_per_s,
            is_measured,
        };
        probes.on_half(hub, half, now, &mut links);
        assert!((links.round_trip_s(far) - 0.04).abs() < 1e-6);
        assert_eq!(links.costs(far, Costs::default()).move_mb_per_s, expected);
        assert_eq!(probes.peers[&far].due(now).is_none(), is_measured);
    }
    assert!(
        probes
            .query([far].into_iter(), now + RETRY_INTERVAL)
            .is_empty()
    );
}

#[test]
fn a_node_is_pinged_if_its_hub_does_not_reply() {
    let (mut probes, mut now) = (pinged(1), Instant::now());
    let lacks = [(); 3].map(|()| {
        now += RETRY_INTERVAL;
        assert_eq!(probes.query([node(2)].into_iter(), now), [node(2)]);
        probes.lacks_half(node(2))
    });
    assert_eq!(lacks, [false, false, true]);
}

#[test]
fn traffic_replaces_a_test_if_it_suffices_or_confirms_the_rating() {
    let rating = |expected_mb_per_s, trusts_traffic, shown| {
        let test = Test {
            node: node(1),
            round_trip_s: 0.01,
            sufficient_mb_per_s: 100.0,
            expected_mb_per_s,
            trusts_traffic,
        };
        test.result_from(shown).map(|it| it.mb_per_s)
    };
    assert_eq!(rating(None, true, 120.0), Some(120.0));
    assert_eq!(rating(None, false, 120.0), None);
    assert_eq!(rating(None, true, 9.0), None);
    assert_eq!(rating(Some(10.0), true, 9.0), Some(10.0));
    assert_eq!(rating(Some(10.0), true, 5.0), None);
}
