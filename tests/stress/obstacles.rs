//! `mosrun --summary` names the obstacle of real jobs, and its remedy helps.

use std::time::Duration;

use crate::support::bed::TWO_MACHINES;
use crate::support::process::alone;

fn expect(case: &str) {
    let (lines, limit) = (["recognized", "remedied"], Duration::from_secs(300));
    // Any other test would be the job's obstacle.
    alone(|| TWO_MACHINES.expect_with("obstacles", &[("CASE", case)], limit, &lines));
}

#[test]
fn a_serial_parent() {
    expect("serial");
}

#[test]
fn threads_instead_of_processes() {
    expect("threads");
}

#[test]
fn a_fixed_pool_size() {
    expect("size");
}

#[test]
fn an_option_that_disables_the_hook() {
    expect("option");
}

#[test]
fn a_path_without_the_hook() {
    expect("path");
}

#[test]
fn start_up() {
    expect("start");
}

#[test]
fn unlike_cpus() {
    expect("unlike");
}

#[test]
fn busy_servers() {
    expect("servers");
}

#[test]
fn a_saturated_home() {
    expect("home");
}

#[test]
fn a_saturated_link() {
    expect("link");
}

#[test]
fn recovery_traffic() {
    expect("recovery");
}
