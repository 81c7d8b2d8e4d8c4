//! SIGKILL for the processes of mos at random moments: each program runs on exactly once, or ends with a message.

use std::time::{Duration, Instant};

use mos::wire::control::{Place, ToMosd};

use crate::support::cluster::{Cluster, wait_until};
use crate::support::counter::{Counter, Ended};
use crate::support::fixtures::kills::{all_end_well, migrate, place, try_ask};
use crate::support::isolation::isolate;
use crate::support::parts;
use crate::support::random;
use crate::support::random::Random;
use crate::support::require;

#[test]
fn programs_outlive_wardens_guards_movers_and_daemons() {
    isolate!();
    let mut cluster = Cluster::start(3);
    let seed = random::seed();
    let mut random = Random::new(seed);
    let mut counters: Vec<Counter> = (0..2).map(|_| Counter::start(&cluster)).collect();
    counters.push(Counter::start_large(&cluster));
    let guards = || parts::find(&cluster, "guard");
    wait_until("all have their guards", || guards().len() == counters.len());
    // A guard is replaced by nobody, and a tree that has lost its guard and its warden moves no more.
    let kept = guards()[0];
    let until = Instant::now() + Duration::from_secs(12);
    let mut killed = Vec::new();
    while Instant::now() < until {
        try_ask(&cluster, 1, &ToMosd::Shake);
        std::thread::sleep(Duration::from_micros(random.below(40_000)));
        let what =
            ["mos-mover", "mos-mover", "mos-warden", "guard", "mosd"][random.below(5) as usize];
        if what == "mosd" {
            let node = 1 + random.below(3) as u8;
            cluster.kill_node(node);
            std::thread::sleep(Duration::from_micros(random.below(200_000)));
            cluster.start_node(node);
            killed.push(what);
            continue;
        }
        let mut found = parts::find(&cluster, what);
        found.retain(|pid| *pid != kept);
        if let Some(pid) = found.get(random.below(found.len().max(1) as u64) as usize) {
            parts::kill(*pid);
            killed.push(what);
        }
        for counter in &mut counters {
            counter.must_run(&format!("seed {seed}, killed {killed:?}"));
        }
    }
    assert!(
        killed.contains(&"mos-mover") && killed.contains(&"mosd"),
        "seed {seed}: {killed:?}"
    );
    all_end_well(
        &cluster,
        counters,
        &format!("seed {seed}, killed {killed:?}"),
    );
}

/// From where on a mover dies at some moment: it has the process, or puts it back. Most of them die.
const DEATHS: [&str; 4] = [
    "mos-mover/source.stop:die~3000",
    "mos-mover/source.stub:die~600",
    "mos-mover/target.take:die~6000",
    "mos-mover/target.prepared:die~800",
];

#[test]
fn a_mover_may_die_between_any_two_steps() {
    isolate!();
    let cluster = Cluster::start(2);
    let start = |(at, death): (usize, &'static str)| {
        let fault = [("MOS_FAULT", death)];
        match at % 3 {
            0 => Counter::start_with(&cluster, &fault),
            1 => Counter::start_waiting(&cluster, &fault, "0"),
            _ => Counter::start_waiting(&cluster, &fault, "2"),
        }
    };
    let deaths = || DEATHS.into_iter().cycle();
    let mut counters: Vec<Counter> = deaths().take(12).enumerate().map(start).collect();
    let rounds = std::env::var("MOS_ROUNDS").map_or(12, |text| text.parse().unwrap());
    for round in 0..rounds {
        for (at, counter) in counters.iter_mut().enumerate() {
            let to = ["2", "home"][round % 2];
            let answer = migrate(&cluster, counter.pid(), to);
            counter.must_run(&format!("round {round}, program {at}: {answer:?}"));
        }
    }
    all_end_well(&cluster, counters, "their movers died");
}

#[test]
fn a_killed_host_ends_its_program_with_a_message_or_gives_it_back() {
    isolate!();
    let cluster = Cluster::start(2);
    let seed = random::seed();
    let mut random = Random::new(seed);
    let (mut lost, mut kept) = (0, 0);
    for round in 0..16 {
        let counter = match round % 4 {
            2 | 3 => Counter::start_large(&cluster),
            _ => Counter::start(&cluster),
        };
        let pid = counter.pid().to_string();
        cluster.tool(1, &["mosmigrate", &pid, "2"]);
        // From before the host exists to when the program has long been running there.
        if round % 2 == 0 {
            let there = Place::Away(cluster.address(2));
            wait_until("it is there", || {
                place(&cluster, counter.pid()) == Some(there)
            });
            counter.wait_to_grow();
        }
        std::thread::sleep(Duration::from_micros(random.below(60_000)));
        for host in parts::find(&cluster, "mos-host") {
            parts::kill(host);
        }
        wait_until("no host is left, or a new one", || {
            parts::find(&cluster, "mos-host").is_empty() || !counter.runs() || counter.grows()
        });
        counter.tell_to_stop();
        match counter.wait() {
            Ended::Well => kept += 1,
            Ended::Lost => lost += 1,
            other => panic!("seed {seed}, round {round}: {other:?}"),
        }
    }
    wait_until("no host is left", || {
        parts::find(&cluster, "mos-host").is_empty()
    });
    println!("seed {seed}: {kept} went on, {lost} ended with the message");
    assert!(
        lost > 0,
        "seed {seed}: no host was killed while it had a program"
    );
}

/// Either end, while memory is still to come: the program is lost, with the message, or goes on from where it left home; it never hangs, and
/// never counts what it should not.
#[test]
fn whoever_is_killed_while_memory_is_to_come_the_program_ends_or_goes_on() {
    isolate!();
    let cluster = Cluster::start(2);
    let seed = random::seed();
    let mut random = Random::new(seed);
    let mut killed = 0;
    for round in 0..12 {
        let counter = Counter::start_late(&cluster);
        migrate(&cluster, counter.pid(), "2");
        // The mover is there as long as it has something to send.
        let who = ["mos-mover", "mos-host"][round % 2];
        let in_window = !parts::find(&cluster, "mos-mover").is_empty();
        std::thread::sleep(Duration::from_micros(random.below(10_000)));
        for part in parts::find(&cluster, who) {
            parts::kill(part);
            killed += usize::from(in_window);
        }
        counter.tell_to_stop();
        let ended = counter.wait();
        assert!(
            matches!(ended, Ended::Well | Ended::Lost),
            "seed {seed}, round {round}: {ended:?}"
        );
        wait_until("no host is left", || {
            parts::find(&cluster, "mos-host").is_empty()
        });
    }
    println!("seed {seed}: {killed} were killed in time");
    assert!(killed > 0 || !require::userfaultfd(), "seed {seed}");
}
