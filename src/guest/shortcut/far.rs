//! The end of a shortcut whose other process has another home: the handle leads to a bridge (`wire::bridge`).

use std::io;

use crate::guest::process::Guest;
use crate::image::calls::Calls;
use crate::migrate::deputy::{Deputy, checked};
use crate::sys::abi;
use crate::wire::frame::to_frame;
use crate::wire::shortcut::Key;

/// So much is written at once.
const PART: usize = 256 << 10;

/// Whether bytes are in the other socket.
enum Put {
    Yes,
    /// The bridge was broken before.
    No,
    /// It has broken while they were on it.
    Perhaps,
}

impl Guest {
    /// Has what was not read here put into the other's socket, which is connected with `fd`.
    pub(super) fn put_across(
        &mut self,
        t: usize,
        (key, fd, handle): (Key, i32, i32),
        incoming: &[u8],
    ) -> io::Result<()> {
        // Of one that cannot be reached, the warden says the same.
        let is_gone = self.on_shortcut(key, |one| one.flow.is_gone())?;
        if incoming.is_empty() && !is_gone {
            return Ok(());
        }
        match put(&mut self.threads[t].deputy, handle as u64, incoming)? {
            Put::Yes => Ok(()),
            Put::No if !is_gone => self.on_shortcut(key, |one| one.flow.forget_unread()),
            Put::No | Put::Perhaps => {
                let pid = self.home_pid();
                log::warn!("connection of process {pid} reset: the peer's home node was lost");
                reset(&mut self.threads[t].deputy, fd)
            }
        }
    }
}

fn put(deputy: &mut Deputy, handle: u64, bytes: &[u8]) -> io::Result<Put> {
    let frame = to_frame(bytes);
    let mut rest = &frame[..];
    while !rest.is_empty() {
        let part = &rest[..rest.len().min(PART)];
        let args = [handle, 0, part.len() as u64, abi::MSG_NOSIGNAL, 0, 0];
        match checked(deputy.try_call_with(abi::SYS_SENDTO, args, 1, part)?) {
            Ok(len) => rest = &rest[len as usize..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return Ok(Put::No),
        }
    }
    loop {
        let (len, _) = deputy.call_out(abi::SYS_READ, [handle, 0, 1, 0, 0, 0], 1, 1)?;
        match checked(len).map_err(|error| error.kind()) {
            Ok(1) => return Ok(Put::Yes),
            Err(io::ErrorKind::Interrupted) => {}
            // The kernel's word for an end that was closed with something unread.
            Err(io::ErrorKind::ConnectionReset) => return Ok(Put::No),
            _ => return Ok(Put::Perhaps),
        }
    }
}

/// Both programs get an error, and not a stream with a gap.
fn reset(deputy: &mut Deputy, fd: i32) -> io::Result<()> {
    let nowhere = [0; 16];
    let args = [fd as u64, 0, nowhere.len() as u64, 0, 0, 0];
    loop {
        let result = checked(deputy.try_call_with(abi::SYS_CONNECT, args, 1, &nowhere)?);
        if !result.is_err_and(|error| error.kind() == io::ErrorKind::Interrupted) {
            return Ok(());
        }
    }
}
