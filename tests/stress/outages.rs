//! Network outages that last longer than the network timeout.

use mos::sys::spawn::fresh;

use crate::support::bed::Bed;
use crate::support::process::alone;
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
fn jobs_do_not_wait_for_a_removed_node() {
    let expected = [
        "removed 137 removed from the cluster",
        "batch 255 removed from the cluster",
        "kept 0",
    ];
    SWITCH.expect("outage/removed", &expected);
}

#[test]
fn post_copy_continues_after_an_outage() {
    if require::userfaultfd() {
        SWITCH.expect("outage/paging", &["direct 0 20000000", "onward 0 20000000"]);
    }
}

#[test]
fn a_recovery_avoids_a_slow_link() {
    let tun = std::fs::File::options().write(true).open("/dev/net/tun");
    if require::that(tun.is_ok(), "/dev/net/tun") {
        SWITCH.expect("outage/near", &["continues on 10.87.0.4", "status 0"]);
    }
}

#[test]
fn random_faults_lose_only_the_jobs_of_a_crashed_node() {
    if require::tools(&["nft"]) {
        alone(|| SWITCH.expect("outage/soak", &["all jobs are accounted for"]));
    }
}

fn survives_random_losses(scenario: &str, tools: &[&str]) {
    let bed = Bed {
        program: "old_kernel/mask.c",
        ..SWITCH
    };
    if require::tools(&["/usr/bin/python3"]) && require::tools(tools) {
        bed.expect(
            &format!("outage/survive_{scenario}"),
            &["all jobs are correct"],
        );
    }
}

#[test]
fn threads_and_pools_survive_random_losses() {
    match fresh("/usr/bin/python3")
        .args(["-c", "import joblib"])
        .output()
    {
        Ok(output) if output.status.success() => {
            alone(|| survives_random_losses("pools", &["flock"]))
        }
        _ => require::skip("python3-joblib"),
    }
}

#[test]
fn jobs_under_workers_alone_survive_random_losses_or_fail_clearly() {
    survives_random_losses("workers", &["flock"]);
}

#[test]
fn builds_survive_random_losses() {
    survives_random_losses("make", &["make", "flock"]);
}

#[test]
fn large_simulations_survive_random_losses() {
    survives_random_losses("simulation", &[]);
}

#[test]
fn r_workers_survive_random_losses() {
    survives_random_losses("r", &["Rscript"]);
}
