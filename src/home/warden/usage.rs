//! Calls of the tree that tell CPU time. Where none was used elsewhere they go on natively. Else the warden lets the call be made
//! and stops the caller on its way out of it (`observe`), adds to what the kernel has stored, and lets go.

use std::io;
use std::time::{Duration, Instant};

use crate::home::warden::proc::Proc;
use crate::home::warden::received::REPEATED;
use crate::home::warden::state::{HeldCall, HostQuestion, Observed, Warden};
use crate::sys::abi::{self, EFAULT};
use crate::sys::cpu_time::CpuTime;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, procfs, stub, tracked};
use crate::syscall::usage::{self, Elsewhere, Whose};
use crate::wire::control::Place;
use crate::wire::system_time::Account;

/// How long the last word of a host on what was used there is waited for.
pub const LAST_WORD: Duration = Duration::from_secs(2);

impl Warden {
    /// A call that tells CPU time.
    pub fn time_asked(&mut self, notification: Notification) -> io::Result<()> {
        let (tid, nr) = (notification.pid, notification.nr as u64);
        self.waiters.remove(&tid);
        // Before it counts as one that waits: what is heard may wake those.
        if !self.movers.is_empty()
            && let Ok(pid) = tracked::tgid(tid)
        {
            self.hear_mover_of(pid);
        }
        if self.observed.contains_key(&tid) {
            return self.go_on(&notification);
        }
        if matches!(nr, abi::SYS_WAIT4 | abi::SYS_WAITID) {
            self.waiters.insert(tid);
        }
        let own = usage::is_own(nr, &notification.args);
        if self.ledger.is_empty() {
            if own {
                self.listener.trust(tid);
            }
            return self.go_on(&notification);
        }
        self.settle();
        let Ok(pid) = tracked::tgid(tid) else {
            return self.go_on(&notification);
        };
        let whose = match usage::whose(nr, &notification.args, pid) {
            Some(Whose::Thread(0)) => Whose::Thread(tid),
            Some(whose) => whose,
            None => return self.go_on(&notification),
        };
        // A deputy has left, whether or not that is known here.
        let at_home = !stub::is_inside(notification.ip);
        let leaves = |proc: &Proc| proc.place == Place::Home && proc.moving.is_some();
        let leaving =
            at_home && self.procs.get(&pid).is_some_and(leaves) && !self.departures.contains(&pid);
        let matters = self.matters(pid, whose) || leaving && whose == Whose::Waited;
        if !matters {
            if own {
                self.listener.trust(tid);
            }
            return self.go_on(&notification);
        }
        if whose == Whose::Own && nr == abi::SYS_CLOCK_GETTIME && self.is_known(pid, whose, None) {
            return self.tell_clock(&notification, pid);
        }
        if !leaving {
            return self.observe(notification, pid, whose);
        }
        // A mover wants it, and only one can trace it.
        if self.is_being_stopped(pid, tid) {
            return self.listener.send(notification.id, REPEATED).map(drop);
        }
        self.hold_for_mover(notification, pid);
        Ok(())
    }

    /// A thread that waits for its answer is not one that waits for children: who wanted to stop it would wait for ever.
    pub fn hold_for_mover(&mut self, notification: Notification, pid: i32) {
        self.waiters.remove(&notification.pid);
        self.held.push(HeldCall::Mover { notification, pid });
    }

    /// As [`Warden::is_being_stopped`], of who makes a call that would have to wait: its mover waits for it.
    pub fn is_awaited(&mut self, pid: i32, call: &Notification) -> bool {
        self.hear_mover_of(pid);
        self.is_being_stopped(pid, call.pid)
    }

    /// What the mover of a process has said so far is known before a call is answered that the process has made since.
    fn hear_mover_of(&mut self, pid: i32) {
        let movers = self.movers.iter().filter(|(_, mover)| mover.pid == pid);
        let ids: Vec<u64> = movers.map(|(id, _)| *id).collect();
        for id in ids {
            self.mover_readable(id);
        }
    }

    /// Whether a mover has told this thread to stop, so that its call is repeated and not answered by the number that says so.
    fn is_being_stopped(&self, pid: i32, tid: i32) -> bool {
        self.procs.get(&pid).is_some_and(|proc| proc.seized)
            && procfs::status(tid).is_ok_and(|status| status.tracer != 0)
    }

    pub fn go_on(&mut self, notification: &Notification) -> io::Result<()> {
        self.listener
            .send(notification.id, Response::Continue)
            .map(drop)
    }

    /// Whether anything may have to be added.
    pub fn matters(&self, pid: i32, whose: Whose) -> bool {
        let used = |pid: i32| {
            self.ledger.get(pid).is_some_and(|account| account.away) || self.ledger.own(pid) > 0
        };
        let by_children = || self.ledger.children_of(pid).next().is_some();
        match whose {
            Whose::Own | Whose::Thread(_) => used(pid),
            Whose::Of(other) => used(other),
            // Children that it has made away may not have been heard of yet. When they are, a mover may be in the way of beginning its wait anew.
            Whose::Waited => by_children() || used(pid),
            Whose::Children => self.ledger.children(pid) > 0 || by_children(),
            Whose::Family => used(pid) || self.ledger.children(pid) > 0 || by_children(),
        }
    }

    /// Whether all hosts have told what a call's answer needs.
    pub fn is_known(&self, pid: i32, whose: Whose, child: Option<i32>) -> bool {
        let told = |pid: i32| self.ledger.get(pid).is_none_or(|account| !account.away);
        // A child that lives is none that was waited for.
        let children = || {
            self.ledger
                .ended_children(pid)
                .all(|child| self.ledger.is_told(child))
        };
        match whose {
            Whose::Own | Whose::Thread(_) => told(pid),
            Whose::Of(_) => true,
            Whose::Waited => child.is_none_or(|child| {
                let lives = self.ledger.get(child).is_none_or(|account| !account.ended);
                lives || self.ledger.is_told(child)
            }),
            Whose::Children => children(),
            Whose::Family => told(pid) && children(),
        }
    }

    pub fn elsewhere(&self, pid: i32, whose: Whose, child: Option<i32>) -> Elsewhere {
        let ledger = &self.ledger;
        let divided = |total, account| CpuTime::new(total, ledger.system(pid, account));
        let own = match (whose, child) {
            (Whose::Of(other), _) => CpuTime::new(ledger.own(other), 0),
            (Whose::Thread(tid), _) => divided(ledger.of_thread(pid, tid), Account::Thread(tid)),
            (Whose::Waited, Some(child)) => {
                divided(ledger.of_child(pid, child), Account::Child(child))
            }
            (Whose::Waited, None) => CpuTime::default(),
            _ => divided(ledger.own(pid), Account::Process),
        };
        let children = match whose {
            Whose::Waited => CpuTime::default(),
            _ => divided(ledger.children(pid), Account::Children),
        };
        Elsewhere { own, children }
    }

    /// The clock of a process can be read from here as well.
    fn tell_clock(&mut self, notification: &Notification, pid: i32) -> io::Result<()> {
        let Ok(home) = tracked::clock_ns(tracked::process_clock(pid)) else {
            return self.go_on(notification);
        };
        let total = home + self.ledger.own(pid);
        let bytes = [
            (total / 1_000_000_000).to_le_bytes(),
            (total % 1_000_000_000).to_le_bytes(),
        ]
        .concat();
        let stored = mem::write_all(notification.pid, notification.args[1], &bytes);
        let response = if stored.is_ok() {
            Response::Value(0)
        } else {
            Response::Error(EFAULT)
        };
        self.listener.send(notification.id, response).map(drop)
    }

    /// Nobody waits a second time for the same word.
    pub fn forget_last_words(&mut self, pid: i32) {
        let silent: Vec<i32> = self.ledger.ended().into_iter().chain([pid]).collect();
        for pid in silent {
            self.set_away(pid, false);
        }
        self.settle();
    }

    /// A host has said something, or time has passed: calls that waited for it are answered.
    pub fn retry_waiting(&mut self) -> io::Result<()> {
        let now = Instant::now();
        self.retry_stopped(now);
        for held in std::mem::take(&mut self.held) {
            match &held {
                HeldCall::Question(question) if let Some(answer) = self.answer(question) => {
                    self.listener.send(question.notification.id, answer)?;
                }
                _ => self.held.push(held),
            }
        }
        Ok(())
    }

    /// Until when somebody waits for a host's last word.
    pub fn waits_until(&self) -> Option<Instant> {
        let stopped = self.observed.values().filter_map(Observed::until);
        let questions = self.held.iter().filter_map(|held| match held {
            HeldCall::Question(question) => Some(question.until),
            HeldCall::Mover { .. } => None,
        });
        stopped.chain(questions).min()
    }

    /// A mover has told `pid` to stop: its calls are repeated where it goes. (A thread that it has not found yet waits on.)
    pub fn repeat_held(&mut self, pid: i32) {
        for notification in self.take_held(pid) {
            if self.is_being_stopped(pid, notification.pid) {
                self.answer_late(&notification, REPEATED);
            } else {
                self.held.push(HeldCall::Mover { notification, pid });
            }
        }
    }

    /// The mover is gone and the process still here: its calls are made now.
    pub fn release_held(&mut self, pid: i32) {
        for notification in self.take_held(pid) {
            if let Err(error) = self.time_asked(notification) {
                log::warn!("cannot reply to a syscall of process {pid}: {error}");
            }
        }
    }

    fn take_held(&mut self, wanted: i32) -> Vec<Notification> {
        let waits =
            |held: &mut HeldCall| matches!(held, HeldCall::Mover { pid, .. } if *pid == wanted);
        let taken = self.held.extract_if(.., waits);
        let notification = |held| match held {
            HeldCall::Mover { notification, .. } => Some(notification),
            HeldCall::Question(_) => None,
        };
        taken.filter_map(notification).collect()
    }

    /// A host asks, through the deputy of its guest `pid`, for what home knows of time used elsewhere: `mode` 0: by process `of`; 1: by
    /// children of the guest; 2: by its child `of` and that one's children.
    pub fn host_asks(
        &mut self,
        notification: &Notification,
        pid: i32,
        mode: u32,
        of: i32,
    ) -> Option<Response> {
        let whose = match mode {
            0 => Whose::Of(of),
            1 => Whose::Children,
            _ => Whose::Waited,
        };
        let until = Instant::now() + LAST_WORD;
        let question = HostQuestion {
            notification: *notification,
            pid,
            whose,
            of,
            until,
        };
        let answer = self.answer(&question);
        if answer.is_none() {
            self.held.push(HeldCall::Question(question));
        }
        answer
    }

    /// Serves a request of `wire::system_time` from the deputy of `pid`.
    pub fn system_time(&mut self, pid: i32, account: Account, ns: u64) -> Response {
        if ns > 0 {
            self.account(pid);
            self.ledger.record_system(pid, account, ns);
        }
        Response::Value(self.ledger.system(pid, account) as i64)
    }

    /// Nanoseconds as the value of the call; `None` while a host has not said its last word.
    fn answer(&mut self, question: &HostQuestion) -> Option<Response> {
        let HostQuestion {
            pid,
            whose,
            of,
            until,
            ..
        } = *question;
        self.settle();
        if !self.is_known(pid, whose, Some(of)) {
            if Instant::now() < until {
                return None;
            }
            self.forget_last_words(pid);
        }
        let Elsewhere { own, children } = self.elsewhere(pid, whose, Some(of));
        Some(Response::Value(if whose == Whose::Children {
            children.total()
        } else {
            own.total()
        } as i64))
    }
}
