//! `mos up --via`: a *relay* on the login node listens and runs Slurm's commands for node 1.
//!
//! The `client` on node 1 logs in and sends a [`Setup`]. The `daemon` starts a link process, and the
//! ssh session becomes the carrier of a link to that. All later messages use one stream of this link,
//! so a new login neither loses nor repeats any. The daemon's `service` handles them.

pub mod client;
pub mod daemon;
mod service;

use std::io;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::messages::{Orders, Report};
use super::sbatch::{Call, Reply};
use crate::applets::up::interface::Interfaces;
use crate::config::Paths;
use crate::link::control;
use crate::sys::outage;
use crate::wire::frame::write_frame;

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

#[derive(Serialize, Deserialize)]
pub enum ToRelay {
    /// For this instance. The slots are omitted if they equal the previous ones.
    Orders(u64, Orders),
    Slurm(Call),
    /// This job has ended, and its output is not needed.
    Forget(String),
    /// Cancels all jobs, and removes their files.
    End,
}

#[derive(Serialize, Deserialize)]
enum FromRelay {
    Report(Report),
    Closed(u64),
    Slurm(Reply),
    /// With the result of cancelling the jobs.
    Ended(Result<(), String>),
}

/// Either end of the stream. Any thread may send, and one reads.
pub struct Stream {
    socket: TcpStream,
    paths: Paths,
    sending: Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stream {
    fn new(socket: TcpStream, paths: &Paths, home_timeout: Duration) -> io::Result<Arc<Stream>> {
        socket.set_nodelay(true)?;
        outage::limit_backoff(&socket);
        outage::set_timeout(&socket, outage::at_home(home_timeout))?;
        Ok(Arc::new(Stream {
            socket,
            paths: paths.clone(),
            sending: Mutex::default(),
        }))
    }

    /// The reader notices a failure. This does not block during an outage, because each node and
    /// Slurm have only one unanswered message.
    pub fn send(&self, message: &impl Serialize) {
        let _turn = lock(&self.sending);
        let _ = write_frame(&mut &self.socket, message);
    }

    /// That of the other link process, which keeps running when the user stops `mos up`.
    pub fn silence(&self) -> Duration {
        control::backlog_at(|| self.paths.clone(), &self.socket).silence
    }
}
