use super::*;

type Part = Gossip<u32>;

const A: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const B: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

fn nodes(count: u8) -> Arc<[Ipv4Addr]> {
    (1..=count).map(|n| Ipv4Addr::new(10, 0, 0, n)).collect()
}

fn parts(count: u8) -> Vec<Part> {
    let nodes = nodes(count);
    let part = |node: &Ipv4Addr| Part::new(*node, nodes.clone(), 7, 0);
    nodes.iter().map(part).collect()
}

/// Delivers messages and what answers them, except between nodes that `cut` separates.
fn deliver(
    parts: &mut [Part],
    mut messages: Vec<Message<u32>>,
    now: Time,
    cut: &dyn Fn(usize, usize) -> bool,
) {
    let number = |node: Ipv4Addr| usize::from(node.octets()[3]) - 1;
    let mut rounds = 0;
    while let Some(message) = messages.pop() {
        let (from, to) = (number(message.from), number(message.to));
        if !cut(from, to) {
            messages.extend(parts[to].receive(&message, now).0);
        }
        rounds += 1;
        assert!(rounds < 10_000, "they never stop");
    }
}

/// Lets time pass; a small generator of numbers is good enough here.
fn run(parts: &mut [Part], from: Time, to: Time, cut: &dyn Fn(usize, usize) -> bool) {
    let mut state = from + 1;
    let mut random = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        state >> 11
    };
    for now in (from..to).step_by(50) {
        for at in 0..parts.len() {
            if parts[at].next_tick() <= now {
                let messages = parts[at].tick(now, &mut random);
                deliver(parts, messages, now, cut);
            }
        }
    }
}

fn joined(_: usize, _: usize) -> bool {
    false
}

#[test]
fn two_nodes_find_each_other_at_once() {
    let mut parts = parts(2);
    parts[0].set_info(5);
    run(&mut parts, 0, 1, &joined);
    assert!(parts.iter().all(|part| part.up() == 2));
    run(&mut parts, 50, 2000, &joined);
    assert_eq!(parts[1].known(A, 2000).unwrap().info, 5);
}

#[test]
fn old_messages_say_nothing() {
    let mut parts = parts(2);
    run(&mut parts, 0, 1000, &joined);
    let old = parts[0].message(1, Telling::All, 1000);
    assert!(parts[1].receive(&old, 1000).0.is_some());
    assert_eq!(parts[1].receive(&old, 1000), (None, None));
    // Nor to a mosd that was started anew: it answers, but learns nothing.
    let mut later = Part::new(B, nodes(2), 8, 2000);
    let (answer, _) = later.receive(&old, 2000);
    assert!(answer.is_some() && later.standing(A) == Standing::Unknown);
    assert_eq!(later.receive(&old, 2050), (None, None), "not too often");
}

#[test]
fn strangers_are_not_heard() {
    let mut parts = parts(2);
    let mut message = parts[0].message(1, Telling::All, 0);
    message.from = Ipv4Addr::new(10, 0, 9, 9);
    assert_eq!(parts[1].receive(&message, 0), (None, None));
    let mut message = parts[0].message(1, Telling::All, 0);
    message.to = A;
    assert_eq!(parts[1].receive(&message, 0), (None, None));
}

#[test]
fn a_dead_node_is_missed_by_all_and_found_when_it_is_back() {
    let mut parts = parts(9);
    run(&mut parts, 0, 5000, &joined);
    assert!(parts.iter().all(|part| part.up() == 9));
    let dead = |from: usize, to: usize| from == 1 || to == 1;
    run(&mut parts, 5000, 12_000, &dead);
    for (at, part) in parts.iter().enumerate().filter(|(at, _)| *at != 1) {
        assert_eq!(
            (part.up(), part.standing(B)),
            (8, Standing::Down),
            "node {at}"
        );
    }
    parts[1] = Part::new(B, nodes(9), 8, 12_000);
    run(&mut parts, 12_000, 15_000, &joined);
    assert!(parts.iter().all(|part| part.up() == 9));
}

#[test]
fn a_slow_node_comes_back_at_once_and_accuses_nobody() {
    let mut parts = parts(9);
    run(&mut parts, 0, 5000, &joined);
    // For ten seconds it neither sends nor hears, and then goes on.
    let slow = |from: usize, to: usize| from == 1 || to == 1;
    let mut others = parts;
    let stuck = std::mem::replace(&mut others[1], Part::new(B, nodes(9), 1, 0));
    run(&mut others, 5000, 15_000, &slow);
    others[1] = stuck;
    assert!(others[2..].iter().all(|part| part.up() == 8));
    run(&mut others, 15_000, 18_000, &joined);
    assert!(others.iter().all(|part| part.up() == 9));
}

#[test]
fn halves_that_were_apart_come_together_again() {
    let mut parts = parts(40);
    run(&mut parts, 0, 5000, &joined);
    let apart = |from: usize, to: usize| (from < 20) != (to < 20);
    run(&mut parts, 5000, 40_000, &apart);
    assert!(parts.iter().all(|part| part.up() == 20));
    run(&mut parts, 40_000, 50_000, &joined);
    assert!(parts.iter().all(|part| part.up() == 40));
}

#[test]
fn a_clock_that_went_back_is_overcome() {
    let mut parts = parts(3);
    run(&mut parts, 0, 2000, &joined);
    parts[1] = Part::new(B, nodes(3), 3, 2000);
    parts[1].set_info(77);
    run(&mut parts, 2000, 5000, &joined);
    assert!(parts.iter().all(|part| part.up() == 3));
    assert_eq!(parts[0].known(B, 5000).unwrap().info, 77);
}

/// The same numbers in every run.
fn numbers() -> impl FnMut() -> u64 {
    let mut state = 1u64;
    move || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        state >> 11
    }
}

#[test]
fn a_node_that_leaves_says_so_and_comes_back() {
    let mut parts = parts(20);
    run(&mut parts, 0, 10_000, &joined);
    let mut random = numbers();
    let messages = parts[1].leave(10_000, &mut random);
    assert!(messages.len() > 3);
    deliver(&mut parts, messages, 10_000, &joined);
    // It says nothing more; who asks it would need two seconds to miss it.
    let quiet = |from: usize, to: usize| from == 1 || to == 1;
    run(&mut parts, 10_000, 11_500, &quiet);
    let taken_for = |parts: &[Part], standing| {
        let others = parts.iter().filter(|part| part.me != 1);
        others.filter(|part| part.standing(B) == standing).count()
    };
    assert_eq!(taken_for(&parts, Standing::Down), 19);
    run(&mut parts, 11_500, 14_000, &joined);
    assert_eq!(taken_for(&parts, Standing::Up), 19);
}

#[test]
fn notes_arrive_once() {
    let mut parts = parts(2);
    run(&mut parts, 0, 1000, &joined);
    let message = parts[0]
        .message_with_note(B, b"hello".to_vec(), 1000)
        .unwrap();
    let note = Note {
        from: A,
        bytes: b"hello".to_vec(),
    };
    assert_eq!(parts[1].receive(&message, 1000), (None, Some(note)));
    assert_eq!(parts[1].receive(&message, 1000), (None, None));
    assert!(
        parts[0]
            .message_with_note(B, vec![0; MAX_NOTE + 1], 0)
            .is_none()
    );
}

#[test]
fn a_note_carries_only_the_report_of_its_sender() {
    let mut parts = parts(30);
    run(&mut parts, 0, 5000, &joined);
    let message = parts[0].message_with_note(B, Vec::new(), 5000).unwrap();
    assert_eq!(Vec::from_iter(message.items.iter().map(|it| it.node)), [A]);
}

#[test]
fn samples_are_of_those_that_can_be_had_and_each_as_likely() {
    let mut parts = parts(60);
    run(&mut parts, 0, 10_000, &joined);
    let dead = |from: usize, to: usize| from == 7 || to == 7;
    run(&mut parts, 10_000, 20_000, &dead);
    let mut random = numbers();
    let me = Ipv4Addr::new(10, 0, 0, 1);
    let number = |node: Ipv4Addr| usize::from(node.octets()[3]);
    let odd = |node: Ipv4Addr| number(node) % 2 == 1;
    // 5 of 29: by draws; 40 of 29 are all there are.
    let mut counts = [0; 61];
    for _ in 0..2900 {
        let chosen = parts[0].sample(5, 60_000, 20_000, &mut random, odd);
        assert_eq!(chosen.len(), 5);
        for known in chosen {
            counts[number(known.node)] += 1;
        }
    }
    for (at, count) in counts.iter().enumerate() {
        let there = at % 2 == 1 && at != number(me);
        assert!(
            if there {
                (400..600).contains(count)
            } else {
                *count == 0
            },
            "{at}: {count}"
        );
    }
    let all = parts[0].sample(40, 60_000, 20_000, &mut random, odd);
    assert_eq!(all.len(), 29);
    // The dead one is not among them.
    let all = parts[0].sample(100, 60_000, 20_000, &mut random, |_| true);
    assert_eq!(all.len(), 58);
    assert!(all.iter().all(|known| number(known.node) != 8));
    assert!(
        parts[0]
            .sample(5, 60_000, 90_000, &mut random, odd)
            .is_empty(),
        "all are old"
    );
}

/// Two physical clusters of two nodes. Each node calls itself by its address in a network of its own cluster (10.1.C.N), by which the
/// other one cannot reach it: that has it under another (10.0.C.N), and the first as an alias.
#[test]
fn nodes_that_call_themselves_otherwise_are_the_same() {
    let own = |cluster: u8, n: u8| Ipv4Addr::new(10, 1, cluster, n);
    let abroad = |cluster: u8, n: u8| Ipv4Addr::new(10, 0, cluster, n);
    let all: [(u8, u8); 4] = [(0, 1), (0, 2), (1, 1), (1, 2)];
    let part = |(cluster, n): (u8, u8)| {
        let reached = |(other, m)| match other == cluster {
            true => own(other, m),
            false => abroad(other, m),
        };
        let mut nodes: Vec<Ipv4Addr> = all.iter().map(|node| reached(*node)).collect();
        nodes.sort_unstable();
        let others = all.iter().filter(|(other, _)| *other != cluster);
        let aliases = others.map(|(other, m)| (own(*other, *m), abroad(*other, *m)));
        let mut part = Part::new(own(cluster, n), nodes.into(), 7, 0);
        part.set_aliases(aliases.collect());
        part.set_called(vec![own(cluster, n), abroad(cluster, n)]);
        part
    };
    let mut parts: Vec<Part> = all.iter().map(|node| part(*node)).collect();
    let mut random = 0u64;
    for now in (0..10_000).step_by(500) {
        for at in 0..parts.len() {
            parts[at].set_info(u32::from(all[at].0) * 10 + u32::from(all[at].1));
            let mut messages = parts[at].tick(now, &mut || {
                random = random.wrapping_mul(6_364_136_223_846_793_005) + 1;
                random >> 13
            });
            while let Some(message) = messages.pop() {
                let to = message.to.octets();
                let of = |node: &(u8, u8)| *node == (to[2], to[3]);
                let to = all.iter().position(of).unwrap();
                assert!(
                    message.to.octets()[1] == 0 || all[to].0 == message.from.octets()[2],
                    "the others' own network is not to be reached"
                );
                messages.extend(parts[to].receive(&message, now).0);
            }
        }
    }
    for (at, part) in parts.iter().enumerate() {
        assert_eq!(part.up(), 4, "node {at}");
        for (cluster, n) in all {
            let reached = match cluster == all[at].0 {
                true => own(cluster, n),
                false => abroad(cluster, n),
            };
            let known = part.known(reached, 10_000).unwrap();
            assert_eq!(known.info, u32::from(cluster) * 10 + u32::from(n));
            assert_eq!(known.node, reached);
            assert_eq!(part.name(reached), own(cluster, n));
        }
    }
    // What it says to the policy comes from the node that is meant.
    let note = parts[0].message_with_note(abroad(1, 1), vec![1], 10_000);
    let (_, note) = parts[2].receive(&note.unwrap(), 10_000);
    assert_eq!(note.unwrap().from, abroad(0, 1));
    // And nobody is addressed by what is another's.
    let mut message = parts[0].message(0, Telling::All, 10_000);
    message.to = abroad(1, 2);
    assert_eq!(parts[2].receive(&message, 10_000), (None, None));
}
