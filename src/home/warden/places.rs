//! Where the programs of a tree start that began with `mosrun -b`: each `execve` is notified, and of a program that will compute for long, by what it
//! used before, mosd says where. All others go on at once. Those that turn out to compute, and forked children that do, are moved in the same way while
//! they are young.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::home::habits::WORTHWHILE;
use crate::home::warden::line::Undecided;
use crate::home::warden::proc::{Moving, Proc};
use crate::home::warden::received::REPEATED;
use crate::home::warden::state::Warden;
use crate::image::{areas, check};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{affinity, load, procfs, tracked};
use crate::wire::control::{Begins, Forecast, Frozen, Place, Target, ToMosd};

impl Warden {
    /// A program that may gain elsewhere is about to be executed: mosd says where. `None`: it waits for that.
    pub fn program_begins(&mut self, notification: &Notification) -> Option<Response> {
        let pid = notification.pid;
        if tracked::tgid(pid).ok() != Some(pid) {
            // A thread that takes the place of all others.
            return Some(Response::Continue);
        }
        if let Some(node) = self.station_of_program(notification) {
            let call = Some(*notification);
            self.place(Undecided { pid, call }, node);
            return None;
        }
        let Some(runs) = &self.runs else {
            return Some(Response::Continue);
        };
        if self.successions.contains_key(&pid) {
            // It goes on where its process is.
            runs.placed(pid, Begins::There);
            return Some(Response::Continue);
        }
        // Most that are on trial stay, and need never be known.
        let may = self.expected(pid).is_none() || self.may_be_placed(pid);
        if !may || self.is_awaited(pid, notification) {
            return Some(Response::Continue);
        }
        let call = Some(*notification);
        self.line.join(Undecided { pid, call }, Instant::now());
        None
    }

    /// Processes that have begun here a moment ago may be better off elsewhere.
    pub fn place_offered(&mut self) {
        let offered = self.runs.as_ref().map(|runs| runs.offered());
        for pid in offered.unwrap_or_default() {
            // mosrun has asked for the first one.
            if pid != self.root && !self.line.has(pid) {
                let one = Undecided { pid, call: None };
                self.line.join(one, Instant::now());
            }
        }
    }

    /// Asks mosd for those whose turn it is. Those for which it has no word in time start here.
    pub fn decide(&mut self, now: Instant) {
        self.line.wake(now, load::is_crowded);
        while let Some(one) = self.line.late(now, load::is_crowded) {
            self.place(one, self.me);
        }
        while !self.is_busy()
            && self.client.is_some()
            && let Some(one) = self.line.next_to_ask()
        {
            match (self.forecast(one), one.call) {
                (Some(forecast), _) => {
                    let (id, pid) = (self.number(), one.pid);
                    self.line.is_asked(id, one, Instant::now());
                    self.to_mosd(&ToMosd::Starts { id, pid, forecast });
                }
                (None, Some(call)) => {
                    self.rest_for(one.pid);
                    self.answer_late(&call, Response::Continue);
                }
                (None, None) => {}
            }
        }
    }

    /// What mosd is told of one; `None`: it stays, or has ended.
    fn forecast(&mut self, Undecided { pid, call }: Undecided) -> Option<Forecast> {
        let runs = self.runs.as_ref()?;
        let (forecast, may_gain) = (runs.forecast(pid), call.is_none() || runs.may_gain(pid));
        if !may_gain || !tracked::alive(pid) || !self.may_be_placed(pid) {
            return None;
        }
        if call.is_some() {
            return Some(forecast);
        }
        let bytes = self.may_leave_now(pid).then(|| procfs::own_bytes(pid))?;
        let runs_with = Some(u32::try_from(bytes.ok()? / 1000).unwrap_or(u32::MAX));
        Some(Forecast {
            runs_with,
            ..forecast
        })
    }

    /// The processor time that is expected of the program of a process; `None`: it is on trial.
    fn expected(&self, pid: i32) -> Option<Duration> {
        let milliseconds = self.runs.as_ref()?.told(pid)?.milliseconds?;
        Some(Duration::from_millis(milliseconds.into()))
    }

    /// The program of a process begins here.
    fn rest_for(&mut self, pid: i32) {
        if load::is_crowded() {
            let guess = Duration::from_secs_f64(WORTHWHILE);
            let work = self.expected(pid).unwrap_or(guess);
            let processors = affinity::allowed().map_or(1, |all| all.len() as u32);
            self.line.rest(work, processors, Instant::now());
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

    /// mosd says where a program is to start.
    pub fn starts_at(&mut self, id: u64, node: Ipv4Addr) {
        let Some(one) = self.line.is_answered(id, Instant::now()) else {
            return;
        };
        if node == self.me && one.call.is_some() && self.line.is_waited_in() {
            self.rest_for(one.pid);
        }
        self.place(one, node);
    }

    fn place(&mut self, Undecided { pid, call }: Undecided, node: Ipv4Addr) {
        if let Some(runs) = &self.runs {
            let there = node != self.me;
            runs.placed(pid, if there { Begins::There } else { Begins::Here });
        }
        let Some(notification) = call else {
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
        if let Some(call) = self.line.leave(pid) {
            self.answer_late(&call, REPEATED);
        }
    }
}
