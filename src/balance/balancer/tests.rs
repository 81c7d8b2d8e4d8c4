mod growth;
mod links;
mod packing;
mod pools;
mod refuge;
mod threads;
mod workers;

use super::*;
use crate::balance::Bound;
use crate::wire::cpu::Cpu;

const A: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const B: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
const C: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 3);

fn place(node: Ipv4Addr, running: f64) -> Site {
    Site {
        node,
        speed: 1.0,
        cpus: 1.0,
        running,
        mem_total: 1000.0,
        mem_free: 900.0,
        blocked: false,
        cpu: None,
        most: f64::INFINITY,
        cluster: 0,
        ours: true,
    }
}

fn process(id: u64, used: f64) -> Process {
    Process {
        id,
        home: A,
        cluster: 0,
        used,
        demand: 1.0,
        memory: 10.0,
        needs: 0.0,
        calls: 0.0,
        call_mb: 0.0,
        stayed: 10.0,
        movable: true,
        bound: None,
        work: None,
    }
}

fn moves(here: &Site, processes: &[Process], view: &[Site]) -> Vec<(u64, Ipv4Addr)> {
    let mut balancer = Balancer::new(Costs::default());
    let asking = balancer.consider(here, processes, view, 0);
    let what = |asking: &Asking| {
        let answer = Answer {
            id: asking.ask.id,
            yes: true,
            shut: false,
            running: 0,
            free: 0,
        };
        match balancer.answered(asking.to, &answer, 0).unwrap().what {
            Subject::Move(id) => (id, asking.to),
            Subject::Start(_) => panic!("nothing starts"),
        }
    };
    asking.iter().map(what).collect()
}

#[test]
fn load_is_evened_out_and_then_left_alone() {
    let three: Vec<Process> = (1..=3).map(|id| process(id, id as f64)).collect();
    let view = [place(B, 0.0), place(C, 0.0)];
    // Those that have run longest go; one stays.
    assert_eq!(
        moves(&place(A, 3.0), &three, &view)
            .iter()
            .map(|m| m.0)
            .collect::<Vec<_>>(),
        [3, 2]
    );
    assert_eq!(moves(&place(A, 2.0), &three[..2], &[place(B, 1.0)]), []);
    assert_eq!(moves(&place(A, 1.0), &three[..1], &[place(B, 0.0)]), []);
}

#[test]
fn speed_draws_and_memory_and_blocking_keep_away() {
    let one = [process(1, 5.0)];
    let fast = Site {
        speed: 2.0,
        ..place(B, 0.0)
    };
    assert_eq!(moves(&place(A, 1.0), &one, &[fast]), [(1, B)]);
    let full = Site {
        mem_free: 40.0,
        ..fast
    };
    assert_eq!(moves(&place(A, 1.0), &one, &[full]), []);
    let blocked = Site {
        blocked: true,
        ..fast
    };
    assert_eq!(moves(&place(A, 1.0), &one, &[blocked]), []);
}

#[test]
fn nobody_is_asked_who_would_have_to_refuse() {
    let here = Cpu::here();
    let less = here.without(&["cx16".to_owned()]).unwrap();
    let bound = |needs: Cpu, begins: bool| Process {
        bound: Some(Bound { needs, begins }),
        ..process(1, 10.0)
    };
    let with = |node: Ipv4Addr, cpu: Option<Cpu>| Site {
        cpu,
        ..place(node, 0.0)
    };
    let [unlike, like] = [with(B, Some(less)), with(C, Some(here))];
    let busy = place(A, 3.0);
    assert_eq!(
        moves(&busy, &[bound(here, false)], &[unlike, like]),
        [(1, C)]
    );
    assert_eq!(moves(&busy, &[bound(here, false)], &[unlike]), []);
    // Nothing is known of it.
    assert_eq!(moves(&busy, &[bound(here, false)], &[with(B, None)]), []);
    assert_eq!(
        moves(&busy, &[process(1, 10.0)], &[with(B, None)]),
        [(1, B)]
    );
    // More than it needs does no harm, but to a program that is about to look.
    assert_eq!(moves(&busy, &[bound(less, false)], &[like]), [(1, C)]);
    let balancer = Balancer::new(Costs::default());
    assert_eq!(
        balancer.best_for(&busy, &bound(less, true), &[like]),
        Some(A)
    );
    assert_eq!(
        balancer.best_for(&busy, &bound(less, true), &[unlike]),
        Some(B)
    );
    // Home is home.
    let guest = Process {
        home: B,
        ..bound(here, false)
    };
    assert_eq!(moves(&busy, &[guest], &[unlike]), [(1, B)]);
}

#[test]
fn what_cannot_gain_stays() {
    let crowded = place(A, 4.0);
    let view = [place(B, 0.0)];
    let with = |change: &dyn Fn(&mut Process)| {
        let mut one = process(1, 5.0);
        change(&mut one);
        moves(&crowded, &[one], &view).len()
    };
    assert_eq!(with(&|_| {}), 1);
    assert_eq!(with(&|one| one.movable = false), 0);
    assert_eq!(with(&|one| one.demand = 0.1), 0, "interactive");
    assert_eq!(with(&|one| one.stayed = 0.1), 0, "just come");
    assert_eq!(
        with(&|one| one.memory = 800.0),
        0,
        "takes longer to move than it gains"
    );
    assert_eq!(with(&|one| one.calls = 1e6), 0, "its calls would travel");
    let mut away = process(1, 5.0);
    (away.home, away.calls) = (B, 1e5);
    assert_eq!(
        moves(&place(A, 1.0), &[away], &[place(B, 0.0)]),
        [(1, B)],
        "pulled home"
    );
    // It hardly computes, as it waits for them; unless it waits for something else.
    away.demand = 0.1;
    assert_eq!(moves(&place(A, 0.1), &[away], &[place(B, 0.0)]), [(1, B)]);
    away.calls = 10_000.0;
    assert_eq!(moves(&place(A, 0.1), &[away], &[place(B, 0.0)]), []);
}

#[test]
fn a_node_without_memory_gives_away_what_suffices() {
    let starved = Site {
        mem_free: 10.0,
        ..place(A, 3.0)
    };
    let sized = |id: u64, memory: f64| Process {
        memory,
        used: 100.0,
        ..process(id, 0.0)
    };
    let processes = [sized(1, 5.0), sized(2, 60.0), sized(3, 600.0)];
    assert_eq!(moves(&starved, &processes, &[place(B, 3.0)])[0], (2, B));
    // Even if it waits, and has hardly used anything yet.
    let waits = |id: u64, memory: f64| Process {
        demand: 0.0,
        used: 0.1,
        calls: 1e6,
        ..sized(id, memory)
    };
    let processes = [waits(1, 5.0), waits(2, 60.0), waits(3, 600.0)];
    assert_eq!(moves(&starved, &processes, &[place(B, 3.0)]), [(2, B)]);
}

#[test]
fn questions_and_moves_are_limited_and_forgotten() {
    let mut balancer = Balancer::new(Costs::default());
    let many: Vec<Process> = (0..40)
        .map(|id| Process {
            memory: 25.0,
            ..process(id, 1.0)
        })
        .collect();
    let view: Vec<Site> = (10..50)
        .map(|n| place(Ipv4Addr::new(10, 0, 1, n), 0.0))
        .collect();
    assert_eq!(
        balancer.consider(&place(A, 40.0), &many, &view, 0).len(),
        16
    );
    assert_eq!(balancer.consider(&place(A, 40.0), &many, &view, 0).len(), 0);
    assert_eq!(balancer.expire(ANSWER_WAIT).len(), 16);
    balancer.leaves(&many[0], 0);
    assert_eq!(balancer.expected(&place(A, 40.0)).running, 39.0);
    balancer.stayed(0, Retry::AfterChange, 0);
    balancer.stayed(1, Retry::Soon, 0);
    assert!(!balancer.may_move(&many[1], &place(A, 40.0)));
    balancer.expire(SHORT_REST);
    assert!(
        !balancer.may_move(&many[0], &place(A, 40.0))
            && balancer.may_move(&many[1], &place(A, 40.0))
    );
    balancer.expire(REST);
    assert!(balancer.may_move(&many[0], &place(A, 40.0)));
}

#[test]
fn programs_start_where_they_get_most() {
    let mut balancer = Balancer::new(Costs::default());
    let new = process(0, 0.0);
    let view = [place(B, 2.0), place(C, 0.0)];
    assert_eq!(
        balancer.best_for(&place(A, 0.0), &new, &view),
        Some(A),
        "as good as any"
    );
    assert!(
        matches!(balancer.place(1, &place(A, 1.0), &new, (&view, 0), 0), Choice::Ask(asking) if asking.to == C)
    );
    assert_eq!(
        balancer.place(2, &place(A, 0.0), &new, (&view, 0), 0),
        Choice::Here
    );
    // What was started counts, though it does not run yet.
    assert!(matches!(
        balancer.place(3, &place(A, 0.0), &new, (&view, 0), 0),
        Choice::Ask(_)
    ));
    let large = Process {
        needs: 5000.0,
        ..new
    };
    assert_eq!(
        balancer.place(4, &place(A, 0.0), &large, (&view, 0), 0),
        Choice::Nowhere
    );
}

#[test]
fn where_all_look_full_those_are_asked_that_may_be_so_no_longer() {
    let mut balancer = Balancer::new(Costs::default());
    let (full, new) = (place(A, 3.0), process(0, 0.0));
    let view = [place(B, 1.0), place(C, 2.0)];
    let mut ask = |asked: u32, now: Time, said: f64| {
        let choice = balancer.place(1, &full, &new, (&view, asked), now);
        let Choice::Ask(asking) = choice else {
            return None;
        };
        let answer = Answer {
            id: asking.ask.id,
            yes: false,
            shut: false,
            running: (said * 100.0) as u32,
            free: 900,
        };
        balancer.answered(asking.to, &answer, now);
        Some((asking.to, asking.ask.worth))
    };
    // The least full first, and only if it is idle now; then the other, if it is less full than that one.
    assert_eq!(ask(0, 0, 1.0), Some((B, 950)));
    assert_eq!(ask(1, 0, 2.0), Some((B, 475)));
    assert_eq!(ask(2, 0, 2.0), Some((C, 475)));
    assert_eq!(ask(3, 0, 2.0), Some((C, 316)));
    // Both have refused it twice. Later, what they said is old.
    assert_eq!(ask(4, 0, 2.0), None);
    assert_eq!(ask(0, 1000, 1.0), Some((B, 950)));
    // Without hope, only who has answered is asked; and nobody after that.
    assert_eq!(ask(32, 1000, 1.0), Some((B, 475)));
    assert_eq!(ask(33, 1000, 1.0), None);
    // With an idle processor here, nobody can be better.
    let mut balancer = Balancer::new(Costs::default());
    let choice = balancer.place(1, &place(A, 0.0), &new, (&view, 0), 1000);
    assert_eq!(choice, Choice::Here);
}

#[test]
fn what_a_node_said_for_one_program_counts_for_the_next() {
    let mut balancer = Balancer::new(Costs::default());
    let (full, new) = (place(A, 1.0), process(0, 0.0));
    let view = [place(B, 0.0), place(C, 0.0)];
    let mut start = |program: u64| match balancer.place(program, &full, &new, (&view, 0), 0) {
        Choice::Ask(asking) => {
            let answer = Answer {
                id: asking.ask.id,
                yes: true,
                shut: false,
                running: 100,
                free: 900,
            };
            balancer.answered(asking.to, &answer, 0).unwrap().to
        }
        choice => panic!("{choice:?}"),
    };
    // The second one is not sent where the first has just gone, whatever reports say.
    let (first, second) = (start(1), start(2));
    assert_ne!(first, second);
}

#[test]
fn who_has_ended_makes_room_where_he_was() {
    let mut balancer = Balancer::new(Costs::default());
    let said = Answer {
        id: 1,
        yes: true,
        shut: false,
        running: 200,
        free: 900,
    };
    balancer.hear(1, B, &said, 0);
    let mut start = |program, ended| {
        if ended {
            balancer.ended_at(B);
        }
        let (here, view) = (place(A, 1.0), [place(B, 0.0)]);
        balancer.place(program, &here, &process(0, 0.0), (&view, 0), 0)
    };
    assert_eq!(start(2, false), Choice::Here);
    assert!(matches!(start(3, true), Choice::Ask(_)));
}

#[test]
fn clusters_keep_to_their_relations() {
    let crowded = place(A, 4.0);
    let abroad = |ours| Site {
        cluster: 1,
        ours,
        ..place(B, 0.0)
    };
    let one = process(1, 5.0);
    assert_eq!(moves(&crowded, &[one], &[abroad(true)]), [(1, B)]);
    assert_eq!(moves(&crowded, &[one], &[abroad(false)]), []);
    // Of two that are as good, the one where nobody else comes first.
    let view = [abroad(true), place(C, 0.0)];
    assert_eq!(moves(&crowded, &[one], &view), [(1, C)]);
    // A guest goes on within this cluster, or back to its own, but not to a third.
    let guest = Process {
        home: Ipv4Addr::new(10, 0, 2, 1),
        cluster: 2,
        ..one
    };
    assert_eq!(moves(&crowded, &[guest], &[abroad(true)]), []);
    assert_eq!(moves(&crowded, &[guest], &[place(C, 0.0)]), [(1, C)]);
    let own = Site {
        cluster: 2,
        ours: false,
        ..place(B, 0.0)
    };
    assert_eq!(moves(&crowded, &[guest], &[own]), [(1, B)]);
}

#[test]
fn who_takes_none_is_not_asked_again_at_once() {
    let mut balancer = Balancer::new(Costs::default());
    let (here, one, view) = (place(A, 4.0), [process(1, 5.0)], [place(B, 0.0)]);
    let asking = balancer.consider(&here, &one, &view, 0)[0];
    let answer = Answer {
        id: asking.ask.id,
        yes: false,
        shut: true,
        running: 0,
        free: 0,
    };
    assert!(!balancer.answered(B, &answer, 0).unwrap().yes);
    assert_eq!(balancer.consider(&here, &one, &view, SHUT - 1), []);
    let other = Process { home: C, ..one[0] };
    assert_eq!(balancer.consider(&here, &[other], &view, 1).len(), 1);
    let later = SHUT + ANSWER_WAIT;
    assert_eq!(balancer.consider(&here, &one, &view, later).len(), 1);
}

#[test]
fn where_processes_would_be_frozen_nothing_goes_and_little_starts() {
    let marked = |node, running| Site {
        most: 2.0,
        ..place(node, running)
    };
    let crowded = place(A, 6.0);
    assert_eq!(moves(&crowded, &[process(1, 5.0)], &[marked(B, 1.5)]), []);
    assert_eq!(
        moves(&crowded, &[process(1, 5.0)], &[marked(B, 1.0)]),
        [(1, B)]
    );
    let balancer = Balancer::new(Costs::default());
    let new = process(0, 0.0);
    let best = |running, there| balancer.best_for(&marked(A, running), &new, &[place(B, there)]);
    assert_eq!(best(1.0, 3.0), Some(A));
    assert_eq!(best(2.0, 9.0), Some(B));
    assert_eq!(
        balancer.best_for(&marked(A, 2.0), &new, &[marked(B, 2.0)]),
        Some(A),
        "frozen anywhere: at home then"
    );
}

#[test]
fn a_node_that_does_not_know_its_own_yet_takes_and_gives_nothing() {
    let mut balancer = Balancer::taking_over(Costs::default());
    let ask = Ask {
        id: 1,
        demand: 1000,
        memory: 1,
        start: false,
        home: A,
        worth: 1,
    };
    let empty = place(B, 0.0);
    let answer = balancer.asked(A, &ask, &empty, 0);
    // Not shut: that would be believed for longer.
    assert!(!answer.yes && !answer.shut);
    let processes = [process(1, 5.0), process(2, 5.0)];
    let view = [place(A, 0.0)];
    assert!(
        balancer
            .consider(&place(B, 2.0), &processes, &view, 0)
            .is_empty()
    );
    balancer.aware();
    assert_eq!(
        balancer
            .consider(&place(B, 2.0), &processes, &view, 0)
            .len(),
        1
    );
    assert!(balancer.asked(A, &ask, &empty, 0).yes);
}

#[test]
fn a_command_with_many_calls_or_bytes_starts_at_home() {
    let choice = |calls, call_mb| {
        let command = Process {
            work: Some(0.2),
            memory: 0.0,
            calls,
            call_mb,
            ..process(0, 0.0)
        };
        Balancer::new(Costs::default()).place(1, &place(A, 1.0), &command, (&[place(B, 0.0)], 0), 0)
    };
    assert!(matches!(choice(500.0, 1.0), Choice::Ask(_)));
    assert!(matches!(choice(50_000.0, 1.0), Choice::Here));
    assert!(matches!(choice(500.0, 500.0), Choice::Here));
}

#[test]
fn a_command_goes_to_a_server_that_is_as_busy_as_home() {
    let leaves = |here, there| {
        let command = Process {
            work: Some(0.2),
            memory: 0.0,
            ..process(0, 0.0)
        };
        let (mut home, server) = (Balancer::new(Costs::default()), place(B, there));
        for asked in 0.. {
            let choice = home.place(1, &place(A, here), &command, (&[server], asked), 0);
            let Choice::Ask(asking) = choice else { break };
            let answer = Balancer::new(Costs::default()).asked(A, &asking.ask, &server, 0);
            if home.answered(B, &answer, 0).unwrap().yes {
                return true;
            }
        }
        false
    };
    assert!(leaves(1.0, 1.0) && leaves(2.0, 2.0));
    assert!(!leaves(0.0, 0.0) && !leaves(1.0, 2.0));
}
