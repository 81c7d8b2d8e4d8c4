use super::*;

fn demand(urgency: Urgency) -> Demand {
    Demand {
        size: 40,
        peak: 0,
        urgency,
    }
}

#[test]
fn a_peak_counts_without_a_reserve() {
    let needed = |peak, present| {
        Demand {
            peak,
            ..demand(Urgency::Evicted)
        }
        .needed(present)
    };
    assert_eq!(
        [needed(0, 0), needed(45, 0), needed(200, 0), needed(200, 60)],
        [50, 50, 200, 140]
    );
}

#[test]
fn running_workers_keep_their_room_from_an_evicted_process() {
    let (mut returns, start) = (Returns::default(), Instant::now());
    for second in 0..300 {
        let now = start + Duration::from_secs(second);
        for (pid, urgency) in [(Pid(1), Urgency::Evicted), (Pid(2), Urgency::Recalled)] {
            returns.on_shortage((pid, demand(urgency)), String::new(), now);
        }
        assert_ne!(
            returns.regrowth(Pid(1), Urgency::Evicted, now),
            Regrowth::Nobody
        );
        assert_eq!(
            returns.regrowth(Pid(2), Urgency::Recalled, now),
            Regrowth::All
        );
        // It has been running meanwhile.
        assert_eq!(
            returns.regrowth(Pid(2), Urgency::Required, now),
            Regrowth::All
        );
    }
}

#[test]
fn turns_go_to_those_that_keep_asking_in_order_of_arrival() {
    let (mut returns, start) = (Returns::default(), Instant::now());
    let at = |second| start + Duration::from_secs(second);
    for (pid, urgency, second) in [
        (3, Urgency::Preferred, 0),
        (4, Urgency::Required, 0),
        (2, Urgency::Preferred, 1),
        (1, Urgency::Preferred, 2),
        (3, Urgency::Preferred, 5),
    ] {
        returns.on_shortage((Pid(pid), demand(urgency)), String::new(), at(second));
    }
    let turns = |returns: &mut Returns, second| {
        Vec::from_iter(returns.take_turns(at(second)).iter().map(|it| it.0.0))
    };
    assert_eq!(turns(&mut returns, 6), [3, 2, 1]);
    returns.on_turn(Pid(3));
    assert_eq!(turns(&mut returns, 11), [1]);
    assert!(turns(&mut returns, 12).is_empty() && returns.deadline().is_none());
}

#[test]
fn the_former_sizes_of_other_workers_delay_a_return_only_for_a_while() {
    let (mut returns, start) = (Returns::default(), Instant::now());
    assert_eq!(
        returns.regrowth(Pid(1), Urgency::Optional, start),
        Regrowth::Running
    );
    let each_second = Vec::from_iter((0..=120).map(|second| {
        let now = start + Duration::from_secs(second);
        returns.on_shortage((Pid(1), demand(Urgency::Required)), String::new(), now);
        returns.regrowth(Pid(1), Urgency::Required, now)
    }));
    assert_eq!(each_second[..10], [Regrowth::All; 10]);
    assert_eq!(each_second[10..120], [Regrowth::Running; 110]);
    assert_eq!(each_second[120], Regrowth::Nobody);
}

#[test]
fn a_wait_ends_only_if_nothing_can_free_the_memory() {
    for (size, urgency, releasable, is_busy, expected) in [
        (101, Urgency::Required, 90, true, Some(0)),
        (50, Urgency::Required, 0, false, Some(20)),
        (50, Urgency::Required, 0, true, None),
        (50, Urgency::Required, 90, false, Some(60)),
        (101, Urgency::Evicted, 0, false, Some(60)),
        (101, Urgency::Evicted, 0, true, None),
    ] {
        let room = Room {
            limit: 100,
            free: 10,
            swap: 0,
            is_dedicated: true,
        };
        let shortage = Shortage {
            needed: size,
            room,
            releasable,
            is_busy,
            remote_time: Duration::ZERO,
        };
        let (mut returns, start) = (Returns::default(), Instant::now());
        let end = (0..100).find(|second| {
            let (now, timeout) = (
                start + Duration::from_secs(*second),
                Duration::from_secs(60),
            );
            let process = (
                Pid(1),
                Demand {
                    size,
                    ..demand(urgency)
                },
            );
            returns.on_shortage(process, String::new(), now);
            returns.review(process, &shortage, timeout, now) == Decision::GiveUp
        });
        assert_eq!(end, expected, "{size} {urgency:?} {releasable} {is_busy}");
    }
}
