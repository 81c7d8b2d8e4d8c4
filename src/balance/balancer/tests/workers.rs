//! Processes that are about to begin, or have just begun at home.

use super::*;

#[test]
fn a_young_worker_leaves_if_that_is_better_for_all() {
    let leaves = |memory, here, there| {
        let worker = Process {
            work: Some(0.1),
            memory,
            ..process(0, 0.0)
        };
        let (mut home, view) = (Balancer::new(Costs::default()), [place(B, there)]);
        let Choice::Ask(asking) = home.place(1, &place(A, here), &worker, (&view, 0), 0) else {
            return false;
        };
        let least = f64::from(asking.ask.worth) / 1000.0;
        !asking.ask.start && view[0].worth(0.0) >= least
    };
    assert!(leaves(8.0, 1.0, 0.0));
    assert!(!leaves(8.0, 0.0, 0.0) && !leaves(8.0, 1.0, 1.0));
    assert!(!leaves(80.0, 1.0, 0.0));
}

#[test]
fn while_workers_keep_leaving_more_of_them_do() {
    let worker = Process {
        work: Some(0.1),
        memory: 8.0,
        ..process(0, 0.0)
    };
    let mut home = Balancer::new(Costs::default());
    let mut leaves = |here, there, now| {
        // What the other node has answered before would count in the place of its report.
        home.ledger = Ledger::default();
        let (here, there) = (place(A, here), place(B, there));
        for asked in 0.. {
            let Choice::Ask(asking) = home.place(now, &here, &worker, (&[there], asked), now)
            else {
                break;
            };
            let answer = Balancer::new(Costs::default()).asked(A, &asking.ask, &there, now);
            if home.answered(B, &answer, now).unwrap().yes {
                return true;
            }
        }
        false
    };
    assert!(!leaves(1.0, 2.0, 0));
    assert!((1..=5).all(|turn| leaves(2.0, 0.0, 100 * turn)));
    assert!(leaves(1.0, 2.0, 600));
    assert!(!leaves(1.0, 3.0, 600), "the other has enough to do");
    assert!(!leaves(0.0, 0.0, 600), "home is idle");
    assert!(!leaves(1.0, 2.0, 3000), "none has left for long");
}

#[test]
fn a_start_without_an_answer_is_not_forgotten_when_moves_are_considered() {
    let (mut home, view) = (Balancer::new(Costs::default()), [place(B, 0.0)]);
    let choice = home.place(7, &place(A, 3.0), &process(0, 0.0), (&view, 0), 0);
    assert!(matches!(choice, Choice::Ask(_)));
    home.consider(&place(A, 3.0), &[], &view, ANSWER_WAIT);
    assert_eq!(home.expire(ANSWER_WAIT), [Subject::Start(7)]);
}
