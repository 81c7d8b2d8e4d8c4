//! Pools that repeat a task after a network timeout.

use crate::support::{isolation, require, scripts, source};

/// Only a repeatable worker is given up after the network timeout. Others wait as in an outage.
#[test]
fn a_task_is_repeated_if_its_server_stops_answering() {
    // The firewall rules must stay in the test's own network namespace.
    if require::root()
        && require::tools(&["nft"])
        && require::that(isolation::is_available(), "namespaces")
    {
        let script = format!("data={:?}; . $data/cases.sh; silence", source("repeats"));
        let options = ["-n", "2", "--no-balance"];
        scripts::with(("MOS_NETWORK_TIMEOUT", "9"), &options, &script);
    }
}
