//! How a process that is away can go on at home as it was when it left (`mosrun --survive`).

use serde::{Deserialize, Serialize};

/// What home's list of calls for that has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WayBack {
    /// How many calls.
    pub listed: u64,
    /// Descriptors whose positions they put back.
    pub positions: Vec<i32>,
    /// Those that have been opened since, and are closed.
    pub opened: Vec<i32>,
    /// How many signals it has had since, of which home keeps a few that it gets again.
    pub signals: u32,
}
