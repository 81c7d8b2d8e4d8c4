//! `poll` and `select` on sets with direct streams. The other fds are polled at home periodically.

use std::io;
use std::time::{Duration, Instant};

use super::{HOME_POLL_INTERVAL, READABLE, WRITABLE, is_home_state_fresh};
use crate::guest::fastpath::{FastPath, IoOutcome, PollSet};
use crate::guest::host::Syscall;
use crate::guest::ipc::stream::Streams;
use crate::guest::ipc::{Revealed, Served, served};
use crate::guest::task::{Current, Task, padded};
use crate::sys::abi::{self, EFAULT, ERESTARTNOHAND, ERESTARTNOINTR};
use crate::sys::ids::Fd;
use crate::syscall::readiness::PollWait;
use crate::syscall::streams::{POLLIN, POLLOUT, Polled};
use crate::syscall::{Fault, Resume};
use crate::wire::channel::{INLINE_IN, Request};
use crate::wire::shortcut::{Key, Promise};

impl Streams {
    pub(super) fn poll(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        keys: &[Key],
        fastpath: &mut FastPath,
    ) -> io::Result<Served> {
        let memory = current.memory();
        let is_visible = |entry: &Polled| !current.fds().is_hidden(Fd(entry.fd));
        let Some(mut wait) = PollWait::of(call.nr, &call.args, &memory)
            .filter(|wait| wait.polled.iter().all(is_visible))
        else {
            return self.fall_back(current, keys);
        };
        if !self.advance_all(current, keys)? {
            return Ok(None);
        }
        if wait.time != Some(Duration::ZERO) {
            fastpath.end_burst();
        }
        let began = current.thread_mut().first_seen(call);
        let (is_fresh, revealed) = self.fill_revents(current, &mut wait.polled, began, fastpath)?;
        let Some(ready) = wait.ready() else {
            return self.fall_back(current, keys);
        };
        if let Some(action) = current.deliver_before(call)? {
            return Ok(served(action));
        }
        let left = remaining_timeout(current, call, wait.time);
        // Stored now, in case the wait is interrupted.
        wait.store_time(&memory, left.unwrap_or_default());
        if ready == 0 && left != Some(Duration::ZERO) {
            return Ok(self.block(-ERESTARTNOHAND, Some(HOME_POLL_INTERVAL)));
        }
        if !is_fresh {
            return Ok(self.block(-ERESTARTNOINTR, Some(HOME_POLL_INTERVAL)));
        }
        let result = finish_wait(current, wait.store(&memory).map(|()| ready));
        Ok(Some((
            IoOutcome::Poll(result, self.delegable_poll(current, call.nr, &wait)),
            revealed,
        )))
    }

    fn delegable_poll(&self, task: &Task, nr: u64, wait: &PollWait) -> Option<PollSet> {
        wait.time.filter(Duration::is_zero)?;
        let mut links = self.links();
        let convert = |entry: &Polled| {
            let pollfd = |events| u64::from(entry.fd as u32) | u64::from(events) << 32;
            let Some(key) = task.fds().get(Fd(entry.fd)).stream() else {
                return (entry.happened == 0).then_some((pollfd(entry.wanted), None));
            };
            let events = entry.wanted & !WRITABLE;
            (links.get(key)?.allows_spinning() && events & (POLLIN | POLLOUT) == READABLE)
                .then_some((pollfd(events), Some(Fd(entry.fd))))
        };
        let entries: Vec<_> = wait.polled.iter().map(convert).collect::<Option<_>>()?;
        let as_of = match entries.iter().all(|(_, fd)| fd.is_some()) {
            true => Instant::now(),
            false => self.home_poll.as_ref()?.0,
        };
        Some(PollSet {
            nr,
            epoll: Fd(0),
            entries,
            as_of,
        })
    }

    /// Also returns whether the events are recent enough for a syscall that `began` then.
    fn fill_revents(
        &mut self,
        current: &mut Current,
        entries: &mut [Polled],
        began: Instant,
        fastpath: &FastPath,
    ) -> io::Result<(bool, Revealed)> {
        let drained = self.keys(|stream| stream.flow.promised() == Promise::Drained);
        let keys = Vec::from_iter(entries.iter().map(|entry| {
            current
                .fds()
                .get(Fd(entry.fd))
                .stream()
                .filter(|key| drained.contains(key))
        }));
        let others = entries.iter().zip(&keys).filter(|(_, key)| key.is_none());
        let others = others.map(|(entry, _)| Polled {
            happened: 0,
            ..*entry
        });
        let mut at_home = self
            .poll_at_home(current, others.collect(), began)?
            .into_iter();
        let (mut is_fresh, mut revealed) = (true, Revealed::Nothing);
        for (entry, key) in entries.iter_mut().zip(keys) {
            if let Some(key) = key {
                let (ready, possible, is_open) = self.with(key, |stream| {
                    (stream.readiness(), stream.possible(), stream.flow.is_open())
                })?;
                entry.happened = entry.wanted & ready;
                is_fresh &= is_open
                    && (entry.happened == entry.wanted & possible
                        || self.is_fresh_for_poll(current, key, began, fastpath)?);
            } else {
                entry.happened = at_home.next().map_or(0, |found| found.happened);
            }
            if entry.happened != 0 {
                revealed = revealed.and(key);
            }
        }
        Ok((is_fresh, revealed))
    }

    /// Polls without blocking, unless a recent poll of the same fds found nothing.
    fn poll_at_home(
        &mut self,
        current: &mut Current,
        mut entries: Vec<Polled>,
        began: Instant,
    ) -> io::Result<Vec<Polled>> {
        let is_cached = self
            .home_poll
            .as_ref()
            .is_some_and(|(at, last)| *last == entries && is_home_state_fresh(current, *at, began));
        if entries.is_empty() || is_cached {
            return Ok(entries);
        }
        let (now, input, buffer) = (
            Instant::now(),
            Polled::bytes(&entries),
            current.deputy().base + INLINE_IN,
        );
        let request = Request {
            nr: abi::SYS_POLL,
            args: padded([buffer, entries.len() as u64]),
            in_len: input.len() as u64,
            out_ptr: buffer,
            out_fixed: input.len() as u64,
            ..Request::default()
        };
        let (result, output) = current.deputy().rpc(&request, &input)?;
        for (entry, found) in entries.iter_mut().zip(Polled::of(&output)) {
            entry.happened = found.happened;
        }
        self.home_poll = (result >= 0).then(|| (now, entries.clone()));
        current.collect_signals().map(|()| entries)
    }
}

/// The rest of a timeout that started when the syscall was first dispatched.
pub(super) fn remaining_timeout(
    current: &mut Current,
    call: &Syscall,
    timeout: Option<Duration>,
) -> Option<Duration> {
    let continuation = current.thread_mut().continuation();
    if let (Resume::Nothing, Some(timeout)) = (&continuation, timeout) {
        *continuation = Resume::until(call.nr, timeout);
    }
    continuation.left()
}

/// Clears the timeout, and returns the syscall's result.
pub(super) fn finish_wait(current: &mut Current, ready: Result<usize, Fault>) -> i64 {
    *current.thread_mut().continuation() = Resume::Nothing;
    ready.map_or(-i64::from(EFAULT), |ready| ready as i64)
}
