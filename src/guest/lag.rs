//! Home may lag behind a guest: a call whose result is [foregone](crate::syscall::foregone) is answered at once, and home makes it with the next request, or
//! a moment later. So it is with signal actions. It is not with masks: a signal that home has caught meanwhile would have lost its place in the queue.
//!
//! Whatever the program does that others can learn of is such a request. So to all of them it is as if the call had been made that much later.

use std::io;

use crate::config::Optimization;
use crate::guest::descriptors::Lives;
use crate::guest::facts::may_ask_home;
use crate::guest::process::Guest;
use crate::guest::thread::Holds;
use crate::sys::abi;
use crate::sys::mem::word32;
use crate::sys::seccomp::Notification;
use crate::syscall::foregone::{self, Foregone, IDS, Shown};
use crate::syscall::{Change, GuestMemory};

impl Guest {
    /// Whether home may: the program has one thread, reaches others by way of home only, and has nothing there to go back to.
    pub fn may_lag(&self) -> bool {
        let [thread] = &self.threads[..] else {
            return false;
        };
        let is_calm = thread.pending.is_empty() && thread.holds == Holds::Nothing;
        let by_home = self.post.is_empty() && self.desk().shortcuts.all.is_empty();
        Optimization::DeferredSyscalls.is_enabled()
            && is_calm
            && by_home
            && !self.has_way_back()
            && !self.journey.is_leaving()
    }

    /// Answers a call whose result is foregone. False: it is to be made as any other.
    pub fn is_foregone(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, args) = (notification.nr as u64, notification.args);
        let foregone = match IDS.iter().position(|call| *call == nr) {
            Some(at) => self.ids[at].map(Foregone::Tells),
            None => self.of_descriptor(nr, &args),
        };
        let result = match foregone {
            None => return Ok(false),
            Some(Foregone::Tells(result)) => result,
            Some(Foregone::Gives(result)) => {
                self.threads[t].deputy.call_soon(nr, args)?;
                self.disturb();
                let change = Change::of(nr, &args, result);
                self.has_shown(t, notification, result, change.as_ref());
                result
            }
        };
        self.complete(t, notification, result).map(|()| true)
    }

    fn of_descriptor(&self, nr: u64, args: &[u64; 6]) -> Option<Foregone> {
        let (table, fd) = (&self.descriptors, args[0] as i32);
        let foregone =
            foregone::of_descriptor(nr, args, table.learnt(fd).shown?, table.around(fd))?;
        let is_plain = |fd: &u64| {
            let fd = *fd as i32;
            let is_ours = table.hidden.contains(fd) || table.common.contains(fd);
            !is_ours && matches!(table.lives(fd), Lives::Home)
        };
        let named = &args[..if nr == abi::SYS_DUP2 { 2 } else { 1 }];
        let may = named.iter().all(is_plain) && !self.meta.seat.private && self.may_lag();
        may.then_some(foregone)
    }

    /// A call has succeeded, with this `change` of descriptors: the table follows it, and notes what it has shown.
    pub fn has_shown(
        &mut self,
        t: usize,
        notification: &Notification,
        result: i64,
        change: Option<&Change>,
    ) {
        let (nr, args) = (notification.nr as u64, &notification.args);
        let fd = args[0] as i32;
        let before = self.descriptors.learnt(fd);
        self.descriptors.has_done(change);
        let mut is_asking = false;
        if let Some(Change::Opened(fd)) = change {
            is_asking = may_ask_home(notification);
            self.descriptors.learn(*fd).alone = !is_asking;
        }
        let sets_limit = nr == abi::SYS_SETRLIMIT || nr == abi::SYS_PRLIMIT64 && args[2] != 0;
        if sets_limit {
            self.fd_reserve = Default::default();
        }
        if sets_limit || nr == abi::SYS_CLOSE_RANGE {
            self.descriptors.doubt_shown();
        }
        if foregone::changes_ids(nr) {
            self.ids = [None; IDS.len()];
        }
        // The answers to several threads do not come in the order of their calls: what was shown is forgotten with the second one.
        if self.threads.len() > 1 {
            return;
        }
        let mut shown = foregone::shows(nr, args, result, before.shown);
        if nr == abi::SYS_LSEEK && args[2] == abi::SEEK_SET && before.only_read {
            shown.get_or_insert_default().seeks = result == args[1] as i64;
        }
        if shown.is_some() && shown != before.shown {
            self.descriptors.learn(fd).shown = shown;
        }
        match (change, nr) {
            (Some(Change::Copied { to, .. }), _) => {
                self.descriptors
                    .has_new(*to, foregone::copy(nr, args, shown));
            }
            (Some(Change::Opened(fd)), _) if !is_asking => {
                self.descriptors.has_new(*fd, Shown::default());
            }
            (_, abi::SYS_PIPE) => self.has_pipe(t, args[0], false),
            (_, abi::SYS_PIPE2) => self.has_pipe(t, args[0], args[1] & abi::O_CLOEXEC != 0),
            _ => {}
        }
        if let Some(at) = IDS.iter().position(|call| *call == nr) {
            self.ids[at] = Some(result);
        }
    }

    fn has_pipe(&mut self, t: usize, place: u64, cloexec: bool) {
        let Ok(ends) = self.memory(t).read_vec(place, 8) else {
            return;
        };
        for at in [0, 4] {
            self.descriptors
                .has_new(word32(&ends, at) as i32, foregone::pipe(cloexec));
        }
    }
}
