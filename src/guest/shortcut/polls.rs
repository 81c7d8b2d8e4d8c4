//! `poll` and `select` of descriptors of which some have shortcuts. The host knows how those are; of the others it asks home, again and again.

use std::io;
use std::time::{Duration, Instant};

use super::{News, READABLE, SOON, WRITABLE};
use crate::guest::desk::shortcuts::Shortcut;
use crate::guest::lanes::spin::Glance;
use crate::guest::process::Guest;
use crate::migrate::deputy::Deputy;
use crate::sys::abi::{self, ERESTARTNOHAND, ERESTARTNOINTR};
use crate::sys::seccomp::Notification;
use crate::syscall::readiness::PollWait;
use crate::syscall::streams::{POLLIN, POLLOUT, Polled};
use crate::wire::channel::{INLINE_IN, Request};
use crate::wire::shortcut::{Key, Promise};

impl Guest {
    /// False: the call is for home.
    pub(super) fn poll_by(
        &mut self,
        t: usize,
        notification: &Notification,
        keys: &[Key],
    ) -> io::Result<bool> {
        let (nr, memory) = (notification.nr as u64, self.memory(t));
        let is_own = |one: &Polled| !self.descriptors.hidden.contains(one.fd);
        let wait = PollWait::of(nr, &notification.args, &memory);
        let Some(mut wait) = wait.filter(|wait| wait.polled.iter().all(is_own)) else {
            return self.end_shortcuts(t, keys).map(|()| false);
        };
        if !self.have_promised(t, keys)? {
            return Ok(false);
        }
        if wait.time != Some(Duration::ZERO) {
            self.lanes.flurry_ends();
        }
        let since = self.has_call_since(t, notification);
        let (is_known, news) = self.look_at_all(t, &mut wait.polled, since)?;
        let Some(ready) = wait.ready() else {
            return self.end_shortcuts(t, keys).map(|()| false);
        };
        if self.signals_first(t, notification)? {
            return Ok(true);
        }
        let left = self.time_left_of(t, nr, wait.time);
        // Also for a call that is interrupted before it is looked at again.
        wait.store_time(&memory, left.unwrap_or_default());
        let waits = ready == 0 && left.is_none_or(|left| !left.is_zero());
        if waits || !is_known {
            let code = if waits {
                -ERESTARTNOHAND
            } else {
                -ERESTARTNOINTR
            };
            return self.await_shortcut(t, notification, (code, Some(Instant::now() + SOON)));
        }
        let stored = wait.store(&memory).map(|()| ready);
        let glance = self.glance_of_poll(nr, &wait);
        self.ends_wait(t, notification, stored, (news, glance))
            .map(|()| true)
    }

    /// A poll that the guest could make by itself.
    fn glance_of_poll(&self, nr: u64, wait: &PollWait) -> Option<Glance> {
        wait.time.filter(Duration::is_zero)?;
        let mut desk = self.desk();
        let entry = |one: &Polled| {
            let word = |wanted| u64::from(one.fd as u32) | u64::from(wanted) << 32;
            let Some(key) = self.descriptors.shortcut(one.fd) else {
                return (one.happened == 0).then_some((word(one.wanted), None));
            };
            let fits = desk.shortcuts.get(key)?.may_be_spun_on();
            let wanted = one.wanted & !WRITABLE;
            (fits && wanted & (POLLIN | POLLOUT) == READABLE)
                .then_some((word(wanted), Some(one.fd)))
        };
        let entries: Vec<_> = wait.polled.iter().map(entry).collect::<Option<_>>()?;
        let as_of = match entries.iter().all(|(_, fd)| fd.is_some()) {
            true => Instant::now(),
            false => desk.shortcuts.home_polled.as_ref()?.0,
        };
        Some(Glance {
            nr,
            list: 0,
            entries,
            as_of,
        })
    }

    /// Finds what has happened to each. False: something may be missing that a call which began `since` must find.
    fn look_at_all(
        &mut self,
        t: usize,
        polled: &mut [Polled],
        since: Instant,
    ) -> io::Result<(bool, News)> {
        let drained = self.keys_of_shortcuts(|one| one.flow.promised() == Promise::Drained);
        let key_of = |one: &Polled| {
            self.descriptors
                .shortcut(one.fd)
                .filter(|key| drained.contains(key))
        };
        let keys: Vec<Option<Key>> = polled.iter().map(key_of).collect();
        let others = polled.iter().zip(&keys).filter(|(_, key)| key.is_none());
        let others = others
            .map(|(one, _)| Polled {
                happened: 0,
                ..*one
            })
            .collect();
        let mut at_home = self.polled_at_home(t, others, since)?.into_iter();
        let (mut is_known, mut news) = (true, News::Nothing);
        for (one, key) in polled.iter_mut().zip(keys) {
            match key {
                Some(key) => {
                    let facts =
                        |it: &mut Shortcut| (it.readiness(), it.possible(), it.flow.is_open());
                    let (ready, possible, is_open) = self.on_shortcut(key, facts)?;
                    one.happened = one.wanted & ready;
                    is_known &= is_open
                        && (one.happened == one.wanted & possible
                            || self.knows_enough(key, since)?);
                }
                None => one.happened = at_home.next().map_or(0, |found| found.happened),
            }
            if one.happened != 0 {
                news = news.and(key);
            }
        }
        Ok((is_known, news))
    }

    /// What has happened to these at home. It is not asked if it had nothing, and the program can know of nothing since.
    fn polled_at_home(
        &mut self,
        t: usize,
        mut polled: Vec<Polled>,
        since: Instant,
    ) -> io::Result<Vec<Polled>> {
        let now = Instant::now();
        let holds = |(at, said): &(Instant, Vec<Polled>)| {
            *said == polled && self.home_still_says(*at, since)
        };
        if polled.is_empty()
            || self
                .desk()
                .shortcuts
                .home_polled
                .as_ref()
                .is_some_and(holds)
        {
            return Ok(polled);
        }
        let is_whole = look_at_home(&mut self.threads[t].deputy, &mut polled)?;
        self.desk().shortcuts.home_polled = is_whole.then(|| (now, polled.clone()));
        self.take_queued_signals(t).map(|()| polled)
    }
}

/// A poll that does not wait. False: a signal has interrupted it, and it has found nothing.
fn look_at_home(deputy: &mut Deputy, polled: &mut [Polled]) -> io::Result<bool> {
    let (bytes, place) = (Polled::bytes(polled), deputy.base + INLINE_IN);
    let request = Request {
        nr: abi::SYS_POLL,
        args: [place, polled.len() as u64, 0, 0, 0, 0],
        in_len: bytes.len() as u64,
        out_ptr: place,
        out_fixed: bytes.len() as u64,
        ..Request::default()
    };
    let (result, found) = deputy.rpc(&request, &bytes)?;
    for (one, found) in polled.iter_mut().zip(Polled::of(&found)) {
        one.happened = found.happened;
    }
    Ok(result >= 0)
}
