//! `outage-timeout`: how long jobs wait for an unreachable node.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use super::lines::{data_lines, read_text};
use super::{ConfigError, Paths, host_label, joining};
use crate::sys::outage::NETWORK_TIMEOUT;
use crate::sys::timeout::scaled;

const DEFAULT: Duration = Duration::from_secs(40 * 60);
/// The kernel's limit is 24 days.
const MAX_SECONDS: u64 = 480 * 3600;
/// The default in a cluster that machines join. Its manager decides when a node is lost, and a
/// scheduler may suspend one for any time.
pub(crate) const UNLIMITED: Duration = Duration::from_secs(MAX_SECONDS);

pub(super) fn file(paths: &Paths) -> PathBuf {
    paths.etc().join("outage-timeout")
}

/// The result is never less than the network timeout.
pub(crate) fn read(paths: &Paths) -> Result<Duration, ConfigError> {
    let file = file(paths);
    let timeout = match read_text(&file)? {
        None if joining::planned_cpus(paths).is_some() => UNLIMITED,
        text => parse(&text.unwrap_or_default(), &file)?,
    };
    Ok(timeout.max(scaled(NETWORK_TIMEOUT)))
}

/// This node's setting, or the default if the file is invalid, which mosd reports.
pub(crate) fn read_or_default(paths: &Paths) -> Duration {
    read(paths).unwrap_or(DEFAULT)
}

/// The setting when this process first needed it.
pub(crate) fn timeout() -> Duration {
    static TIMEOUT: LazyLock<Duration> = LazyLock::new(|| read_or_default(&Paths::from_env()));
    *TIMEOUT
}

/// How long a process waits for memory, of which no manager knows.
pub(crate) fn timeout_for_room() -> Duration {
    match timeout() {
        UNLIMITED if !file(&Paths::from_env()).exists() => DEFAULT,
        timeout => timeout,
    }
}

/// How long a process now waits for a silent node. A manager that has been killed declares none lost.
pub(crate) fn timeout_for_node() -> Duration {
    match timeout() {
        UNLIMITED if !joining::is_thawing(&Paths::from_env()) => timeout_for_room(),
        timeout => timeout,
    }
}

/// What a user is told when `node` becomes unreachable.
pub(crate) fn notice(node: impl Into<IpAddr>) -> String {
    let node = label(node.into());
    format!("{node} is unreachable; waiting{} for it", limit())
}

/// The same if only its kernel answers. `has_limit` means that the timeout applies.
pub(crate) fn silence_notice(node: Ipv4Addr, has_limit: bool) -> String {
    let limit = has_limit.then(limit);
    format!(
        "{} does not respond; processes that cannot continue elsewhere wait{} for it",
        host_label(node),
        limit.unwrap_or_default()
    )
}

pub(crate) fn label(node: IpAddr) -> String {
    match node {
        IpAddr::V4(node) => host_label(node),
        other => other.to_string(),
    }
}

fn limit() -> String {
    match timeout_for_node().as_secs() {
        MAX_SECONDS => String::new(),
        seconds @ ..120 => format!(" up to {seconds} seconds"),
        seconds => format!(" up to {} minutes", seconds / 60),
    }
}

fn parse(text: &str, file: &Path) -> Result<Duration, ConfigError> {
    let mut timeout = None;
    for (number, line) in data_lines(text) {
        let what = "expected one time of at most 480 hours, such as 90s, 40m or 2h";
        let value = duration(line.trim()).filter(|_| timeout.is_none());
        timeout = Some(value.ok_or_else(|| ConfigError::new(file, number, what))?);
    }
    Ok(timeout.unwrap_or(DEFAULT))
}

/// A number with one of the units `s`, `m` and `h`.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    let mut units = [('s', 1), ('m', 60), ('h', 3600)].into_iter();
    let (count, unit) = units.find_map(|(name, unit)| Some((text.strip_suffix(name)?, unit)))?;
    let seconds = count.trim_end().parse::<u64>().ok()?.checked_mul(unit)?;
    (seconds <= MAX_SECONDS).then(|| Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_one_time_with_a_unit() {
        let seconds = |text| parse(text, Path::new("f")).ok().map(|time| time.as_secs());
        let valid = ["", "90s", "# comment\n5 m\n", "2h"];
        assert_eq!(valid.map(seconds), [2400, 90, 300, 7200].map(Some));
        assert_eq!(["40", "-1s", "481h", "1m\n2m", "m"].map(seconds), [None; 5]);
    }
}
