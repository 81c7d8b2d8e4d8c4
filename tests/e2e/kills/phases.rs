//! Moves of a process with threads that are stopped in the middle, in every phase of a live move: whoever dies then, or whatever mosd is told,
//! exactly one copy runs on.

use mos::sys::unix;
use mos::wire::control::{Admin, FromMosd, Place, ToMosd};

use crate::support::cluster::{Cluster, wait_until};
use crate::support::counter::{Counter, Ended};
use crate::support::fixtures::kills::{moved, place};
use crate::support::fixtures::phases::{Halted, VICTIMS, Victim, kill, only, try_one};
use crate::support::isolation::isolate;
use crate::support::{parts, require};

#[test]
fn a_process_whose_memory_is_still_to_follow_says_so() {
    isolate!();
    let cluster = Cluster::start(2);
    if !require::userfaultfd() {
        return;
    }
    let halted = Halted::at(&cluster, "source.push", "always");
    for node in [1, 2] {
        wait_until("the list says that memory is to follow", || {
            let stays = only(&cluster, node).and_then(|info| info.stays);
            stays.is_some_and(|why| why.contains("still being transferred"))
        });
    }
    let (counter, output) = halted.go_on();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("of it after resuming"), "{output:?}");
    for node in [1, 2] {
        wait_until("the list says no more of it", || {
            only(&cluster, node).is_some_and(|info| info.stays.is_none())
        });
    }
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well);
}

#[test]
fn memory_that_is_still_to_follow_is_sent_by_another_mover() {
    isolate!();
    if !require::userfaultfd() {
        return;
    }
    for victims in [&[Victim::Mover][..], &[Victim::Warden, Victim::Mover]] {
        let mut cluster = Cluster::start(2);
        let halted = Halted::at(&cluster, "source.push", "always");
        victims
            .iter()
            .for_each(|victim| kill(&mut cluster, *victim));
        let (counter, output) = halted.go_on();
        let context = format!("{victims:?}: {output:?}");
        wait_until(&format!("the program counts on, {context}"), || {
            !counter.runs() || counter.grows()
        });
        wait_until(&format!("all of its memory is there, {context}"), || {
            !counter.runs() || only(&cluster, 2).is_some_and(|info| info.stays.is_none())
        });
        counter.tell_to_stop();
        assert_eq!(counter.wait(), Ended::Well, "{context}");
    }
}

/// What makes a node one that processes had better not need any more.
#[test]
fn no_memory_is_left_behind_at_a_node_that_is_to_be_left() {
    isolate!();
    let mut cluster = Cluster::start(2);
    let lasts = |cluster: &Cluster| {
        mos::wire::client::Client::connect(&cluster.paths(1))
            .is_ok_and(|client| client.node_lasts())
    };
    assert!(lasts(&cluster));
    // The process is on its way: whoever has it brought home waits.
    let halted = Halted::at(&cluster, "source.meta", "always");
    let mut bring = cluster.client(1);
    bring.send(&ToMosd::Admin(Admin::Bring)).unwrap();
    wait_until("mosd brings processes home", || !lasts(&cluster));
    let (counter, output) = halted.go_on();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(!said.contains("of it after resuming"), "{output:?}");
    assert!(matches!(bring.recv().unwrap().0, FromMosd::Result(_)));
    assert!(lasts(&cluster));
    let mut off = cluster.client(1);
    let order = Admin::Off { wait: false };
    off.ask(&ToMosd::Admin(order)).unwrap();
    assert!(!lasts(&cluster));
    cluster.kill_node(1);
    assert!(!lasts(&cluster));
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well);
}

#[test]
fn a_process_with_threads_outlives_whoever_dies_during_pre_copy() {
    isolate!();
    let mut cluster = Cluster::start_with(2, &[("MOS_LIVE_FROM", "0")]);
    for victim in VICTIMS {
        try_one(&mut cluster, "source.round", victim);
    }
}

/// A `SIGSTOP` at this point would otherwise reach no host.
#[test]
fn home_knows_the_new_host_once_the_previous_one_is_released() {
    isolate!();
    let mut cluster = Cluster::files(3);
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.variables = vec![("MOS_FAULT", "mos-host/target.released:stop")];
    cluster.start_node(3);
    cluster.wait_all_alive();
    let counter = Counter::start(&cluster);
    let pid = counter.pid();
    moved(&cluster, pid, "2", Place::Away(cluster.address(2)));
    cluster.tool(1, &["mosmigrate", &pid.to_string(), "3"]);
    let stopped = || parts::stopped(&cluster, "mos-host");
    wait_until("the new host stops", || !stopped().is_empty());
    wait_until("home lists the new node", || {
        place(&cluster, pid) == Some(Place::Away(cluster.address(3)))
    });
    unix::kill(pid as i32, unix::SIGSTOP).unwrap();
    wait_until("home has told the host of the stop", || {
        only(&cluster, 1).is_some_and(|info| info.stays.as_deref() == Some(mos::guest::STOPPED))
    });
    unix::kill(pid as i32, unix::SIGCONT).unwrap();
    unix::kill(stopped()[0] as i32, unix::SIGCONT).unwrap();
    counter.wait_to_grow();
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well);
}
