//! Network failures and exhausted resources on machines in namespaces, with the default timeouts.

use crate::support::bed::AFTER_CUT;
use crate::support::bed::{Bed, TWO_MACHINES, TWO_NETWORKS};

#[test]
fn a_cut_cable_ends_what_is_away_and_keeps_what_is_on_its_way() {
    TWO_MACHINES.expect("cut", &AFTER_CUT);
}

/// All nodes answer, and nothing moves: that must not look like a healthy cluster.
#[test]
fn a_fire_wall_is_named() {
    TWO_MACHINES.expect(
        "firewall",
        &[
            "Cluster:   2 of 2 nodes respond",
            "10.87.0.2        cut",
            "no connection to any other node",
            "a firewall blocks TCP port 20253",
            "-> open TCP port 20253 between all nodes",
            "No fault found: all 2 nodes are reachable and configured consistently",
        ],
    );
}

/// A home to which nobody can connect: its processes would never hear of it again.
#[test]
fn no_process_leaves_a_home_that_cannot_be_reached() {
    TWO_MACHINES.expect(
        "inward",
        &[
            "mosrun: 127",
            "the target node cannot reach the home node",
            "10.87.0.2        cut",
            "no other node can connect",
        ],
    );
}

#[test]
fn a_cable_that_is_cut_in_any_phase_of_a_live_move_leaves_one_copy_or_a_message() {
    let out = ["watch", "round", "meta", "pages", "switch"];
    let mut wanted = out.map(|point| format!("source.{point} 7: ")).to_vec();
    for point in ["source.push", "target.round", "target.meta"] {
        wanted.push(format!("{point} 137: "));
        wanted.push("mosrun: Lost communication with 10.87.0.2".to_owned());
    }
    // All of it is at home by then.
    wanted.push("target.take 7: ".to_owned());
    TWO_MACHINES.expect("phases", &wanted);
}

#[test]
fn messages_outlive_a_cut_cable_and_daemons() {
    let bed = Bed {
        program: "mail/order.c",
        ..TWO_MACHINES
    };
    let wanted = ["it goes on", "status 0: all have come"];
    bed.expect("letters", &wanted);
}

#[test]
fn a_shortcut_outlives_a_cut_cable_and_daemons() {
    TWO_NETWORKS.expect("pipes", &["all has arrived"]);
}

#[test]
fn a_shortcut_between_two_homes_needs_no_cable_between_them() {
    TWO_NETWORKS.expect("connections", &["all has arrived"]);
}

#[test]
fn what_is_scarce_stops_no_program() {
    TWO_MACHINES.expect(
        "scarce",
        &[
            "dd 1: No space left on device",
            "dd wrote what there was room for",
            "refused",
            "big 7: ",
            "other 7: ",
        ],
    );
}
