//! Reads and writes by a shortcut.

use std::io;
use std::time::Instant;

use super::{News, SOON};
use crate::guest::desk::shortcuts::WHOLE;
use crate::guest::process::Guest;
use crate::sys::abi::{self, EAGAIN, ERESTARTNOINTR, ERESTARTSYS};
use crate::sys::seccomp::Notification;
use crate::syscall::streams::{Parts, Transfer};
use crate::syscall::{Fault, Resume};
use crate::wire::shortcut::{End, Key, Promise};

/// How many bytes a call has moved, if it is over.
type Made = Result<Option<u64>, Fault>;

impl Guest {
    /// False: the call is for home.
    pub(super) fn transfer_by(
        &mut self,
        t: usize,
        notification: &Notification,
        key: Key,
        transfer: Transfer,
    ) -> io::Result<bool> {
        let (own, is_impatient) =
            self.on_shortcut(key, |one| (one.ends.own, one.ends.impatient))?;
        let fits = match own {
            End::Socket => true,
            _ => !transfer.is_of_socket && transfer.reads == (own == End::PipeToRead),
        };
        let parts = transfer.parts(&self.memory(t));
        let Some(parts) = parts.filter(|parts| fits && !parts.is_empty()) else {
            // Home knows what is to be said of that.
            return self.end_shortcuts(t, &[key]).map(|()| false);
        };
        if !self.advance(t, key)? {
            return Ok(false);
        }
        if self.signals_first(t, notification)? {
            return Ok(true);
        }
        let impatient = transfer.is_impatient || is_impatient;
        if !self.on_shortcut(key, |one| one.flow.is_open())? {
            return self.transfer_meanwhile(t, notification, (key, transfer), impatient);
        }
        let made = match transfer.reads {
            true => self.read_by(t, key, &parts)?,
            false => self.write_by(t, notification, (key, impatient), &parts)?,
        };
        match made {
            Err(Fault) => self.end_shortcuts(t, &[key]).map(|()| false),
            Ok(Some(len)) => {
                transfer.is_made(&self.memory(t));
                let complete =
                    |guest: &mut Guest| guest.complete_transfer(t, notification, len as i64);
                self.telling(News::Of(key), complete).map(|()| true)
            }
            Ok(None) => {
                let since = self.has_call_since(t, notification);
                match impatient {
                    true if self.knows_all(key, since)? => {
                        let fail =
                            |guest: &mut Guest| guest.complete(t, notification, -i64::from(EAGAIN));
                        self.telling(News::Nothing, fail).map(|()| true)
                    }
                    true => self.await_shortcut(t, notification, (-ERESTARTNOINTR, None)),
                    false => self.await_shortcut(t, notification, (-ERESTARTSYS, None)),
                }
            }
        }
    }

    /// While the shortcut begins, home makes what does not break a promise; the rest waits.
    fn transfer_meanwhile(
        &mut self,
        t: usize,
        notification: &Notification,
        (key, transfer): (Key, Transfer),
        impatient: bool,
    ) -> io::Result<bool> {
        let (promised, fds) =
            self.on_shortcut(key, |one| (one.flow.promised(), one.ends.concerning()))?;
        let is_for_home = match promised {
            Promise::Nothing => true,
            Promise::Drained => false,
            _ if !transfer.reads => promised < Promise::Holds,
            _ if impatient => true,
            _ => {
                !self.is_used_at_home(&fds)
                    && self.bytes_at_home(t, transfer.fd, abi::FIONREAD)? > 0
            }
        };
        // An event loop that is kept in a write does not read what home still has, and that is waited for.
        let is_socket = self.on_shortcut(key, |one| one.ends.own == End::Socket)?;
        let gives_way = !is_for_home
            && impatient
            && is_socket
            && !transfer.reads
            && promised < Promise::Drained;
        if gives_way && self.bytes_at_home(t, transfer.fd, abi::FIONREAD)? > 0 {
            return self
                .complete(t, notification, -i64::from(EAGAIN))
                .map(|()| true);
        }
        self.take_queued_signals(t)?;
        if is_for_home {
            return Ok(false);
        }
        let waits = transfer.reads && !impatient;
        let code = if waits { -ERESTARTSYS } else { -ERESTARTNOINTR };
        self.await_shortcut(t, notification, (code, Some(Instant::now() + SOON)))
    }

    fn read_by(&self, t: usize, key: Key, parts: &Parts) -> io::Result<Made> {
        let memory = self.memory(t);
        let (made, has_heard) = self.on_shortcut(key, |one| {
            let has_heard = one.flow.readable(1).is_empty() && one.hear();
            let text = one.flow.readable(parts.len() as usize).len();
            if text == 0 || !one.flow.is_open() {
                return (Ok(None), has_heard);
            }
            let stored = parts.store(&memory, one.flow.readable(text));
            let made = stored.map(|()| one.flow.has_read(text));
            (made.map(|()| Some(text as u64)), has_heard)
        })?;
        let some_wait = self.threads.len() > 1 || !matches!(made, Ok(Some(_)));
        self.desk().shortcuts.has_news |= has_heard && some_wait;
        Ok(made)
    }

    /// Of a call that is not over, the thread has how far it has got.
    fn write_by(
        &mut self,
        t: usize,
        notification: &Notification,
        (key, impatient): (Key, bool),
        parts: &Parts,
    ) -> io::Result<Made> {
        let (memory, all) = (self.memory(t), parts.len());
        let before = match self.threads[t].resume {
            Resume::Written { bytes, .. } => bytes,
            _ => 0,
        };
        let written = self.on_shortcut(key, |one| {
            let len = one.flow.free().min(all.saturating_sub(before));
            if len == 0 || len < all && all <= WHOLE {
                return Ok(0);
            }
            one.write(len, |room| parts.fetch(&memory, before, room))?;
            Ok(len)
        })?;
        let done = match written {
            Ok(len) => before + len,
            Err(fault) => return Ok(Err(fault)),
        };
        let is_over = done >= all || impatient && done > 0;
        self.threads[t].resume = match done {
            bytes @ 1.. if !is_over => {
                let nr = notification.nr as u64;
                Resume::Written { nr, bytes }
            }
            _ => Resume::Nothing,
        };
        Ok(Ok(is_over.then_some(done)))
    }
}
