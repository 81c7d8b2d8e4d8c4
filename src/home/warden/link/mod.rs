//! The warden's connections: the seccomp listener, mosd, and the hosts of remote processes.
//!
//! The warden never waits for a host: a connection that cannot take a message is closed.
//! The listener is shared by the whole job across fork and exec. A host connection belongs to one
//! process, survives an in-place exec, and is replaced on migration.

mod callers;
mod hosts;
mod launcher;
mod listener;
mod mosd;
pub mod nodes;

use std::io::{self, ErrorKind};

pub use self::hosts::{HostConnection, HostId, Hosts};
pub use self::launcher::Launcher;
pub(crate) use self::listener::NOT_FOUND;
pub use self::listener::{Notifications, RESTART};
pub use self::mosd::Mosd;
use crate::sys::seccomp::{Notification, Response};
use crate::wire::frame::FrameBuffer;

/// Reads once from a non-blocking stream. Returns false at end-of-file.
pub fn read_once(stream: &mut impl io::Read, buffer: &mut FrameBuffer) -> io::Result<bool> {
    let mut bytes = [0; 4096];
    match stream.read(&mut bytes) {
        Ok(0) => return Ok(false),
        Ok(n) => buffer.feed(&bytes[..n]),
        Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
        Err(error) => return Err(error),
    }
    Ok(true)
}

/// Converts a result to a syscall response. `errno` is used for errors that have none.
pub fn response(result: io::Result<i32>, errno: i32) -> Response {
    match result {
        Ok(value) => Response::Value(value.into()),
        Err(error) => Response::Error(error.raw_os_error().unwrap_or(errno)),
    }
}

impl Notifications {
    /// Responds to a syscall. It is not an error if the caller has exited.
    pub fn respond(&self, call: &Notification, response: Response) -> io::Result<()> {
        match self.respond_by_ptrace(call, response) {
            true => Ok(()),
            false => self.send(call.id, response).map(drop),
        }
    }

    /// Like [`Self::respond`], but only logs a failure.
    pub fn reply(&self, call: &Notification, response: Response) {
        if let Err(error) = self.respond(call, response) {
            log::warn!("cannot reply to a syscall of process {}: {error}", call.pid);
        }
    }
}
