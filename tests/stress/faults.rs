//! Every fault point of a migration, in every direction, as an error and as a crash.

use mos::migrate::fault::POINTS;

use crate::support::check_all;
use crate::support::fixtures::faults::{LIVE, any_run, run};
use crate::support::require;

/// Every point on the first of the moves that passes it, then every one that a later move passes: on the way on to node 3, and
/// home. (A host that dies before it has sent its guest away takes it along; so senders other than home's only fail.)
fn faults() -> Vec<(String, bool)> {
    let early = ["source.watch", "source.round", "target.round"];
    let points = POINTS.iter();
    let points: Vec<&str> = points
        .filter(|point| !early.contains(*point))
        .copied()
        .collect();
    let mut faults: Vec<String> = points
        .iter()
        .flat_map(|point| [point.to_string(), format!("{point}:die")])
        .collect();
    let (sources, targets): (Vec<&str>, Vec<&str>) = points
        .iter()
        .partition(|point| point.starts_with("source."));
    faults.extend(sources.iter().map(|point| format!("mos-host/{point}")));
    for who in ["node-3", "mos-mover"] {
        let points = targets.iter().filter(|point| {
            // A mover that brings a process home has other work than a host.
            let hosts = [
                "target.build",
                "target.ctl",
                "target.start",
                "target.running",
            ];
            who != "mos-mover" || !hosts.contains(*point)
        });
        faults.extend(
            points.flat_map(|point| [format!("{who}/{point}"), format!("{who}/{point}:die")]),
        );
    }
    // There the handover is final, and the outcome depends on whether the program has printed since
    // it left home. The e2e test `a_failure_after_the_final_handover` asserts both outcomes.
    faults.retain(|fault| !fault.starts_with("node-3/target.running"));
    let live = LIVE
        .iter()
        .flat_map(|point| [point.to_string(), format!("{point}:die")]);
    let later = [
        "mos-host/source.round",
        "node-3/target.round",
        "node-3/target.round:die",
        "mos-mover/target.round",
        "mos-mover/target.round:die",
    ];
    let live = live.chain(later.map(String::from));
    let live: Vec<(String, bool)> = live.map(|fault| (fault, true)).collect();
    let all = faults.into_iter().map(|fault| (fault, false));
    all.chain(live).collect()
}

#[test]
fn exactly_one_copy_lives_on_whatever_fails() {
    let expected = run(None, false).out;
    check_all(faults(), |(fault, live)| {
        assert_eq!(
            run(Some(&fault), live).out,
            expected,
            "with {fault}, {live}"
        );
    });
}

/// Points that are met, with late memory, before the receiver has taken over for good: failing there costs nothing.
const BEFORE_LATE: [&str; 12] = [
    "source.meta",
    "source.pages",
    "source.built",
    "source.channel",
    "source.switch",
    // A host that ends there has handed over already, and has what was still to follow.
    "mos-mover/source.started",
    "target.meta",
    "target.pages",
    "target.ready",
    "target.channel",
    "target.take",
    "target.start",
];

/// Memory that is still to come ties the process to two nodes: if one fails then, it is lost, or as it was when it left home; but it never
/// goes on with memory that is not its own.
#[test]
fn what_fails_while_memory_is_still_to_come_ends_the_program_or_nothing() {
    if !require::userfaultfd() {
        return;
    }
    let undisturbed = any_run(None, true, Some("always"));
    let expected = undisturbed.out;
    assert!(expected.ends_with("status 7\n"), "{expected}");
    let moves = undisturbed.moves;
    assert_eq!(moves.matches("of it after resuming").count(), 2, "{moves}");
    let both = |point: &&str| [point.to_string(), format!("{point}:die")];
    let mut faults: Vec<(String, bool)> = Vec::new();
    for fault in BEFORE_LATE.iter().flat_map(both) {
        faults.push((fault, false));
    }
    let late = mos::migrate::fault::LATE_POINTS.iter();
    for fault in late.chain(&["source.started"]).flat_map(both) {
        let who = match fault.starts_with("source") {
            true => "mos-host",
            false => "node-3",
        };
        faults.push((format!("{who}/{fault}"), true));
        faults.push((fault, true));
    }
    check_all(faults, |(fault, costs)| {
        let run = any_run(Some(&fault), true, Some("always"));
        if costs && run.err.contains("Lost communication with") {
            let before = run.out.rsplit_once("status ").map_or("", |cut| cut.0);
            assert!(expected.starts_with(before), "{fault}: {}", run.out);
            assert!(run.out.ends_with("status 137\n"), "{fault}: {}", run.out);
        } else {
            assert_eq!(run.out, expected, "{fault}: {}; {}", run.err, run.moves);
            assert_eq!(run.err, "", "{fault}: {}", run.moves);
        }
    });
}
