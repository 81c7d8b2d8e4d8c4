//! Network outages that last longer than the network timeout.

use crate::support::bed::Bed;
use crate::support::require;

const SWITCH: Bed = Bed {
    network: "switch",
    program: "beds/outage/mapper.c",
    network_timeout: Some(9),
};

#[test]
fn jobs_wait_unless_they_are_killed_or_evicted_or_their_node_reboots() {
    let expected = include_str!("../data/beds/outage/wait.expected");
    SWITCH.expect("outage/direct", &Vec::from_iter(expected.lines()));
}

#[test]
fn jobs_do_the_same_on_relayed_links() {
    let expected = include_str!("../data/beds/outage/wait.expected");
    SWITCH.expect("outage/relayed", &Vec::from_iter(expected.lines()));
}

#[test]
fn post_copy_continues_after_an_outage() {
    if require::userfaultfd() {
        SWITCH.expect("outage/paging", &["direct 0 20000000", "onward 0 20000000"]);
    }
}

#[test]
fn random_faults_lose_only_the_jobs_of_a_crashed_node() {
    if require::tools(&["nft"]) {
        SWITCH.expect("outage/soak", &["all jobs are accounted for"]);
    }
}

#[test]
fn survivors_have_each_effect_once_despite_random_losses() {
    let bed = Bed {
        program: "old_kernel/mask.c",
        ..SWITCH
    };
    if require::tools(&["make", "/usr/bin/python3"]) {
        bed.expect("outage/survive", &["all jobs are correct"]);
    }
}
