//! Processes that are killed on their remote node.

use crate::support::{scripts, source};

#[test]
fn the_cause_is_reported_and_pools_fail() {
    scripts::with(
        ("data", &source("losses").to_string_lossy()),
        &["-n", "2", "--no-balance"],
        include_str!("../data/losses/pools.sh"),
    );
}
