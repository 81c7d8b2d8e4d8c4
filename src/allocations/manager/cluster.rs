//! What `mos up` gives the manager.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use crate::allocations::file::Written;
use crate::allocations::messages::Slot;
use crate::allocations::program::Directory;
use crate::allocations::relay::{Relay, Stream};
use crate::allocations::slurm::Request;
use crate::config::Paths;
use crate::config::links::Route;

pub struct Options {
    pub jobs: Option<u16>,
    pub cpu_hours: Option<f64>,
    pub idle_timeout: Duration,
    pub home_timeout: Duration,
    pub has_command: bool,
    pub is_portable: bool,
    pub is_quiet: bool,
    /// Saves and ends the command, if it has checkpoints. It returns after a failure too.
    pub save_job: Option<Box<dyn FnOnce() + Send>>,
}

/// A cluster whose only node is node 1.
pub struct Cluster {
    pub paths: Paths,
    pub hostname: String,
    pub first: Box<dyn FirstNode>,
    pub test: Test,
    pub access: Access,
}

/// Where nodes connect and jobs are submitted: on this machine, or through a relay.
pub struct Access {
    pub join_command: String,
    pub submitter: Option<Submitter>,
    pub file: Option<Written>,
    pub directory: Option<Directory>,
    pub relay: Option<Relay>,
}

/// Where Slurm's commands are to run.
pub enum Submitter {
    Local(Request),
    Relay(Arc<Stream>),
}

/// The installation of node 1. A temporary one is removed when this is dropped.
pub trait FirstNode: Send {
    /// Tells mosd of the other nodes. It reaches them through `hub`, unless they connect to it.
    fn write_maps(&mut self, slots: &[Slot], hub: Option<(Ipv4Addr, Route)>) -> io::Result<()>;
    fn start_mosd(&self) -> io::Result<()>;
    /// Waits briefly for the processes that have outlived the command.
    fn await_jobs(&self);
}

/// Migrates a process to a node and back, and compares the CPUs. `option` is how the user asks for
/// portability.
pub type Test = fn(&Paths, node: Ipv4Addr, option: &str) -> io::Result<Option<Lack>>;

/// Features of node 1's CPU that another node lacks.
pub struct Lack {
    /// All jobs need them.
    pub is_basic: bool,
    pub advice: String,
}
