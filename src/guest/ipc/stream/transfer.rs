//! Reads and writes on a direct stream.

use std::io;

use super::{HOME_POLL_INTERVAL, forwarded_on, queued_at_home};
use crate::guest::fastpath::IoOutcome;
use crate::guest::host::Syscall;
use crate::guest::ipc::stream::Streams;
use crate::guest::ipc::stream::link::PIPE_BUF;
use crate::guest::ipc::{Revealed, Served, served};
use crate::guest::task::{Action, Current};
use crate::sys::abi::{self, EAGAIN, ERESTARTNOINTR, ERESTARTSYS};
use crate::sys::ids::Fd;
use crate::syscall::streams::{Parts, Transfer};
use crate::syscall::{Fault, Resume};
use crate::wire::shortcut::{End, Key, Promise};

/// The byte count of a complete syscall, or `None` if it would block.
type Attempt = Result<Option<u64>, Fault>;

impl Streams {
    pub(super) fn transfer(
        &self,
        current: &mut Current,
        call: &Syscall,
        key: Key,
        transfer: Transfer,
    ) -> io::Result<Served> {
        let (end, nonblocking) = self.with(key, |stream| {
            (
                stream.ends.own,
                stream.ends.impatient || transfer.is_impatient,
            )
        })?;
        let is_valid = end == End::Socket
            || !transfer.is_of_socket && transfer.reads == (end == End::PipeToRead);
        let Some(buffers) = transfer
            .parts(&current.memory())
            .filter(|buffers| is_valid && !buffers.is_empty())
        else {
            return self.fall_back(current, &[key]);
        };
        if !self.advance(current, key)? {
            return Ok(None);
        }
        if let Some(action) = current.deliver_before(call)? {
            return Ok(served(action));
        }
        if !self.with(key, |stream| stream.flow.is_open())? {
            return self.transfer_during_setup(current, key, transfer, nonblocking);
        }
        let attempt = match transfer.reads {
            true => self.read(current, key, &buffers)?,
            false => self.write(current, call, key, &buffers, nonblocking)?,
        };
        match attempt {
            Err(Fault) => self.fall_back(current, &[key]),
            Ok(Some(len)) => {
                transfer.is_made(&current.memory());
                Ok(Some((
                    IoOutcome::Transfer(len as i64),
                    Revealed::Stream(key),
                )))
            }
            Ok(None) if !nonblocking => Ok(self.block(-ERESTARTSYS, None)),
            Ok(None) => {
                let began = current.thread_mut().first_seen(call);
                Ok(match self.is_fresh(current, key, began)? {
                    true => Some((IoOutcome::Other(Action::error(EAGAIN)), Revealed::Nothing)),
                    false => self.block(-ERESTARTNOINTR, None),
                })
            }
        }
    }

    /// Leaves a transfer to home if the stage of the handshake still allows that.
    fn transfer_during_setup(
        &self,
        current: &mut Current,
        key: Key,
        transfer: Transfer,
        nonblocking: bool,
    ) -> io::Result<Served> {
        let (stage, ends) =
            self.with(key, |stream| (stream.flow.promised(), stream.ends.clone()))?;
        let fd = Fd(transfer.fd);
        let is_for_home = match stage {
            Promise::Nothing => true,
            Promise::Drained => false,
            _ if !transfer.reads => stage < Promise::Holds,
            _ => {
                nonblocking
                    || forwarded_on(current, &ends).is_empty()
                        && queued_at_home(current, fd, abi::FIONREAD)? > 0
            }
        };
        // An event loop that is held in a write would never drain the data at home.
        let may_deadlock = !is_for_home
            && nonblocking
            && ends.own == End::Socket
            && !transfer.reads
            && stage < Promise::Drained;
        if may_deadlock && queued_at_home(current, fd, abi::FIONREAD)? > 0 {
            return Ok(served(Action::error(EAGAIN)));
        }
        current.collect_signals()?;
        if is_for_home {
            return Ok(None);
        }
        let restart = if transfer.reads && !nonblocking {
            -ERESTARTSYS
        } else {
            -ERESTARTNOINTR
        };
        Ok(self.block(restart, Some(HOME_POLL_INTERVAL)))
    }

    fn read(&self, current: &Current, key: Key, buffers: &Parts) -> io::Result<Attempt> {
        let mut has_received = false;
        let attempt = self.with(key, |stream| {
            has_received = stream.flow.readable(1).is_empty() && stream.receive();
            let len = stream.flow.readable(buffers.len() as usize).len();
            if len == 0 || !stream.flow.is_open() {
                return Ok(None);
            }
            buffers.store(&current.memory(), stream.flow.readable(len))?;
            stream.flow.has_read(len);
            Ok(Some(len as u64))
        })?;
        let may_be_awaited = !current.is_single_threaded() || !matches!(attempt, Ok(Some(_)));
        self.links().has_events |= has_received && may_be_awaited;
        Ok(attempt)
    }

    /// The progress of an incomplete write is kept in the thread's continuation.
    fn write(
        &self,
        current: &mut Current,
        call: &Syscall,
        key: Key,
        buffers: &Parts,
        nonblocking: bool,
    ) -> io::Result<Attempt> {
        let (memory, total) = (current.memory(), buffers.len());
        let continuation = current.thread_mut().continuation();
        let mut bytes = match *continuation {
            Resume::Written { bytes, .. } => bytes,
            _ => 0,
        };
        self.with(key, |stream| {
            let len = stream.flow.free().min(total.saturating_sub(bytes));
            if len > 0 && (len == total || total > PIPE_BUF) {
                stream.write(len, |buffer| buffers.fetch(&memory, bytes, buffer))?;
                bytes += len;
            }
            let is_complete = bytes >= total || nonblocking && bytes > 0;
            *continuation = match bytes > 0 && !is_complete {
                true => Resume::Written { nr: call.nr, bytes },
                false => Resume::Nothing,
            };
            Ok(is_complete.then_some(bytes))
        })
    }
}
