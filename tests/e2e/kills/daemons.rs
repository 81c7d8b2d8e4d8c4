//! What a guest and the mosd of its node were about when that was killed.

use mos::sys::unix::{self, SIGCONT, SIGSTOP};
use mos::wire::control::{FromMosd, Place, ToMosd};

use crate::support::cluster::{Cluster, wait_until};
use crate::support::counter::Counter;
use crate::support::fixtures::kills::{all_end_well, moved, try_ask};
use crate::support::isolation::isolate;
use crate::support::parts;

/// Asks for the guests of a node, which their hosts tell.
const GUESTS: ToMosd = ToMosd::List {
    local: false,
    guests: true,
};

/// A process that counts is on node 2.
fn counts_away(cluster: &Cluster, counter: Counter) -> Counter {
    let there = Place::Away(cluster.address(2));
    moved(cluster, counter.pid(), "2", there);
    counter
}

/// It comes home when node 2 has a mosd again, and ends well.
fn comes_home(cluster: &Cluster, counter: Counter, when: &str) {
    cluster.wait_alive(1, 2, true);
    moved(cluster, counter.pid(), "home", Place::Home);
    all_end_well(cluster, vec![counter], when);
}

#[test]
fn a_guest_outlives_a_mosd_that_waits_for_its_host() {
    isolate!();
    let mut cluster = Cluster::start(2);
    let counter = counts_away(&cluster, Counter::start(&cluster));
    let host = parts::find(&cluster, "mos-host")[0] as i32;
    unix::kill(host, SIGSTOP).unwrap();
    // The list has to be asked of the host. Whoever asks later is served later.
    let mut client = cluster.client(2);
    client.send(&GUESTS).unwrap();
    (0..2).for_each(|_| drop(try_ask(&cluster, 2, &ToMosd::Status)));
    cluster.kill_node(2);
    unix::kill(host, SIGCONT).unwrap();
    counter.wait_to_grow();
    cluster.start_node(2);
    comes_home(&cluster, counter, "after its host answered too late");
}

#[test]
fn a_guest_makes_threads_again_when_there_is_a_mosd() {
    isolate!();
    let mut cluster = Cluster::start(2);
    let counter = counts_away(&cluster, Counter::start_making_threads(&cluster));
    for _ in 0..3 {
        counter.wait_to_grow();
        cluster.kill_node(2);
        wait_until("it waits for a thread", || !counter.grows());
        cluster.start_node(2);
        counter.wait_to_grow();
    }
    comes_home(&cluster, counter, "after three mosds");
}

#[test]
fn a_stopped_guest_goes_on_though_its_warden_was_killed() {
    isolate!();
    let cluster = Cluster::start(2);
    let counter = counts_away(&cluster, Counter::start(&cluster));
    let pid = counter.pid() as i32;
    let lists = |stopped: bool| {
        matches!(try_ask(&cluster, 2, &GUESTS), Some(FromMosd::Procs { procs, .. })
            if procs.iter().any(|guest| guest.stays.is_some() == stopped))
    };
    // mosmigrate can return before the host has started the guest.
    counter.wait_to_grow();
    wait_until("its host answers", || lists(false));
    unix::kill(pid, SIGSTOP).unwrap();
    wait_until("its host knows that it is stopped", || lists(true));
    parts::kill(parts::find(&cluster, "guarded")[0]);
    unix::kill(pid, SIGCONT).unwrap();
    counter.wait_to_grow();
    comes_home(&cluster, counter, "after a new warden");
}
