//! Where the programs of a tree start that began with `mosrun -b`: each `execve` is notified, and of a program that will compute for long, by what it
//! used before, mosd says where. All others go on at once. Those that turn out to compute, and forked children that do, are moved in the same way while
//! they are young.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::home::warden::proc::{Moving, Proc};
use crate::home::warden::received::REPEATED;
use crate::home::warden::state::{Undecided, Warden};
use crate::image::{areas, check};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{procfs, tracked};
use crate::wire::control::{Begins, Forecast, Frozen, Place, Target, ToMosd};

/// How long a program may wait for the word of mosd.
const PATIENCE: Duration = Duration::from_millis(200);

impl Warden {
    /// A program that may gain elsewhere is about to be executed: mosd says where. `None`: it waits for that.
    pub fn program_begins(&mut self, notification: &Notification) -> Option<Response> {
        let Some(runs) = &self.runs else {
            return Some(Response::Continue);
        };
        let pid = notification.pid;
        if tracked::tgid(pid).ok() != Some(pid) {
            // A thread that takes the place of all others.
            return Some(Response::Continue);
        }
        if self.successions.contains_key(&pid) {
            // It goes on where its process is.
            runs.placed(pid, Begins::There);
            return Some(Response::Continue);
        }
        let forecast = runs.forecast(pid);
        if !self.may_be_placed(pid) || self.is_awaited(pid, notification) {
            return Some(Response::Continue);
        }
        self.ask_where(pid, forecast, Some(*notification));
        None
    }

    /// Asks where processes had better be that have begun here a moment ago.
    pub fn place_offered(&mut self) {
        let Some(runs) = self.runs.clone() else {
            return;
        };
        for pid in runs.offered() {
            // mosrun has asked for the first one.
            let asked = pid == self.root || self.undecided.values().any(|one| one.pid == pid);
            if !asked
                && self.may_be_placed(pid)
                && self.may_leave_now(pid)
                && let Ok(bytes) = procfs::own_bytes(pid)
            {
                let runs_with = Some(u32::try_from(bytes / 1000).unwrap_or(u32::MAX));
                self.ask_where(
                    pid,
                    Forecast {
                        runs_with,
                        ..runs.forecast(pid)
                    },
                    None,
                );
            }
        }
    }

    fn may_be_placed(&mut self, pid: i32) -> bool {
        self.know(pid);
        let free = |proc: &Proc| !proc.is_busy() && !proc.settings.locked;
        self.procs.get(&pid).is_some_and(free)
            && !self.is_held(pid)
            && self.gathering.is_none()
            && self.client.is_some()
    }

    /// One that cannot move would be promised a place in vain. One that starts others does that faster at home, and one that has said how much memory
    /// it needs has been placed for that.
    fn may_leave_now(&self, pid: i32) -> bool {
        let here = |proc: &Proc| {
            proc.place == Place::Home
                && proc.frozen == Frozen::No
                && proc.settings.nmigs == 0
                && proc.settings.needmem == 0
        };
        self.procs.get(&pid).is_some_and(here)
            && !self.is_deputy(pid)
            && procfs::children(pid).is_ok_and(|children| children.is_empty())
            && areas::areas(pid)
                .is_ok_and(|areas| check::why_not(pid, &areas, self.filters).is_none())
    }

    fn ask_where(&mut self, pid: i32, forecast: Forecast, notification: Option<Notification>) {
        self.undecided
            .retain(|_, one| one.pid != pid || one.notification.is_some());
        let id = self.number();
        let undecided = Undecided {
            notification,
            pid,
            until: Instant::now() + PATIENCE,
        };
        self.undecided.insert(id, undecided);
        self.to_mosd(&ToMosd::Starts { id, pid, forecast });
    }

    /// mosd says where a program is to start.
    pub fn starts_at(&mut self, id: u64, node: Ipv4Addr) {
        let Some(Undecided {
            notification, pid, ..
        }) = self.undecided.remove(&id)
        else {
            return;
        };
        if let Some(runs) = &self.runs {
            let there = node != self.me;
            runs.placed(pid, if there { Begins::There } else { Begins::Here });
        }
        let Some(notification) = notification else {
            if node != self.me && self.may_be_placed(pid) {
                let moving = Moving::new(None, Target::Node(node));
                self.order(
                    pid,
                    Moving {
                        is_young: true,
                        ..moving
                    },
                );
            }
            return;
        };
        let response = match node == self.me {
            true => Some(Response::Continue),
            false if self.begins_in_place(pid, node) => Some(Response::Continue),
            false => self.executes(&notification, pid, node),
        };
        match response {
            Some(Response::Error(_)) => self.answer_late(&notification, Response::Continue),
            Some(response) => self.answer_late(&notification, response),
            None => {}
        }
    }

    /// A mover has told a process to stop: it executes its program afterwards.
    pub fn begins_later(&mut self, pid: i32) {
        let its = self.undecided.iter().find(|(_, one)| one.pid == pid);
        if let Some((id, notification)) = its.and_then(|(id, one)| Some((*id, one.notification?))) {
            self.undecided.remove(&id);
            self.answer_late(&notification, REPEATED);
        }
    }

    /// Programs for which mosd has no word in time start here.
    pub fn decide_late(&mut self, now: Instant) {
        let late = self.undecided.iter().filter(|(_, one)| one.until <= now);
        let late: Vec<u64> = late.map(|(id, _)| *id).collect();
        late.into_iter().for_each(|id| self.starts_at(id, self.me));
    }

    /// When a program has waited for long enough.
    pub fn decides_at(&self) -> Option<Instant> {
        self.undecided.values().map(|one| one.until).min()
    }
}
