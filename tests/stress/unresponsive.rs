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
