//! CPU time, as the guest's calls tell it: what the home process has used (the deputy's answer), what was used here and at other nodes
//! before, and what the warden knows of others.

use std::io;
use std::time::Instant;

use crate::guest::heard::{ClockAnswer, ClockCall};
use crate::guest::process::Guest;
use crate::guest::thread::{Call, Thread};
use crate::sys::abi;
use crate::sys::mem::word64;
use crate::sys::seccomp::{NATIVE, Notification};
use crate::syscall::GuestMemory;
use crate::syscall::usage::{self, Elsewhere, Whose};
use crate::wire::ctl::{AWAY_TIME, FromHost, USED};

/// What the warden is asked for (`warden::usage::host_asks`).
const BY_PROCESS: u64 = 0;
const BY_CHILDREN: u64 = 1;
const BY_CHILD: u64 = 2;

/// Nanoseconds that its end takes a guest, which nobody need hear of.
const TRIFLE: u64 = 1_000_000;

/// Calls that tell CPU time whenever they succeed.
const TELL_TIME: [u64; 3] = [abi::SYS_CLOCK_GETTIME, abi::SYS_GETRUSAGE, abi::SYS_TIMES];

impl Guest {
    /// Tells home how much CPU time was used here, before somebody may be told that the process has ended: by its deputy, if the warden may not have heard of it.
    pub fn report_last_cpu(&mut self, t: usize) -> io::Result<()> {
        if self.desk().was_expected {
            self.report_cpu();
            return Ok(());
        }
        self.cpu_told = self.cpu_away();
        let told = self.cpu_told;
        self.threads[t].deputy.ask_warden(USED, 0, told)?;
        self.take_queued_signals(t)
    }

    /// The guest is no longer here.
    pub fn tell_left(&mut self) {
        // One that sends needs another host, and its warden looks rarely.
        let cpu_ns = self.cpu_for_warden();
        let is_trifle = self.post.is_empty() && cpu_ns - self.cpu_told < TRIFLE;
        if self.desk().is_quiet() && is_trifle {
            return;
        }
        let used = |thread: &Thread| (thread.home_tid, thread.cpu_away());
        // The thread that executes a program is the only one then, and has the process's number.
        let heir = self.threads.iter().find(|thread| thread.executes());
        let threads = match heir {
            Some(thread) => vec![(self.home_pid(), thread.cpu_away())],
            None => self.threads.iter().map(used).collect(),
        };
        self.tell(&FromHost::Left {
            pid: self.home_pid(),
            cpu_ns,
            threads,
        });
    }

    /// CPU time that the process has used at other nodes than home, here included, in nanoseconds.
    pub fn cpu_away(&self) -> u64 {
        self.meta
            .journey
            .cpu_away_ns
            .saturating_add(self.cpu.nanoseconds())
    }

    /// As much of it as the warden is to hear from this host.
    pub fn cpu_for_warden(&self) -> u64 {
        match self.legacies.is_left() {
            true => 0,
            false => self.cpu_away(),
        }
    }

    /// Answers a call that tells CPU time from what home has told before. False: home must be asked, or something comes before the call.
    pub fn tell_cpu_time(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, args) = (notification.nr as u64, notification.args);
        let thread = &self.threads[t];
        let undisturbed = thread.pending.is_empty() && thread.deputy.signals.is_empty();
        if !TELL_TIME.contains(&nr) || notification.arch != NATIVE || !undisturbed {
            return Ok(false);
        }
        let Some(whose) = usage::whose(nr, &args, self.home_pid()) else {
            return Ok(false);
        };
        let question = ClockCall::of(nr, &args, thread.home_tid, whose);
        let requests = self.requests();
        let Some(answer) = question.and_then(|question| self.heard.find(question, requests)) else {
            return Ok(false);
        };
        let (addr, _) = answer.question.place(&args);
        let (result, mut bytes) = (answer.result(), answer.bytes.clone());
        let elsewhere = Elsewhere {
            own: self.own_elsewhere(t, whose),
            children: answer.children,
        };
        usage::add_to(nr, &args, elsewhere, &mut bytes);
        if self.memory(t).write(addr, &bytes).is_err() {
            return Ok(false);
        }
        self.threads[t].call_begins(nr);
        self.complete(t, notification, result)?;
        Ok(true)
    }

    /// How many requests the deputies have been sent.
    fn requests(&self) -> u64 {
        let threads = self.threads.iter();
        threads.map(|thread| thread.deputy.requests).sum()
    }

    /// What the caller has used elsewhere of what a call tells.
    fn own_elsewhere(&self, t: usize, whose: Whose) -> u64 {
        match whose {
            Whose::Own | Whose::Family => self.cpu_away(),
            Whose::Thread(of) => self.thread_away(t, of),
            Whose::Children | Whose::Waited | Whose::Of(_) => 0,
        }
    }

    /// Keeps home's answer, as the guest has it now, for the next time.
    fn hear(&mut self, t: usize, call: &Call, whose: Whose, result: i64) -> Option<ClockAnswer> {
        let (nr, args) = (call.notification.nr as u64, call.notification.args);
        let question = ClockCall::of(nr, &args, self.threads[t].home_tid, whose)?;
        let (addr, len) = question.place(&args);
        let bytes = self.memory(t).read_vec(addr, len).ok()?;
        Some(ClockAnswer {
            question,
            result,
            bytes,
            children: 0,
            requests: 0,
            came: Instant::now(),
        })
    }

    /// Adds to the answer of a call that has succeeded what was used elsewhere.
    pub fn add_cpu_time(&mut self, t: usize, call: &Call, result: i64) -> io::Result<()> {
        let (nr, args) = (call.notification.nr as u64, call.notification.args);
        if matches!(nr, abi::SYS_WAIT4 | abi::SYS_WAITID) {
            self.heard.waited();
            self.legacies.has_waited(result);
        }
        let Some(whose) = usage::whose(nr, &args, self.home_pid()) else {
            return Ok(());
        };
        let heard = self.hear(t, call, whose, result);
        let child = usage::waited_child(nr, &args, result, &self.memory(t));
        let elsewhere = match (whose, child) {
            (Whose::Own | Whose::Thread(_), _) => Elsewhere {
                own: self.own_elsewhere(t, whose),
                children: 0,
            },
            (Whose::Children | Whose::Family, _) => Elsewhere {
                own: self.own_elsewhere(t, whose),
                children: self.children_away(t)?,
            },
            (Whose::Of(pid), _) => Elsewhere {
                own: self.ask_home(t, BY_PROCESS, pid)?,
                children: 0,
            },
            (Whose::Waited, Some(child)) => Elsewhere {
                own: self.ask_home(t, BY_CHILD, child)?,
                children: 0,
            },
            (Whose::Waited, None) => return Ok(()),
        };
        if let Some(answer) = heard {
            if nr == abi::SYS_CLOCK_GETTIME && whose == Whose::Own {
                let before =
                    nanoseconds(&answer.bytes).saturating_add(self.meta.journey.cpu_away_ns);
                self.heard.open_clock(before);
            }
            self.heard.keep(ClockAnswer {
                children: elsewhere.children,
                requests: self.requests(),
                ..answer
            });
        }
        // The deputy's answer has just been stored there; if it is gone again nobody misses this.
        let _ = usage::add(nr, &args, elsewhere, &self.memory(t));
        self.take_queued_signals(t)
    }

    /// CPU time at other nodes of thread `of`, as home numbers it; 0: of `t`.
    fn thread_away(&self, t: usize, of: i32) -> u64 {
        let mut threads = self.threads.iter();
        let thread = match of {
            0 => threads.nth(t),
            tid => threads.find(|thread| thread.home_tid == tid),
        };
        thread.map_or(0, Thread::cpu_away)
    }

    /// What its children have used there that it has waited for.
    pub fn children_away(&mut self, t: usize) -> io::Result<u64> {
        self.tell_legacies(t)?;
        self.ask_home(t, BY_CHILDREN, 0)
    }

    /// Asks the warden through the deputy, so that what happened at home before is known there.
    fn ask_home(&mut self, t: usize, what: u64, pid: i32) -> io::Result<u64> {
        let deputy = &mut self.threads[t].deputy;
        let value = deputy.ask_warden(AWAY_TIME, what, pid as u64)?;
        // Without a warden nobody knows.
        Ok(value.max(0) as u64)
    }
}

/// A `timespec`.
fn nanoseconds(time: &[u8]) -> u64 {
    let seconds = word64(time, 0).saturating_mul(1_000_000_000);
    seconds.saturating_add(word64(time, 8))
}
