//! CPU time, as the guest's calls tell it: what the home process has used (the deputy's answer), what was used here and at other nodes
//! before, and what the warden knows of others.

use std::io;
use std::time::Instant;

use crate::guest::heard::{ClockAnswer, ClockCall};
use crate::guest::process::Guest;
use crate::guest::system_time::{self, Reading};
use crate::guest::thread::{Call, Thread};
use crate::sys::cpu_time::CpuTime;
use crate::sys::mem::word64;
use crate::sys::seccomp::{NATIVE, Notification};
use crate::sys::{abi, own_text};
use crate::syscall::GuestMemory;
use crate::syscall::usage::{self, Elsewhere, Whose};
use crate::wire::ctl::{AWAY_TIME, FromHost, USED};
use crate::wire::system_time::{Account, UNREPORTED};

/// What the warden is asked for (`warden::usage::host_asks`).
const BY_PROCESS: u64 = 0;
const BY_CHILDREN: u64 = 1;
const BY_CHILD: u64 = 2;

/// Nanoseconds that its end takes a guest, which nobody need hear of.
const TRIFLE: u64 = 1_000_000;

/// The resolution of a thread's system time, in nanoseconds.
const THREAD_RESOLUTION: u64 = 10_000_000;

/// Calls that tell CPU time whenever they succeed.
const TELL_TIME: [u64; 3] = [abi::SYS_CLOCK_GETTIME, abi::SYS_GETRUSAGE, abi::SYS_TIMES];

impl Guest {
    /// Tells home how much CPU time was used here, before somebody may be told that the process has ended: by its deputy, if the warden may not have heard of it.
    pub fn report_last_cpu(&mut self, t: usize) -> io::Result<()> {
        self.report_system_time(t)?;
        if self.desk().was_expected {
            self.report_cpu();
            return self.take_queued_signals(t);
        }
        self.cpu_told = self.cpu_away();
        let told = self.cpu_told;
        self.threads[t].deputy.ask_warden(USED, 0, told)?;
        self.take_queued_signals(t)
    }

    /// Reports the system time of the process and its threads through the idle deputy of thread `t`.
    pub fn report_system_time(&mut self, t: usize) -> io::Result<()> {
        let process = self.process_reading();
        let mut readings = vec![process];
        // Short programs need not pay for reading the threads' files.
        if process.here >= THREAD_RESOLUTION {
            readings.extend(self.threads.iter().map(thread_reading));
        }
        for reading in readings {
            self.system_time
                .flush(reading, &mut self.threads[t].deputy)?;
        }
        Ok(())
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
        let mut threads = match heir {
            Some(thread) => vec![(self.home_pid(), thread.cpu_away())],
            None => self.threads.iter().map(used).collect(),
        };
        if !self.legacies.is_left() {
            let system = self.system_time.unreported(self.process_reading());
            threads.push((UNREPORTED, system));
        }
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
    pub fn cpu_for_warden(&mut self) -> u64 {
        // Keeps the ratio current: it cannot be sampled once a killed guest has been reaped.
        self.system_time.unreported(self.process_reading());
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
        let children = answer.children;
        let Some(own) = self.cached_own(t, nr, whose) else {
            return Ok(false);
        };
        usage::add_to(nr, &args, Elsewhere { own, children }, &mut bytes);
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

    pub fn process_reading(&self) -> Reading {
        Reading {
            account: Account::Process,
            id: self.group,
            earlier: self.meta.journey.cpu_away_ns,
            here: self.cpu.nanoseconds(),
        }
    }

    /// Reads the clock of the process or thread that thread `t` asks about, if that is in this guest.
    fn reading(&self, t: usize, whose: Whose) -> Option<Reading> {
        let mut threads = self.threads.iter();
        match whose {
            Whose::Own | Whose::Family => Some(self.process_reading()),
            Whose::Thread(0) => threads.nth(t).map(thread_reading),
            Whose::Thread(tid) => threads.find(|one| one.home_tid == tid).map(thread_reading),
            Whose::Children | Whose::Waited | Whose::Of(_) => None,
        }
    }

    /// The guest's own remote time for syscall `nr`; `None` if the warden must be asked first.
    fn cached_own(&mut self, t: usize, nr: u64, whose: Whose) -> Option<CpuTime> {
        match self.reading(t, whose) {
            None => Some(CpuTime::default()),
            // A clock shows only the total.
            Some(Reading { earlier, here, .. }) if nr == abi::SYS_CLOCK_GETTIME => {
                Some(CpuTime::new(earlier.saturating_add(here), 0))
            }
            Some(reading) => self.system_time.cached(reading),
        }
    }

    fn fetch_own(&mut self, t: usize, whose: Whose) -> io::Result<CpuTime> {
        let Some(reading) = self.reading(t, whose) else {
            return Ok(CpuTime::default());
        };
        let is_alive = |tid| self.threads.iter().any(|one| one.home_tid == tid);
        self.system_time.retain_threads(is_alive);
        self.system_time.fetch(reading, &mut self.threads[t].deputy)
    }

    /// The remote time of the process, or of thread `tid`, and of the children, for the `stat` text `home`.
    pub fn stat_times(
        &mut self,
        t: usize,
        tid: Option<i32>,
        home: &str,
    ) -> io::Result<[CpuTime; 2]> {
        let own = self.fetch_own(t, tid.map_or(Whose::Own, Whose::Thread))?;
        match own_text::had_children(home) {
            true => Ok([own, self.children_away(t)?]),
            false => Ok([own, CpuTime::default()]),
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
            children: CpuTime::default(),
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
        let own = match (whose, child) {
            (Whose::Of(pid), _) => CpuTime::new(self.ask_home(t, BY_PROCESS, pid)?, 0),
            (Whose::Waited, Some(child)) => {
                let total = self.ask_home(t, BY_CHILD, child)?;
                self.divide(t, Account::Child(child), total)?
            }
            (Whose::Waited, None) => return Ok(()),
            _ => match self.cached_own(t, nr, whose) {
                Some(own) => own,
                None => self.fetch_own(t, whose)?,
            },
        };
        let children = match whose {
            Whose::Children | Whose::Family => self.children_away(t)?,
            _ => CpuTime::default(),
        };
        let elsewhere = Elsewhere { own, children };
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

    /// Divides `total` by asking the warden for the system time of `account`.
    fn divide(&mut self, t: usize, account: Account, total: u64) -> io::Result<CpuTime> {
        if total == 0 {
            return Ok(CpuTime::default());
        }
        let system = system_time::query(&mut self.threads[t].deputy, account)?;
        Ok(CpuTime::new(total, system.unwrap_or(0)))
    }

    /// What its children have used there that it has waited for.
    fn children_away(&mut self, t: usize) -> io::Result<CpuTime> {
        self.tell_legacies(t)?;
        let total = self.ask_home(t, BY_CHILDREN, 0)?;
        self.divide(t, Account::Children, total)
    }

    /// Asks the warden through the deputy, so that what happened at home before is known there.
    fn ask_home(&mut self, t: usize, what: u64, pid: i32) -> io::Result<u64> {
        let deputy = &mut self.threads[t].deputy;
        let value = deputy.ask_warden(AWAY_TIME, what, pid as u64)?;
        // Without a warden nobody knows.
        Ok(value.max(0) as u64)
    }
}

fn thread_reading(thread: &Thread) -> Reading {
    let earlier = thread.cpu_elsewhere();
    Reading {
        account: Account::Thread(thread.home_tid),
        id: thread.tid,
        earlier,
        here: thread.cpu_away() - earlier,
    }
}

/// A `timespec`.
fn nanoseconds(time: &[u8]) -> u64 {
    let seconds = word64(time, 0).saturating_mul(1_000_000_000);
    seconds.saturating_add(word64(time, 8))
}
