//! What a playground is to be.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

/// What the user asked for.
pub struct Options {
    pub nodes: u32,
    pub shake_ms: Option<u64>,
    /// Seeds the destinations that `shake_ms` chooses.
    pub seed: Option<u64>,
    /// Processes are moved without order.
    pub balance: bool,
    /// CPUs of each node in turn; none: all share all.
    pub cpus: Vec<Vec<usize>>,
    /// What part of a CPU each node in turn is held to, in percent; none: they are not held.
    pub speeds: Vec<u32>,
    /// Megabytes of each node in turn; none: all have all.
    pub memory: Vec<u32>,
    /// The web monitor's address.
    pub web: Option<SocketAddr>,
    /// After how many seconds the last node is killed.
    pub crash: Option<u32>,
    pub keep: bool,
    pub dir: Option<PathBuf>,
    pub command: Vec<OsString>,
    /// Argument 0 of the command, if it is not its name.
    pub arg0: Option<&'static str>,
}
