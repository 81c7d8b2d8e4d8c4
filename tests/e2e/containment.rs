//! Machines in network namespaces: aliases,  a lost link, and the sandbox of a guest.

use crate::support::bed::AFTER_CUT;
use crate::support::bed::{Bed, TWO_MACHINES, TWO_NETWORKS};

#[test]
fn nodes_with_addresses_in_two_networks_are_one_cluster() {
    TWO_NETWORKS.expect(
        "aliases",
        &[
            "node 3 = 10.9.0.21",
            "the counter of a1: 3 4 2 4 here",
            "by orders of those who have it: 4 2 here",
            "the counter of b1: 1 2 4 1 here",
            "a1 7: ",
            "b1 7: ",
        ],
    );
}

/// Canaries on machine 2, none of which may be reached; what mos-host is and needs there. An attack on what mos has in the attacker itself
/// costs that one process its life, and nobody else anything.
#[test]
fn a_hostile_guest_reaches_nothing() {
    let bed = Bed {
        program: "guests/hostile.c",
        ..TWO_MACHINES
    };
    bed.expect(
        "hostile",
        &[
            "contained",
            "files: 0",
            "sockets: 0",
            "processes: 0",
            "other ABIs: 0",
            "kernel: 0",
            "segments: 0",
            "exhaustion: 0",
            "the host's code: 0",
            "jumps: 0",
            "trapped: -9",
            "its stub written to: 0",
            "its stub unmapped: 0",
            "its stub says that it is away: 0",
            "its stub entered: 0",
            "nonsense: 0",
            "done",
            "status 0",
            "mosrun: Lost communication with 10.87.0.2",
            "canaries alive",
            "nobody left",
        ],
    );
}

#[test]
fn a_lost_link_ends_remote_processes_and_keeps_a_migrating_one() {
    let bed = Bed {
        network_timeout: Some(9),
        ..TWO_MACHINES
    };
    bed.expect("cut", &AFTER_CUT);
}
