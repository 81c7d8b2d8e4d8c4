//! Nodes whose kernel answers, but whose processes are stopped.

use crate::support::{scripts, source};

#[test]
fn a_stopped_node_is_named_and_only_what_cannot_resume_waits() {
    let script = format!(
        "data={:?}; . $data/cases.sh; whole_node",
        source("unresponsive")
    );
    let options = ["-n", "3", "--no-balance"];
    scripts::with(("MOS_NETWORK_TIMEOUT", "9"), &options, &script);
}
