//! Compression between nodes.

use crate::support::scripts::with;

#[test]
fn departures_onward_migrations_and_returns_use_zstd() {
    let script = include_str!("../data/compression.sh");
    with(("MOS_SLOW_LINK", "1"), &["-n", "3"], script);
}
