//! SIGKILL for the processes of mos at chosen points: each program runs on exactly once.

mod daemons;
mod full;
mod phases;

use std::io::Write;

use mos::sys::unix;
use mos::wire::control::Place;

use crate::support::cluster::{Cluster, wait_until};
use crate::support::compile;
use crate::support::counter::Counter;
use crate::support::fixtures::kills::{all_end_well, moved, place};
use crate::support::isolation::isolate;
use crate::support::parts;

#[test]
fn a_warden_that_takes_over_knows_what_is_away() {
    isolate!();
    let cluster = Cluster::start(2);
    let counter = Counter::start(&cluster);
    let there = Place::Away(cluster.address(2));
    for _ in 0..3 {
        moved(&cluster, counter.pid(), "2", there);
        let warden = parts::find(&cluster, "mos-warden")[0];
        parts::kill(warden);
        wait_until("there is another warden", || {
            parts::find(&cluster, "mos-warden")
                .iter()
                .any(|pid| *pid != warden)
        });
        wait_until("it knows where the process is", || {
            place(&cluster, counter.pid()) == Some(there)
        });
        moved(&cluster, counter.pid(), "home", Place::Home);
    }
    all_end_well(&cluster, vec![counter], "after three wardens");
}

/// Killed with the test.
struct Killed(std::process::Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_call_that_a_killed_warden_held_goes_on() {
    isolate!();
    let cluster = Cluster::start(2);
    let program = compile::gcc("kills/asks.c", &["-pthread"]);
    // A node that does not answer keeps the mover waiting, and so the program in its call.
    let deaf = cluster.pid(2) as i32;
    unix::kill(deaf, unix::SIGSTOP).unwrap();
    let mut asks = cluster.command(1, &["mosrun"]);
    let mut asks = Killed(asks.arg(&program).spawn().unwrap());
    wait_until("the mover has begun", || {
        !parts::find(&cluster, "mos-mover").is_empty()
    });
    let warden = parts::find(&cluster, "mos-warden")[0];
    parts::kill(warden);
    let mut ended = None;
    wait_until("the call goes on, and the program", || {
        ended = asks.0.try_wait().unwrap();
        ended.is_some()
    });
    // There is no such file but for a warden.
    assert_eq!(ended.unwrap().code(), Some(1));
    unix::kill(deaf, unix::SIGCONT).unwrap();
    wait_until("no mover is left", || {
        parts::find(&cluster, "mos-mover").is_empty()
    });
}

#[test]
fn writers_wait_for_a_process_whose_warden_was_killed() {
    isolate!();
    let cluster = Cluster::start(2);
    let counter = Counter::start_with_view(&cluster);
    let there = Place::Away(cluster.address(2));
    for byte in b"bcdef" {
        moved(&cluster, counter.pid(), "2", there);
        parts::kill(parts::find(&cluster, "mos-warden")[0]);
        let mut file = std::fs::OpenOptions::new()
            .write(true)
            .open(counter.view())
            .unwrap();
        file.write_all(&[*byte]).unwrap();
        drop(file);
        counter.wait_to_grow();
    }
    all_end_well(&cluster, vec![counter], "after five writers");
}

#[test]
fn a_daemon_that_is_started_again_knows_every_process() {
    isolate!();
    let mut cluster = Cluster::start(3);
    let counters: Vec<Counter> = (0..6).map(|_| Counter::start(&cluster)).collect();
    let at = |n: usize| 1 + n % 3;
    let place_of = |cluster: &Cluster, n: usize| match at(n) {
        1 => Place::Home,
        node => Place::Away(cluster.address(node as u8)),
    };
    for (n, counter) in counters.iter().enumerate() {
        moved(
            &cluster,
            counter.pid(),
            &at(n).to_string(),
            place_of(&cluster, n),
        );
    }
    for node in [1, 2, 3, 1] {
        cluster.kill_node(node);
        for counter in &counters {
            counter.wait_to_grow();
        }
        cluster.start_node(node);
        for (n, counter) in counters.iter().enumerate() {
            wait_until("every process is listed where it is", || {
                place(&cluster, counter.pid()) == Some(place_of(&cluster, n))
            });
        }
        for other in [1, 2, 3] {
            cluster.wait_alive(1, other, true);
        }
    }
    for counter in &counters {
        moved(
            &cluster,
            counter.pid(),
            "3",
            Place::Away(cluster.address(3)),
        );
        moved(&cluster, counter.pid(), "home", Place::Home);
    }
    all_end_well(&cluster, counters, "after all daemons were killed");
}
