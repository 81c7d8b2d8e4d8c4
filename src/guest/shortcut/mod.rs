//! Pipes and connections whose bytes go from host to host (`mail::flow`).
//!
//! A shortcut serves reads, writes, `poll`, `select` and `epoll`. Before any other call that concerns it, and before the guest leaves, it is ended: home's kernel has all
//! of it again then.

mod begin;
mod end;
mod far;
mod lanes;
mod lists;
mod masks;
mod polls;
mod transfers;

use std::io;
use std::time::{Duration, Instant};

use crate::guest::desk::shortcuts::Shortcut;
use crate::guest::lanes::spin::Glance;
use crate::guest::process::Guest;
use crate::guest::thread::{Call, Phase};
use crate::sys::abi;
use crate::sys::seccomp::Notification;
use crate::syscall::streams::{self, Concerns, Transfer};
use crate::syscall::{Fault, Resume, epoll, readiness};
use crate::wire::shortcut::{Key, Promise};

/// How soon a call that waits looks again at what only home can tell.
const SOON: Duration = Duration::from_millis(1);

/// All that the code for lanes tells of a descriptor; the second by `poll` only.
const READABLE: u16 = 1;
const WRITABLE: u16 = 4;

/// What a program learns by a call.
#[derive(Clone, Copy)]
enum News {
    Nothing,
    Of(Key),
    Any,
}

impl News {
    /// And that something has happened to a shortcut, or else at home.
    fn and(self, key: Option<Key>) -> News {
        match (self, key) {
            (News::Nothing, Some(key)) => News::Of(key),
            (News::Of(one), Some(key)) if one == key => self,
            _ => News::Any,
        }
    }
}

impl Guest {
    /// Makes a call by a shortcut. False: it is for home, which has all that the call concerns.
    pub fn shortcut_call(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, args) = (notification.nr as u64, &notification.args);
        if let Some(transfer) = Transfer::of(nr, args, &self.memory(t)) {
            self.consider_shortcut(t, transfer)?;
            return match self.descriptors.shortcut(transfer.fd) {
                Some(key) => self.transfer_by(t, notification, key, transfer),
                None => Ok(false),
            };
        }
        if self.desk().shortcuts.all.is_empty() {
            return Ok(false);
        }
        let concerns = self.concerns(t, notification);
        let keys = self.keys_of_shortcuts(|one| concerns.any_of(&one.ends.concerning()));
        let is_listed = |one: &Shortcut| {
            one.ends
                .watch
                .as_ref()
                .is_some_and(|watch| concerns.any_of(&watch.lists()))
        };
        let is_begun = matches!(self.threads[t].resume, Resume::RestartBlock { .. });
        match nr {
            _ if keys.is_empty() => Ok(false),
            abi::SYS_EPOLL_CTL => self.list_change_by(t, notification, &keys),
            _ if self.needs_home_for_mask(t, notification)? => {
                self.end_shortcuts(t, &keys).map(|()| false)
            }
            _ if epoll::waits(nr) => self.list_wait_by(t, notification, &keys),
            _ if readiness::waits(nr)
                && !is_begun
                && self.keys_of_shortcuts(is_listed).is_empty() =>
            {
                self.poll_by(t, notification, &keys)
            }
            _ => self.end_shortcuts(t, &keys).map(|()| false),
        }
    }

    fn keys_of_shortcuts(&self, which: impl Fn(&Shortcut) -> bool) -> Vec<Key> {
        let desk = self.desk();
        let some = desk.shortcuts.all.iter().filter(|one| which(one));
        some.map(|one| one.key).collect()
    }

    fn concerns(&self, t: usize, notification: &Notification) -> Concerns {
        streams::concerns(notification.nr as u64, &notification.args, &self.memory(t))
    }

    /// Whether a deputy is making a call that concerns any of these descriptors.
    fn is_used_at_home(&self, fds: &[i32]) -> bool {
        let mut calls = self.calls_at_home();
        calls.any(|(t, call)| self.concerns(t, call).any_of(fds))
    }

    /// The same of calls that may do more with them than move bytes or wait for that.
    fn is_changing(&self, fds: &[i32]) -> bool {
        let changes = |(t, call): &(usize, &Notification)| {
            let nr = call.nr as u64;
            let is_plain = readiness::waits(nr)
                || epoll::waits(nr)
                || Transfer::of(nr, &call.args, &self.memory(*t)).is_some();
            !is_plain && self.concerns(*t, call).any_of(fds)
        };
        self.calls_at_home().any(|call| changes(&call))
    }

    fn calls_at_home(&self) -> impl Iterator<Item = (usize, &Notification)> {
        let threads = self.threads.iter().enumerate();
        threads.filter_map(|(t, thread)| match thread.phase() {
            Phase::InCall(call) => Some((t, &call.notification)),
            _ => None,
        })
    }

    /// The guest has opened something: by `/dev/stdout` and its like, that may be a pipe that has a shortcut.
    pub fn may_have_reopened(&mut self, t: usize, call: &Call, fd: i32) -> io::Result<()> {
        let (nr, args) = (call.notification.nr as u64, &call.notification.args);
        let flags = match nr {
            abi::SYS_OPEN => args[1],
            abi::SYS_OPENAT => args[2],
            _ => 0,
        };
        let may = flags & (abi::O_DIRECTORY | abi::O_NOFOLLOW) == 0;
        if !may || self.desk().shortcuts.all.is_empty() {
            return Ok(());
        }
        if self.file_facts(t, fd as u64)?.is_ok_and(|facts| facts.pipe) {
            self.end_all_shortcuts(t)?;
        }
        self.take_queued_signals(t)
    }

    /// Works on a shortcut, and says what that has to say then. Not for asking a deputy, whose wait needs the desk.
    fn on_shortcut<T>(&self, key: Key, work: impl FnOnce(&mut Shortcut) -> T) -> io::Result<T> {
        let mut desk = self.desk();
        let shortcut = desk.shortcuts.get(key).ok_or(io::ErrorKind::NotFound)?;
        let done = work(shortcut);
        shortcut.flush();
        Ok(done)
    }

    /// Since when the host has had this call, which may have waited before.
    fn has_call_since(&mut self, t: usize, notification: &Notification) -> Instant {
        let known = &mut self.threads[t].call_since;
        known.take_if(|(id, _)| *id != notification.id);
        known.get_or_insert((notification.id, Instant::now())).1
    }

    /// Promises what can be promised of these. False: home may wait for all of them.
    fn have_promised(&mut self, t: usize, keys: &[Key]) -> io::Result<bool> {
        self.desk().shortcuts.hear_resting();
        let mut has_promised = false;
        for key in keys {
            let promised = |one: &mut Shortcut| one.flow.promised() > Promise::Nothing;
            has_promised |= self.advance(t, *key)? && self.on_shortcut(*key, promised)?;
        }
        Ok(has_promised)
    }

    /// What is left of the `time` of a wait for descriptors, which may have begun before; `None`: it has no end.
    fn time_left_of(&mut self, t: usize, nr: u64, time: Option<Duration>) -> Option<Duration> {
        let resume = &mut self.threads[t].resume;
        if let (Resume::Nothing, Some(time)) = (&resume, time) {
            *resume = Resume::until(nr, time);
        }
        resume.left()
    }

    /// Such a wait has found so many, of which the program has been told.
    fn ends_wait(
        &mut self,
        t: usize,
        notification: &Notification,
        stored: Result<usize, Fault>,
        (news, glance): (News, Option<Glance>),
    ) -> io::Result<()> {
        self.threads[t].resume = Resume::Nothing;
        let result = stored.map_or(-i64::from(abi::EFAULT), |ready| ready as i64);
        self.telling(news, |guest| {
            guest.complete_wait(t, notification, result, glance)
        })
    }

    /// Completes a call by which the program learns no more than this.
    fn telling(
        &mut self,
        news: News,
        complete: impl FnOnce(&mut Guest) -> io::Result<()>,
    ) -> io::Result<()> {
        let before = self.informed;
        complete(self)?;
        match news {
            News::Nothing => self.informed = before,
            News::Of(key) => self.informed = before.by(key, Instant::now()),
            News::Any => {}
        }
        Ok(())
    }

    /// Whether what home has said `at` that time still holds for a call that began `since`.
    fn home_still_says(&self, at: Instant, since: Instant) -> bool {
        at >= self.informed.needs(None, since) && at.elapsed() < SOON
    }

    /// Whether all is known of a shortcut that a call which began `since` must find. If not, the other host is asked.
    fn knows_all(&self, key: Key, since: Instant) -> io::Result<bool> {
        let needed = self.informed.needs(Some(key), since);
        self.on_shortcut(key, |one| {
            one.flow.is_open() && one.flow.is_known(needed, Instant::now())
        })
    }

    /// The same for a wait. A program that spins on a socket finds a moment later what is on its way.
    fn knows_enough(&self, key: Key, since: Instant) -> io::Result<bool> {
        let may_lag = |one: &mut Shortcut| one.flow.is_open() && one.may_be_spun_on();
        Ok(self.lanes.spins() && self.on_shortcut(key, may_lag)? || self.knows_all(key, since)?)
    }

    /// The call is served again when something is heard, or at `until`. If it is interrupted before, it ends with `code`.
    fn await_shortcut(
        &mut self,
        t: usize,
        notification: &Notification,
        (code, until): (i64, Option<Instant>),
    ) -> io::Result<bool> {
        self.desk().shortcuts.wake();
        self.threads[t].enter(Phase::Shortcut {
            notification: *notification,
            code,
            until,
        });
        if self.journey.is_leaving() || self.has_deliverable(t) {
            self.interrupt_shortcut(t)?;
        }
        Ok(true)
    }

    /// Ends a wait for a shortcut. Of a write that has begun, the rest is made where the guest arrives, unless a handler is to run.
    pub fn interrupt_shortcut(&mut self, t: usize) -> io::Result<()> {
        let Phase::Shortcut {
            notification, code, ..
        } = *self.threads[t].phase()
        else {
            return Ok(());
        };
        if !self.journey.is_leaving()
            && self.has_deliverable(t)
            && let Some(mask) = self.temporary_mask(t, &notification)
        {
            return self.interrupted_with_mask(t, &notification, mask);
        }
        let result = match self.threads[t].resume {
            Resume::Written { bytes, .. } if self.has_deliverable(t) => {
                self.threads[t].resume = Resume::Nothing;
                bytes as i64
            }
            Resume::Written { .. } => -abi::ERESTARTNOINTR,
            _ => code,
        };
        self.complete(t, &notification, result)
    }

    /// Ends the shortcuts for which it is time, and serves the calls again that have waited.
    pub fn serve_shortcuts(&mut self) -> io::Result<()> {
        self.end_idle_shortcuts()?;
        let has_news = std::mem::take(&mut self.desk().shortcuts.has_news);
        if self.ending.is_some() || self.journey.is_leaving() {
            return Ok(());
        }
        for thread in &mut self.threads {
            if let Phase::Shortcut {
                notification,
                until,
                ..
            } = *thread.phase()
                && (has_news || until.is_some_and(|until| until <= Instant::now()))
            {
                thread.enter(Phase::Running);
                self.inbox.put(notification);
            }
        }
        self.notified()
    }
}
