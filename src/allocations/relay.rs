//! The stream between the manager and the relay of `mos up --via`.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::messages::{Orders, Report};
use super::policy::calls::{Call, Reply};
use crate::config::Paths;
use crate::config::links::Route;
use crate::link::control;
use crate::sys::outage;
use crate::wire::frame::write_frame;

#[derive(Serialize, Deserialize)]
pub enum ToRelay {
    /// For this instance. The slots are omitted if they equal the previous ones.
    Orders(u64, Orders),
    Slurm(Call),
    /// Cancels all jobs, and removes their files.
    End,
}

#[derive(Serialize, Deserialize)]
pub enum FromRelay {
    Report(Report),
    Closed(u64),
    Slurm(Reply),
    /// With the result of cancelling the jobs.
    Ended(Result<(), String>),
}

/// Either end of the stream. Any thread may send, and one reads.
pub struct Stream {
    pub socket: TcpStream,
    pub paths: Paths,
    sending: Mutex<()>,
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stream {
    pub fn new(
        socket: TcpStream,
        paths: &Paths,
        home_timeout: Duration,
    ) -> io::Result<Arc<Stream>> {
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

/// A running relay. It ends when this is dropped.
pub struct Relay {
    pub host: String,
    pub route: Route,
    pub stream: Arc<Stream>,
    pub state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Connected,
    Interrupted,
    Lost,
}

impl Relay {
    pub fn close(&self) {
        let _ = self.stream.socket.shutdown(Shutdown::Both);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.close();
    }
}
