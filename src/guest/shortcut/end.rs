//! How a shortcut ends: what is unread goes into the pipe or the connection at home.

use std::io;
use std::time::{Duration, Instant};

use super::lists::watch_anew;
use crate::guest::descriptors::Lives;
use crate::guest::desk::shortcuts::{IDLE, Shortcut};
use crate::guest::journey::Order;
use crate::guest::mutex::lock;
use crate::guest::process::Guest;
use crate::image::calls::Calls;
use crate::mail::flow::Unread;
use crate::migrate::deputy::{Deputy, Meanwhile, checked};
use crate::sys::abi::{self, EAGAIN};
use crate::sys::poll::Source;
use crate::wire::bridge::is_far;
use crate::wire::shortcut::{End, Ends, Key, MOST_ROOM};

/// So much is put home at once: whole pages, so that a pipe takes all that it has room for.
const PART: usize = 256 << 10;
/// How often a host that waits looks for what has come by way of home, or for room there; and for how long it looks for room.
const LOOK: Duration = Duration::from_millis(10);
const FULL: Duration = Duration::from_secs(60);

impl Guest {
    /// Ends all of them.
    pub fn end_all_shortcuts(&mut self, t: usize) -> io::Result<()> {
        let keys = self.keys_of_shortcuts(|_| true);
        self.end_shortcuts(t, &keys)
    }

    /// Ends these by the deputy of this thread, which serves no call.
    pub(super) fn end_shortcuts(&mut self, t: usize, keys: &[Key]) -> io::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        // A deputy that is stopped would keep the other process waiting for the bytes that it has offered to put home.
        self.threads[t].deputy.raw_call(abi::SYS_GETPID, [0; 6])?;
        for key in keys {
            self.end_shortcut(t, *key)?;
        }
        // Signals that have come meanwhile leave with a guest that is stopped for that.
        match self.threads[t].stopped && self.journey.is_leaving() {
            true => Ok(()),
            false => self.take_queued_signals(t),
        }
    }

    fn end_shortcut(&mut self, t: usize, key: Key) -> io::Result<()> {
        self.desk().shortcuts.wake();
        self.on_shortcut(key, |one| one.flow.end())?;
        let mut rest = self.await_rest(t, key)?;
        let (ends, handle) = self.on_shortcut(key, |one| (one.ends.clone(), one.handle))?;
        if let Some(handle) = handle {
            if ends.own != End::Socket && !self.on_shortcut(key, |one| one.flow.is_over())? {
                self.take_foreign(t, handle, &mut rest)?;
            }
            if is_far(ends.other) {
                put(
                    &mut self.threads[t].deputy,
                    (ends.fds[0], ends.own),
                    &rest.outgoing,
                )?;
                self.put_across(t, (key, ends.fds[0], handle), &rest.incoming)?;
            } else {
                self.put_home(t, (&ends, handle), &rest)?;
            }
            let args = [handle as u64, 0, 0, 0, 0, 0];
            self.threads[t].deputy.raw_call(abi::SYS_CLOSE, args)?;
            self.descriptors.hidden.remove(handle);
        }
        if let Some(watch) = &ends.watch {
            watch_anew(&mut self.threads[t].deputy, watch)?;
        }
        let mut desk = self.desk();
        let ended = desk.shortcuts.remove(key);
        let (carried, promised) = ended
            .map(|one| (one.flow.carried(), one.flow.promised()))
            .unwrap_or_default();
        desk.shortcuts.has_news = true;
        desk.send_notes();
        drop(desk);
        log::debug!(
            "the shortcut of {} has carried {carried} bytes; it had got as far as {promised:?}",
            self.home_pid()
        );
        for fd in ends.fds {
            self.descriptors.settle(fd, Lives::Home);
            self.descriptors.learn(fd).writes.has_carried(carried);
        }
        Ok(())
    }

    /// Waits for the other host, which answers at once if it can be reached.
    fn await_rest(&mut self, t: usize, key: Key) -> io::Result<Unread> {
        loop {
            if let Some(rest) = self.on_shortcut(key, |one| one.flow.rest())? {
                return Ok(rest);
            }
            let deputy = &mut self.threads[t].deputy;
            let mut sources = vec![deputy.source().to_read()];
            sources.extend(lock(&self.desk).shortcuts.sources().map(Source::to_read));
            if self.desk.wait(&sources, Some(LOOK))?[0] {
                // A signal, or the end of the process.
                deputy.raw_call(abi::SYS_GETPID, [0; 6])?;
            }
            self.desk().serve_shortcuts(true);
        }
    }

    /// What a third process has written to the pipe belongs behind what is unread, of which the reader may have had half a line.
    fn take_foreign(&mut self, t: usize, handle: i32, rest: &mut Unread) -> io::Result<()> {
        let mut ways = [&mut rest.outgoing, &mut rest.incoming].into_iter();
        let Some(unread) = ways.find(|bytes| !bytes.is_empty()) else {
            return Ok(());
        };
        let mut left = u64::from(self.bytes_at_home(t, handle, abi::FIONREAD)?);
        while left > 0 {
            let (deputy, len) = (&mut self.threads[t].deputy, left.min(PART as u64));
            let args = [handle as u64, 0, len, 0, 0, 0];
            let (got @ 1.., bytes) = deputy.call_out(abi::SYS_READ, args, 1, len)? else {
                break;
            };
            unread.extend(bytes.into_iter().take(got as usize));
            left = left.saturating_sub(got as u64);
        }
        Ok(())
    }

    fn put_home(
        &mut self,
        t: usize,
        (ends, handle): (&Ends, i32),
        rest: &Unread,
    ) -> io::Result<()> {
        let there = match rest.is_begun && !rest.incoming.is_empty() {
            true => self.bytes_at_home(t, ends.fds[0], abi::FIONREAD)? as usize,
            false => 0,
        };
        let incoming = rest.incoming.get(there..).unwrap_or_default();
        let deputy = &mut self.threads[t].deputy;
        let own = if ends.own == End::Socket {
            ends.fds[0]
        } else {
            handle
        };
        put(deputy, (own, ends.own), &rest.outgoing)?;
        put(deputy, (handle, ends.own), incoming)
    }

    /// When [`Guest::end_idle_shortcuts`] is due.
    pub fn looks_at_shortcuts_at(&self) -> Option<Instant> {
        let first = self
            .desk()
            .shortcuts
            .all
            .iter()
            .map(|one| one.looked.0)
            .min()?;
        self.free_to_end().map(|_| first + IDLE)
    }

    /// A thread by whose deputy a shortcut can be ended now.
    fn free_to_end(&self) -> Option<usize> {
        let is_free = self.ending.is_none() && !self.journey.is_leaving() && !self.is_halted();
        self.idle().filter(|_| is_free)
    }

    /// Ends those that the other side has ended, that have carried nothing for a while, or to which a third process has written at home.
    pub(super) fn end_idle_shortcuts(&mut self) -> io::Result<()> {
        let now = Instant::now();
        let is_due = |one: &Shortcut| one.flow.is_over() || one.looked.0 + IDLE <= now;
        while let Some(&key) = self.keys_of_shortcuts(is_due).first() {
            let Some(t) = self.free_to_end() else {
                return self.make_way_for_rest();
            };
            let look = |one: &mut Shortcut| {
                let (_, before) = std::mem::replace(&mut one.looked, (now, one.flow.carried()));
                let lives = !one.must_end() && one.flow.carried() > before;
                let reads = one.ends.own != End::PipeToWrite;
                (lives, Some(one.ends.fds[0]).filter(|_| reads))
            };
            let lives = match self.on_shortcut(key, look)? {
                (true, Some(fd)) => self.bytes_at_home(t, fd, abi::FIONREAD)? == 0,
                (lives, _) => lives,
            };
            if !lives {
                self.end_shortcuts(t, &[key])?;
            }
        }
        Ok(())
    }

    /// Bytes that were lost with the link may be what all deputies wait for: a move frees one.
    fn make_way_for_rest(&mut self) -> io::Result<()> {
        let owes = |one: &Shortcut| {
            one.flow.is_over()
                && one
                    .flow
                    .rest()
                    .is_some_and(|rest| !rest.outgoing.is_empty())
        };
        let may_move = self.ending.is_none() && !self.journey.has_begun() && !self.is_halted();
        match may_move && !self.keys_of_shortcuts(owes).is_empty() {
            true => self.ordered(Order::HOME),
            false => Ok(()),
        }
    }
}

/// Writes all of it at home, where there is room unless a third process has taken that.
fn put(deputy: &mut Deputy, (fd, end): (i32, End), mut bytes: &[u8]) -> io::Result<()> {
    let (fd, begun) = (fd as u64, Instant::now());
    let (nr, flags) = match end {
        End::Socket => (abi::SYS_SENDTO, abi::MSG_NOSIGNAL | abi::MSG_DONTWAIT),
        _ => (abi::SYS_WRITE, 0),
    };
    while !bytes.is_empty() {
        let part = &bytes[..bytes.len().min(PART)];
        let args = [fd, 0, part.len() as u64, flags, 0, 0];
        match checked(deputy.try_call_with(nr, args, 1, part)?) {
            Ok(len) => bytes = &bytes[len as usize..],
            Err(error) if error.raw_os_error() == Some(EAGAIN) && begun.elapsed() < FULL => {
                deputy.raw_call(abi::SYS_FCNTL, [fd, abi::F_SETPIPE_SZ, MOST_ROOM, 0, 0, 0])?;
                std::thread::sleep(LOOK);
            }
            Err(error) if error.raw_os_error() == Some(EAGAIN) => {
                return Err(io::Error::other(
                    "no buffer space on the home node for the data that it wrote",
                ));
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // Nobody is left to read it.
            Err(_) => break,
        }
    }
    Ok(())
}
