//! The files of `/etc/mosix`: where they are, and what they say. Formats are MOSIX 4's; `ports` is ours.

mod agreement;
mod batch;
pub(crate) mod cpu_limit;
pub(crate) mod down_nodes;
pub mod freeze;
pub(crate) mod gpus;
mod hosts;
pub(crate) mod joining;
pub mod journal;
mod limits;
mod lines;
pub(crate) mod link_tests;
pub(crate) mod links;
mod map;
mod node;
mod optimization;
pub(crate) mod outage;
mod own_name;
pub mod partners;
mod paths;
mod personal;
pub mod private;
mod queue;
pub(crate) mod rejoin;
mod save;
mod secret;
mod security;
pub(crate) mod temporary;
mod userview;
mod watch;

use std::fmt;
use std::path::{Path, PathBuf};

pub use agreement::check_aliases;
pub use batch::BatchConf;
pub use freeze::FreezeConf;
pub use hosts::{Hosts, Lookup, Named};
pub use limits::{BestNode, MaxGuests, MosrunConf, read_hidden, read_retainpri, read_speed};
pub use lines::{read_table, read_text};
pub use map::{NodeMap, Range};
pub use node::{Config, Member, Overrides, Ports, own_address, read_ports};
pub(crate) use optimization::Feature;
pub use optimization::{Disabled, Optimization};
pub use partners::Partner;
pub use paths::Paths;
pub use personal::host_name;
pub(crate) use personal::{HostNames, host_label};
pub use private::PrivateConf;
pub use queue::QueueConf;
pub use save::{remove, save};
pub use secret::{Secret, read_secret};
pub use security::{Encryption, Security};
pub use userview::UserView;
pub use watch::Fingerprint;

/// What is wrong with a file, and where.
#[derive(Debug)]
pub struct ConfigError {
    pub file: PathBuf,
    /// Line from 1; 0 when it is about the file as a whole.
    pub line: usize,
    pub what: String,
}

impl ConfigError {
    fn new(file: &Path, line: usize, what: impl Into<String>) -> ConfigError {
        ConfigError {
            file: file.to_path_buf(),
            line,
            what: what.into(),
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.file.display(), self.what),
            line => write!(f, "{}:{line}: {}", self.file.display(), self.what),
        }
    }
}

impl std::error::Error for ConfigError {}

impl From<ConfigError> for std::io::Error {
    fn from(error: ConfigError) -> Self {
        std::io::Error::other(error)
    }
}
