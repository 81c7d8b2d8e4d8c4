//! The connection to the mosrun that started the job. It closes when mosrun executes the program.

use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;

use crate::home::launch::Ready;
use crate::sys::ids::Pid;
use crate::wire::frame::write_frame;

#[derive(Default)]
pub struct Launcher {
    stream: Option<UnixStream>,
    awaits_reply: bool,
}

impl Launcher {
    /// For a remote start, mosrun waits until a mover is attached. Otherwise it continues at once.
    pub fn new(mut stream: UnixStream, remote_start: bool) -> io::Result<Launcher> {
        if !remote_start {
            write_frame(&mut stream, &Ready::Yes)?;
        }
        Ok(Launcher {
            stream: Some(stream),
            awaits_reply: remote_start,
        })
    }

    pub fn fd(&self) -> Option<RawFd> {
        self.stream.as_ref().map(AsRawFd::as_raw_fd)
    }

    pub fn close(&mut self) {
        self.stream = None;
    }

    /// Returns false if mosrun has had its reply already.
    pub fn reply(&mut self, pid: Pid, verdict: Result<(), &str>) -> bool {
        if !std::mem::take(&mut self.awaits_reply) {
            return false;
        }
        let reply = verdict.map_or_else(|why| Ready::No(why.to_owned()), |()| Ready::Yes);
        let stream = self.stream.as_mut().ok_or(ErrorKind::NotConnected.into());
        if let Err(error) = stream.and_then(|stream| write_frame(stream, &reply)) {
            log::info!("lost the connection to mosrun {pid}: {error}");
        }
        true
    }
}
