//! CPU time that is used away and who is told of it, where things happen in an order that chance rarely has them in.

use std::fs;
use std::process::Stdio;

use mos::sys::{tracked, unix};
use mos::wire::client::Client;
use mos::wire::control::{Place, Target, ToMosd};

use crate::support::cluster::{Cluster, wait_until};
use crate::support::compile;
use crate::support::fixtures::kills::place;
use crate::support::isolation::isolate;
use crate::support::parts;

const WAIT4: u64 = 61;

/// Orders a move, whose outcome the client would be told.
fn order(cluster: &Cluster, pid: i32, node: u8) -> Client {
    let mut client = cluster.client(1);
    let to = Target::Node(cluster.address(node));
    let wait = true;
    client.send(&ToMosd::Move { pid, to, wait }).unwrap();
    wait_until("the order has reached the warden", || {
        place(cluster, pid as u32).is_some_and(|place| place != Place::Home)
    });
    client
}

/// The movers of a process that a fault point has stopped.
fn stopped_movers(cluster: &Cluster, pid: i32) -> Vec<u32> {
    let job = format!("(pid:{pid},");
    let mut found = parts::stopped(cluster, "mos-mover");
    found.retain(|mover| {
        let line = fs::read(format!("/proc/{mover}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(&job)
    });
    found
}

fn go_on(cluster: &Cluster, pid: i32) {
    for mover in stopped_movers(cluster, pid) {
        unix::kill(mover as i32, unix::SIGCONT).unwrap();
    }
}

/// Its first child leaves home and ends while a mover of the parent, which has waited since before, is at work and has not stopped it yet.
fn leaves_before_its_parent(more: &[&str]) {
    let cluster = Cluster::start(3);
    let dir = cluster.root(1);
    let (out, when) = (dir.join("out"), dir.join("when"));
    let mut child = cluster
        .command(1, &["mosrun"])
        .arg(compile::gcc("usage/waited.c", &[]))
        .arg(&when)
        .args(more)
        .env("MOS_FAULT", "mos-mover/source.connect:stop")
        .stdin(Stdio::null())
        .stdout(fs::File::create(&out).unwrap())
        .spawn()
        .unwrap();
    let said = || fs::read_to_string(&out).unwrap();
    wait_until("the child is there", || said().ends_with('\n'));
    let kid: i32 = said().trim().parse().unwrap();
    let parent = child.id() as i32;
    wait_until("its parent waits", || {
        tracked::current_call(parent).is_ok_and(|call| call == Some(WAIT4))
    });
    // A wait that its warden hears of only after the order would be held until the parent's mover goes on.
    wait_until("its warden has let the wait begin", || {
        let waits_in = fs::read_to_string(format!("/proc/{parent}/wchan")).unwrap();
        !waits_in.contains("seccomp")
    });
    let _parent_leaves = order(&cluster, parent, 2);
    wait_until("its mover stops", || {
        !stopped_movers(&cluster, parent).is_empty()
    });
    let _kid_leaves = order(&cluster, kid, 3);
    if parts::find(&cluster, "mos-mover").len() == 1 {
        // It is waited for.
        go_on(&cluster, parent);
    }
    wait_until("the child leaves", || {
        go_on(&cluster, kid);
        place(&cluster, kid as u32) == Some(Place::Away(cluster.address(3)))
    });
    fs::write(&when, "").unwrap();
    wait_until("its parent has been told", || said().lines().count() == 2);
    go_on(&cluster, parent);
    assert!(child.wait().unwrap().success());
    assert_eq!(said().lines().last(), Some("all"));
}

#[test]
fn a_parent_is_told_of_a_child_that_leaves_home_while_its_mover_comes() {
    isolate!();
    leaves_before_its_parent(&[]);
}

#[test]
fn a_parent_is_told_of_a_grandchild_that_leaves_home_while_its_mover_comes() {
    isolate!();
    leaves_before_its_parent(&["grandchild"]);
}
