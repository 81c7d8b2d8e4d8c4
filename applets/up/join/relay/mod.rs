//! `mos up --via`: a *relay* on the login node listens and runs Slurm's commands for node 1.
//!
//! The `client` on node 1 logs in and sends a [`Setup`]. The `daemon` starts a link process, and the
//! ssh session becomes the carrier of a link to that. All later messages use one stream of this link,
//! so a new login neither loses nor repeats any. The daemon's `service` handles them.

pub mod client;
pub mod daemon;
mod service;

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::applets::up::interface::Interfaces;

/// The only argument of `mos up` on the login node.
pub const ARGUMENT: &str = "--relay";

#[derive(Serialize, Deserialize)]
struct Setup {
    sbatch: Option<Vec<String>>,
    file: Option<PathBuf>,
    /// Alternatives that are free on node 1.
    ports: Vec<u16>,
    interfaces: Option<Interfaces>,
    home_timeout: Duration,
    secret: Vec<u8>,
    /// The first message of the stream, since other users may reach a proxy address.
    token: u64,
}

/// The answer to a [`Setup`], inside a `Result`.
#[derive(Serialize, Deserialize)]
struct Ready {
    port: u16,
    /// About a limit of the login node.
    warning: Option<String>,
    join_command: String,
    /// Of the link process's files.
    root: PathBuf,
    /// Connects a later ssh session to the link process.
    carrier_command: String,
}
