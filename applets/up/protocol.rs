//! Messages between the command and its agents. Both are the same build, so there are no versions.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::ffi::OsStrExt;

use serde::{Deserialize, Serialize};

use crate::config::Paths;
use crate::config::links::Route;

/// The limit for one message, in bytes.
pub const LIMIT: usize = 1 << 20;

/// Configuration files: names and contents.
pub type Files = Vec<(String, String)>;

/// The pids of guests on their home nodes, and their peak sizes in bytes.
pub type Peaks = Vec<(i32, u64)>;

/// The agent's first message, inside a `Result` like every [`Reply`].
#[derive(Default, Serialize, Deserialize)]
pub struct Facts {
    pub hostname: String,
    /// The node's root directory.
    pub root: Vec<u8>,
    /// All but loopback addresses. The one that ssh connected to is first.
    pub addresses: Vec<Ipv4Addr>,
    /// Each IPv4 address, after the name of its interface.
    pub interfaces: Vec<(String, Ipv4Addr)>,
    /// The address that ssh connected to, of either family.
    pub server: Option<IpAddr>,
    /// Equal for two logins to one machine.
    pub machine: String,
    /// Connects an ssh session to the node's link process.
    pub carrier_command: String,
    /// That of the node which `mos up` has installed here, if any.
    pub identity: Option<String>,
    /// A mos binary on the machine, as a command for a login shell.
    pub program: String,
    pub can_encrypt: bool,
    /// The setting in the node's `encryption` file, if it has one.
    pub encryption: Option<String>,
    pub daemon: DaemonState,
}

/// Whether the node's mosd is running, or why not.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub enum DaemonState {
    Running,
    /// On purpose, or it has never run.
    #[default]
    Stopped,
    Crashed,
    Rebooted,
}

/// The part of a machine that a batch system has allocated.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Resources {
    pub cpus: u16,
    pub memory_mb: Option<u32>,
}

impl Facts {
    pub fn paths(&self) -> Paths {
        Paths::under(OsStr::from_bytes(&self.root))
    }

    pub fn has_address(&self, address: Ipv4Addr) -> bool {
        address.is_loopback() || self.addresses.contains(&address)
    }
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Fails if the machine cannot be a node. Changes nothing.
    Check,
    /// Fails if a program other than the node's mosd uses this port.
    CheckPort(Ipv4Addr, u16),
    /// Fails if the node has processes.
    CheckIdle,
    /// Sets a port that `mos up` has chosen. Stops mosd if that is a change.
    SetPort(u16),
    /// Lets `Recall` and `Remove` abandon processes that cannot return home.
    Force,
    /// Marks the node's directory with this identity.
    Claim(String),
    /// The agent's binary was copied for this command, and is to be removed with the node.
    AdoptBinary,
    /// Writes those of the files that are missing.
    Create(Files),
    /// Writes files that follow from the list of nodes.
    Update(Files),
    /// Limits the node that `Start` creates.
    Limit(Resources),
    /// Waits briefly for the jobs of a temporary node. The note names the processes that remain.
    AwaitJobs,
    /// Installs this build, and starts, restarts or reloads mosd.
    Start,
    /// Ends mosd. Its link process exits when it has delivered everything.
    Stop,
    /// Has a running mosd reread its files.
    Reload,
    /// Makes the commands available in the user's `PATH`.
    LinkCommands,
    /// Accepts links on the address that ssh connected to.
    Listen,
    /// Tries to reach each node at its possible addresses. The note is a list of `Reach` in JSON.
    Probe(Vec<(Ipv4Addr, Vec<IpAddr>)>),
    /// Sets or removes entries of the `links` file, and reloads mosd.
    Route(Vec<(Ipv4Addr, Option<Route>)>),
    /// Fails unless mosd can connect to and exchange load reports with this node.
    Reach(Ipv4Addr),
    /// Lists the processes with unencrypted connections, given the nodes that lack kernel TLS.
    Unencrypted(Vec<Ipv4Addr>),
    /// The note is the [`Peaks`] of the node's guests in JSON.
    Peaks,
    /// The note describes the shortage, if these processes fit neither at home nor on the given nodes.
    /// After `Force`, they are then ordered home.
    CheckMemory(Peaks, Vec<Ipv4Addr>),
    /// Brings the node's processes home. Fails if any of them cannot run without mosd.
    Recall,
    /// Expels guests, stops mosd and removes the node.
    Remove,
}

/// A note for the user, which may be empty, or the reason for a failure.
pub type Reply = Result<String, String>;

/// An agent answers a request with any number of `Waiting`, and then `Done`.
#[derive(Serialize, Deserialize)]
pub enum Response {
    /// What the agent waits for.
    Waiting(String),
    Done(Reply),
}
