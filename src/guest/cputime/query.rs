//! Adds remote CPU time to the results of syscalls.

use std::io;
use std::time::Instant;

use super::{peak, system_time};
use crate::guest::cputime::CpuAccount;
use crate::guest::cputime::cache::{CachedTime, TimeQuery};
use crate::guest::cputime::system_time::Reading;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, Task};
use crate::sys::cpu_time::CpuTime;
use crate::sys::ids::Pid;
use crate::sys::mem::word64;
use crate::sys::{abi, own_text};
use crate::syscall::GuestMemory;
use crate::syscall::usage::{self, Elsewhere, Whose};
use crate::wire::system_time::Account;
use crate::wire::warden::{self, Subject};

const CACHEABLE: [u64; 3] = [abi::SYS_CLOCK_GETTIME, abi::SYS_GETRUSAGE, abi::SYS_TIMES];

impl CpuAccount {
    /// Answers from the cache, or brings the warden up to date for a wait that returns resource
    /// usage.
    pub fn on_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        if call.nr == abi::SYS_WAITID || call.nr == abi::SYS_WAIT4 && call.args[3] != 0 {
            self.report_children(current)?;
            current.collect_signals()?;
        }
        Ok(self.answer_from_cache(current, call).map(Action::Reply))
    }

    /// The deputy is about to use CPU time.
    pub fn on_forward(&mut self) {
        self.cache.expire_vdso_clock(Instant::now());
    }

    fn answer_from_cache(&mut self, current: &Current, call: &Syscall) -> Option<i64> {
        if !CACHEABLE.contains(&call.nr) || current.thread().has_signals() {
            return None;
        }
        let whose = usage::whose(call.nr, &call.args, current.home().pid)?;
        let query = TimeQuery::of(call.nr, &call.args, current.thread().home_tid(), whose)?;
        let mut entry = self.cache.find(query, requests(current))?.clone();
        let remote = Elsewhere {
            own: self.cached_own(current, call.nr, whose)?,
            children: entry.children,
        };
        usage::add_to(call.nr, &call.args, remote, &mut entry.bytes);
        current
            .memory()
            .write(query.output(&call.args).0, &entry.bytes)
            .ok()?;
        if call.nr == abi::SYS_GETRUSAGE && whose != Whose::Children {
            let peak = self.peak.cached();
            usage::raise_peak(call.nr, &call.args, peak, &current.memory()).ok()?;
        }
        Some(entry.result())
    }

    /// Corrects what a forwarded syscall has stored, and caches home's part.
    pub fn on_success(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        result: i64,
    ) -> io::Result<()> {
        let Syscall { nr, args, .. } = *call;
        let mut child = None;
        if matches!(nr, abi::SYS_WAIT4 | abi::SYS_WAITID) {
            self.cache.clear();
            self.children.on_wait(result);
            child = usage::waited_child(nr, &args, result, &current.memory());
        }
        if let Some(child) = child
            && let Some(peak) = self.peak.on_wait(current, Pid(child))?
        {
            // The program may have unmapped its buffer.
            let _ = usage::raise_peak(nr, &args, peak, &current.memory());
        }
        let Some(whose) = usage::whose(nr, &args, current.home().pid) else {
            return Ok(());
        };
        let (memory, fetched_at) = (current.memory(), Instant::now());
        let own = match (whose, child) {
            (Whose::Of(pid), _) => {
                CpuTime::new(ask_warden(current, Subject::Process, Pid(pid))?, 0)
            }
            (Whose::Waited, Some(child)) => {
                let total = ask_warden(current, Subject::Child, Pid(child))?;
                divide(current, Account::Child(child), total)?
            }
            (Whose::Waited, None) => return Ok(()),
            _ => match self.cached_own(current, nr, whose) {
                Some(own) => own,
                None => self.fetch_own(current, whose)?,
            },
        };
        let children = match whose {
            Whose::Children | Whose::Family => self.children_time(current)?,
            _ => CpuTime::default(),
        };
        if usage::peak_address(nr, &args).is_some() && (own + children).total() > 0 {
            let peak = self.fetch_peak(current, whose, child.map(Pid))?;
            // The cache keeps this result. The program may have unmapped its buffer.
            let _ = usage::raise_peak(nr, &args, peak, &memory);
        }
        if let Some(query) = TimeQuery::of(nr, &args, current.thread().home_tid(), whose)
            && let (address, len) = query.output(&args)
            && let Ok(bytes) = memory.read_vec(address, len)
        {
            if nr == abi::SYS_CLOCK_GETTIME && whose == Whose::Own {
                self.cache
                    .enable_vdso_clock(nanoseconds(&bytes).saturating_add(self.earlier_ns));
            }
            self.cache.insert(CachedTime {
                query,
                result,
                bytes,
                children,
                requests: requests(current),
                fetched_at,
            });
        }
        // This fails only if the program has unmapped its buffer meanwhile.
        let _ = usage::add(nr, &args, Elsewhere { own, children }, &memory);
        current.collect_signals()
    }

    /// The peak resident size on remote nodes, in KiB. The query for the time has awaited all reports.
    fn fetch_peak(
        &mut self,
        current: &mut Current,
        whose: Whose,
        child: Option<Pid>,
    ) -> io::Result<u64> {
        match (whose, child) {
            (Whose::Waited, Some(child)) => peak::ask(current, Subject::Child, child),
            (Whose::Children, _) => peak::ask(current, Subject::Children, Pid(0)),
            _ => {
                if self.earlier_ns > 0 {
                    self.peak.fetch_earlier(current)?;
                }
                Ok(self.peak.cached())
            }
        }
    }

    /// The remote time of the process or one thread, and of the children, for the text of a `stat`
    /// file.
    pub fn stat_times(
        &mut self,
        current: &mut Current,
        tid: Option<Pid>,
        home_text: &str,
    ) -> io::Result<[CpuTime; 2]> {
        let own = self.fetch_own(current, tid.map_or(Whose::Own, |tid| Whose::Thread(tid.0)))?;
        Ok([
            own,
            if own_text::had_children(home_text) {
                self.children_time(current)?
            } else {
                CpuTime::default()
            },
        ])
    }

    /// Reads the clock that a syscall asks about, if that belongs to this guest.
    fn reading_for(&self, current: &Current, whose: Whose) -> Option<Reading> {
        match whose {
            Whose::Own | Whose::Family => Some(self.reading()),
            Whose::Thread(0) => Some(Reading::of_thread(current.thread())),
            Whose::Thread(tid) => current
                .threads()
                .iter()
                .find(|thread| thread.home_tid() == Pid(tid))
                .map(Reading::of_thread),
            Whose::Children | Whose::Waited | Whose::Of(_) => None,
        }
    }

    /// The guest's own remote time, or `None` if the warden must be asked first.
    fn cached_own(&mut self, current: &Current, nr: u64, whose: Whose) -> Option<CpuTime> {
        match self.reading_for(current, whose) {
            None => Some(CpuTime::default()),
            // A clock shows only the total.
            Some(Reading { earlier, here, .. }) if nr == abi::SYS_CLOCK_GETTIME => {
                Some(CpuTime::new(earlier.saturating_add(here), 0))
            }
            Some(reading) => self.system.cached(reading),
        }
    }

    fn fetch_own(&mut self, current: &mut Current, whose: Whose) -> io::Result<CpuTime> {
        let Some(reading) = self.reading_for(current, whose) else {
            return Ok(CpuTime::default());
        };
        self.system.retain_threads(|tid| {
            current
                .threads()
                .iter()
                .any(|thread| thread.home_tid() == tid)
        });
        self.system.fetch(reading, current.deputy())
    }

    fn children_time(&mut self, current: &mut Current) -> io::Result<CpuTime> {
        self.report_children(current)?;
        let total = ask_warden(current, Subject::Children, Pid(0))?;
        divide(current, Account::Children, total)
    }
}

/// Divides `total` by asking the warden for the system time of `account`.
fn divide(current: &mut Current, account: Account, total: u64) -> io::Result<CpuTime> {
    if total == 0 {
        return Ok(CpuTime::default());
    }
    let system = system_time::query(current.deputy(), account)?;
    Ok(CpuTime::new(total, system.unwrap_or(0)))
}

fn requests(task: &Task) -> u64 {
    task.threads()
        .iter()
        .map(|thread| thread.deputy().requests)
        .sum()
}

/// Asking through the deputy orders the query after earlier events at home. Without a warden the
/// result is 0.
fn ask_warden(current: &mut Current, of: Subject, pid: Pid) -> io::Result<u64> {
    let ns = current.deputy().call_warden(warden::RemoteTime(of, pid))?;
    Ok(ns.unwrap_or(0))
}

fn nanoseconds(timespec: &[u8]) -> u64 {
    word64(timespec, 0)
        .saturating_mul(1_000_000_000)
        .saturating_add(word64(timespec, 8))
}
