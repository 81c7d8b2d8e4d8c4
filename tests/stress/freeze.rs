//! Freezing at random moments, during migrations and while daemons are killed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mos::sys::spawn::fresh;
use mos::wire::client::Client;
use mos::wire::control::{Outcome, Target, ToMosd};

use crate::support::cluster::Cluster;
use crate::support::counter::{Counter, Ended};
use crate::support::fixtures::freeze::{FREEZE, Program, done, list, order};
use crate::support::isolation::isolate;
use crate::support::parts;
use crate::support::random;
use crate::support::random::Random;

/// What does not depend on time, for some seconds: memory, files, children, pipes, signals, threads.
const PROGRAMS: [&[&str]; 4] = [
    &[
        "awk",
        "BEGIN { for (i = 0; i < 15; i++) { for (k = 0; k < 300000; k++) n += k % (i + 2); a[i] = n; print i, n; fflush() } exit 7 }",
    ],
    &[
        "python3",
        "-c",
        "import hashlib, time\ntable = {}\nfor i in range(300000):\n    table[i] = str(i)\n    if i % 20000 == 0:\n        time.sleep(0.01)\n        print(i, hashlib.md5(''.join(table.values()).encode()).hexdigest(), flush=True)\nprint(sum(map(len, table.values())))",
    ],
    &[
        "python3",
        "-c",
        "import threading\ntotal = [0] * 3\ndef work(me):\n    for i in range(150000):\n        total[me] += i % 7\nthreads = [threading.Thread(target=work, args=(n,)) for n in range(3)]\n[t.start() for t in threads]\n[t.join() for t in threads]\nprint(total)",
    ],
    &[
        "dash",
        "-c",
        "trap 'echo usr1' USR1; n=0; while [ $n -lt 80 ]; do n=$((n + 1)); echo $n | (read x; echo got $x); [ $((n % 10)) = 0 ] && kill -USR1 $$; (exit $((n % 5))); echo $?; done; echo end; exit 3",
    ],
];

fn natively(words: &[&str]) -> (String, Option<i32>) {
    let output = fresh(words[0]).args(&words[1..]).output().unwrap();
    (
        String::from_utf8(output.stdout).unwrap(),
        output.status.code(),
    )
}

/// Freezes any of its processes at random, and has them go on, until it ends.
fn freeze_at_random(cluster: &Cluster, program: &mut Program, random: &mut Random) -> u32 {
    let (mut count, begin) = (0, Instant::now());
    while program.ended().is_none() {
        assert!(
            begin.elapsed() < Duration::from_secs(150),
            "it hangs; said {:?}",
            program.said()
        );
        std::thread::sleep(Duration::from_micros(random.below(60_000)));
        let procs = list(cluster);
        let Some(info) = procs.get(random.below(procs.len().max(1) as u64) as usize) else {
            continue;
        };
        if order(cluster, info.pid, FREEZE) == Some(Outcome::Done) {
            count += 1;
            std::thread::sleep(Duration::from_micros(random.below(40_000)));
        }
        order(cluster, info.pid, Target::Continue);
    }
    count
}

#[test]
fn programs_do_the_same_when_frozen_at_random_under_shake() {
    isolate!();
    let seed = random::seed();
    let mut random = Random::new(seed);
    let mut frozen = 0;
    for words in PROGRAMS {
        let cluster = Cluster::start(3);
        let over = AtomicBool::new(false);
        let (count, result) = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    let _ = cluster.client(1).ask(&ToMosd::Shake);
                    std::thread::sleep(Duration::from_millis(50));
                }
            });
            let mut program = Program::start(&cluster, words);
            let count = freeze_at_random(&cluster, &mut program, &mut random);
            over.store(true, Ordering::Relaxed);
            (count, (program.said(), program.end().code()))
        });
        println!("{}: frozen {count} times", words[0]);
        assert_eq!(result, natively(words), "seed {seed}, {}", words[0]);
        frozen += count;
    }
    // One that is short, or is moved each time that it is chosen, may come through without.
    assert!(frozen > 0, "seed {seed}: nothing was ever frozen");
}

/// Gives orders that nobody waits for, and kills somebody who may be in the middle of them.
fn orders_and_a_blow(cluster: &mut Cluster, counters: &[Counter], random: &mut Random) -> String {
    let mut done = String::new();
    for counter in counters {
        let to =
            [FREEZE, Target::Continue, Target::Node(cluster.address(2))][random.below(3) as usize];
        let (pid, wait) = (counter.pid() as i32, false);
        let given = Client::connect(&cluster.paths(1)).and_then(|mut client| {
            client.set_timeout(Some(Duration::from_secs(10)))?;
            client.ask(&ToMosd::Move { pid, to, wait })
        });
        done += &format!("{pid} {to:?}: {}; ", given.is_ok());
    }
    std::thread::sleep(Duration::from_micros(random.below(60_000)));
    let what = ["mos-mover", "mos-mover", "mos-mover", "guarded", "mosd"][random.below(5) as usize];
    if what == "mosd" {
        cluster.kill_node(1);
        cluster.start_node(1);
    } else if let Some(pid) = parts::find(cluster, what).first() {
        parts::kill(*pid);
    } else {
        return done;
    }
    done + "killed " + what
}

#[test]
fn killed_movers_wardens_and_daemons_lose_no_frozen_process() {
    isolate!();
    let mut cluster = Cluster::start(2);
    let mut random = Random::new(random::seed());
    let counters: Vec<Counter> = (0..3).map(|_| Counter::start(&cluster)).collect();
    // A mover that is killed in the microseconds in which it first maps a stub loses the process (docs/limits.md).
    for counter in &counters {
        done(&cluster, counter.pid(), FREEZE);
        done(&cluster, counter.pid(), Target::Continue);
    }
    let until = Instant::now() + Duration::from_secs(12);
    // In short rounds, for a later blow may set right what an earlier one has left wrong.
    while Instant::now() < until {
        let blows = 0..=random.below(8);
        let blows = blows.map(|_| orders_and_a_blow(&mut cluster, &counters, &mut random));
        let round = blows.collect::<Vec<_>>().join("\n");
        for counter in &counters {
            let (pid, patience) = (counter.pid(), Instant::now() + Duration::from_secs(15));
            let mut answer = order(&cluster, pid as i32, Target::Continue);
            while !counter.grows() {
                assert!(counter.runs(), "{round}\n{pid}: {}", counter.said());
                assert!(
                    Instant::now() < patience,
                    "{round}\n{pid} does not go on: {answer:?}, {}\n{}\n{:?}",
                    counter.said(),
                    parts::doings(&cluster, pid),
                    list(&cluster)
                );
                answer = order(&cluster, pid as i32, Target::Continue);
            }
        }
    }
    for counter in counters {
        counter.tell_to_stop();
        assert_eq!(counter.wait(), Ended::Well);
    }
}
