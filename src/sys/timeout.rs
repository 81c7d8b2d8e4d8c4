//! The network timeout: how long a node may be silent before it counts as lost.
//!
//! The timeouts for TCP connections and for the phases of a migration depend on each other's order,
//! so they are scaled together. Tests shorten them with `MOS_NETWORK_TIMEOUT=SECONDS`, which must be
//! the same for every mosd and mosrun of a cluster.

use std::sync::LazyLock;
use std::time::Duration;

const DEFAULT_SECONDS: u32 = 45;
/// Below this, the keepalive interval would be less than the kernel's unit of one second.
const MIN_SECONDS: u32 = 9;

/// Scales a timeout that was chosen for the default network timeout to the configured one.
#[must_use]
pub fn scaled(default: Duration) -> Duration {
    static SECONDS: LazyLock<u32> =
        LazyLock::new(|| seconds(std::env::var("MOS_NETWORK_TIMEOUT").ok().as_deref()));
    default * *SECONDS / DEFAULT_SECONDS
}

/// How long to wait for a placement decision. Tests that assert a decision lengthen this with
/// `MOS_PLACEMENT_TIMEOUT=SECONDS`, so that the machine's speed does not change it.
pub(crate) fn placement(default: Duration) -> Duration {
    static SECONDS: LazyLock<Option<u16>> =
        LazyLock::new(|| std::env::var("MOS_PLACEMENT_TIMEOUT").ok()?.parse().ok());
    default.max(Duration::from_secs(SECONDS.unwrap_or(0).into()))
}

fn seconds(setting: Option<&str>) -> u32 {
    let seconds = setting.and_then(|text| text.parse().ok());
    seconds
        .unwrap_or(DEFAULT_SECONDS)
        .clamp(MIN_SECONDS, DEFAULT_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_stays_within_its_range() {
        let settings = [None, Some("soon"), Some("0"), Some("15"), Some("1000")];
        assert_eq!(settings.map(seconds), [45, 45, 9, 15, 45]);
    }
}
