//! Nodes whose kernel answers, but whose processes are stopped.

use crate::support::{scripts, source};

#[test]
fn a_wait_ends_only_if_mosd_is_silent_too() {
    let script = format!(
        "data={:?}; . $data/cases.sh; timeouts",
        source("unresponsive")
    );
    let options = ["-n", "3", "--no-balance"];
    scripts::with(("MOS_NETWORK_TIMEOUT", "9"), &options, &script);
}

#[test]
fn a_long_migration_is_not_silence() {
    let script = format!(
        "data={:?}; . $data/cases.sh; slow_migration",
        source("unresponsive")
    );
    let variables = [
        ("MOS_NETWORK_TIMEOUT", "9"),
        ("MOS_LIVE_FROM", "99999999999"),
        ("MOS_FAULT", "node-3/target.build:stop"),
    ];
    scripts::with_all(&variables, &["-n", "3", "--no-balance"], &script);
}
