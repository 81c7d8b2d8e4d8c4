//! Each process of mos fails in each phase of a live migration.

use std::sync::Mutex;

use mos::wire::control::Place;

use crate::support::check_all;
use crate::support::cluster::Cluster;
use crate::support::counter::{Counter, Ended};
use crate::support::fixtures::kills::migrate;
use crate::support::fixtures::phases::{VICTIMS, only, try_one};
use crate::support::isolation::isolate;

/// Where the mover stops on the way out: when it has just looked at the process, in a round, with the process stopped for the last one, and at
/// the hand-over.
const OUT: [&str; 4] = [
    "source.watch",
    "source.round",
    "source.meta",
    "source.switch",
];

/// And on the way back.
const BACK: [&str; 3] = ["target.round", "target.meta", "target.take"];

#[test]
fn a_process_with_threads_outlives_whoever_dies_in_any_phase() {
    isolate!();
    let points = OUT.iter().chain(&BACK);
    let all = points.flat_map(|point| VICTIMS.map(|victim| (*point, victim)));
    let scenes = Mutex::new(all.collect::<Vec<_>>());
    let work = || {
        let mut cluster = Cluster::start_with(2, &[("MOS_LIVE_FROM", "0")]);
        while let Some((point, victim)) = { scenes.lock().unwrap().pop() } {
            try_one(&mut cluster, point, victim);
        }
    };
    std::thread::scope(|scope| {
        for worker in [scope.spawn(work), scope.spawn(work), scope.spawn(work)] {
            worker.join().unwrap();
        }
    });
}

/// Where the receiving host fails, as for lack of memory, or refuses.
const REFUSED: [&str; 9] = [
    "target.verdict",
    "target.round",
    "target.build",
    "target.meta",
    "target.pages",
    "target.ready",
    "target.channel",
    "target.take",
    "target.start",
];

/// Has a program move to a node that cannot take it.
fn refuse_one(point: &str, late: &str) {
    let context = format!("{point} fails, {late}");
    let fault: &'static str = format!("mos-host/{point}").leak();
    let cluster = Cluster::start_with(2, &[("MOS_FAULT", fault)]);
    let variables = [("MOS_LIVE_FROM", "0"), ("MOS_LATE", late)];
    let mut counter = Counter::start_threads(&cluster, &variables);
    for _ in 0..2 {
        let output = migrate(&cluster, counter.pid(), "2");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{context}: {output:?}");
        let why = [
            "fault injected",
            "connection was lost",
            "target node aborted",
        ];
        assert!(
            why.iter().any(|why| said.contains(why)),
            "{context}: {said}"
        );
        counter.must_run(&context);
        counter.wait_to_grow();
        let place = only(&cluster, 1).map(|info| info.place);
        assert_eq!(place, Some(Place::Home), "{context}");
    }
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well, "{context}");
}

#[test]
fn a_process_with_threads_stays_where_it_is_when_its_receiver_fails() {
    isolate!();
    let all = REFUSED.iter();
    let all = all.flat_map(|point| ["never", "always"].map(|late| (*point, late)));
    check_all(all, |(point, late)| refuse_one(point, late));
}
