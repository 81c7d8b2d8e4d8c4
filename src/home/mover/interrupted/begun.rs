//! Since when threads at home wait in calls with a time-out of which only the kernel knows when it began, and does not tell: they are looked at
//! before they are stopped.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use crate::migrate::deputy::sockets;
use crate::migrate::tracee;
use crate::sys::regs::{Interrupted, Regs};
use crate::sys::{abi, procfs, sched};
use crate::syscall::{self, ProcessMemory};

/// What is known of the threads of one process.
#[derive(Default)]
pub struct Begun {
    /// Also of calls of which the kernel keeps the time, where that is not enough.
    sleeps: bool,
    waits: BTreeMap<i32, TimedWait>,
    /// Calls that came home before, and when they are over.
    known: BTreeMap<i32, (u64, u64)>,
}

struct TimedWait {
    nr: u64,
    since: Instant,
    /// How often the thread had begun to wait when it was seen in that call last, and first, if its kernel went on with it then.
    count: u64,
    first: Option<u64>,
    /// When the one began that it was in before.
    before: Option<Instant>,
    /// The time-out of its socket.
    of_socket: Option<Duration>,
}

/// Marks a call that this mover has let go on, in the upper half of its number: the kernel does not look there, nor does the program.
const MARK: u64 = 0x6d6f << 48;
const MARKS: u64 = 0xffff << 48;
const NUMBER: u64 = 0xffff_ffff;

fn mark() -> u64 {
    MARK | u64::from(std::process::id() & 0xffff) << 32
}

impl Begun {
    /// Of threads that are to go on elsewhere without anything that this kernel keeps.
    pub fn of_sleeps() -> Begun {
        Begun {
            sleeps: true,
            ..Begun::default()
        }
    }

    /// A thread is about to be stopped.
    pub fn look(&mut self, pid: i32, tid: i32) {
        let before = self.waits.remove(&tid);
        self.known.remove(&tid);
        if let Some(call) = call(pid, tid, before, self.sleeps) {
            self.waits.insert(tid, call);
        }
    }

    /// It is stopped, with these registers: if it has not waited for anything else meanwhile and is in a call, it is that one.
    pub fn stopped(&mut self, pid: i32, tid: i32, mut regs: Regs) -> io::Result<()> {
        let mark_of = regs.orig_rax & !NUMBER;
        if mark_of & MARKS == MARK {
            regs.orig_rax &= NUMBER;
            tracee::set_regs(tid, &regs)?;
        }
        let nr = match regs.interrupted() {
            Interrupted::Repeat { nr } | Interrupted::Block { nr } => {
                let before = self.waits.get(&tid).map(|call| call.nr);
                let sleep = || slept(nr, &regs.args(), before).filter(|_| self.sleeps);
                number(nr, &regs.args()).or_else(sleep)
            }
            Interrupted::No => None,
        };
        let waits = sched::waits(pid, tid).ok();
        let is_same = |call: &TimedWait| Some(call.nr) == nr && waits == Some(call.count + 1);
        match self.waits.get_mut(&tid) {
            Some(call) if !is_same(call) => drop(self.waits.remove(&tid)),
            Some(call) if mark_of == mark() => call.since = call.before.unwrap_or(call.since),
            _ => {}
        }
        Ok(())
    }

    /// It goes on where it is, and will be stopped once more.
    pub fn goes_on(&mut self, pid: i32, tid: i32) -> io::Result<()> {
        let Some(call) = self.waits.get_mut(&tid) else {
            return Ok(());
        };
        call.count = sched::waits(pid, tid)?;
        let regs = tracee::regs(tid)?;
        // What it has kept of another call its kernel goes on with.
        if regs.orig_rax == call.nr && regs.interrupted() != (Interrupted::Block { nr: call.nr }) {
            let orig_rax = call.nr | mark();
            tracee::set_regs(tid, &Regs { orig_rax, ..regs })?;
        }
        Ok(())
    }

    /// How long a stopped thread has waited in call `nr`.
    pub fn waited(&self, tid: i32, nr: u64) -> Option<Duration> {
        let call = self.waits.get(&tid).filter(|call| call.nr == nr)?;
        Some(call.since.elapsed())
    }

    /// In which call a stopped thread sleeps: of one with which its kernel goes on, the registers tell less.
    pub fn sleep(&self, tid: i32) -> Option<u64> {
        let nr = self.waits.get(&tid)?.nr;
        SLEEPS.contains(&nr).then_some(nr)
    }

    /// The time-out of the socket that it waits for in call `nr`.
    pub fn of_socket(&self, tid: i32, nr: u64) -> Option<Duration> {
        self.waits.get(&tid).filter(|call| call.nr == nr)?.of_socket
    }

    /// A stopped thread is in a call that is over at this time: CLOCK_REALTIME in nanoseconds.
    pub fn ends(&mut self, tid: i32, nr: u64, until: u64) {
        self.known.insert(tid, (nr, until));
    }

    /// Whether that is known of the call in which it was stopped.
    pub fn is_known(&self, tid: i32) -> bool {
        self.known.contains_key(&tid)
    }

    /// When call `nr`, in which a thread was stopped, is over, if that is known.
    pub fn over(&self, tid: i32, nr: u64) -> Option<u64> {
        let known = self.known.get(&tid).filter(|known| known.0 == nr);
        known.map(|(_, until)| *until)
    }

    /// How often a stopped thread had begun to wait when it was seen first in a call with which its kernel goes on.
    pub fn count(&self, tid: i32) -> Option<u64> {
        self.waits.get(&tid)?.first
    }
}

fn call(pid: i32, tid: i32, before: Option<TimedWait>, sleeps: bool) -> Option<TimedWait> {
    let (raw, args) = procfs::waits_in(pid, tid).ok()??;
    let last = before.as_ref().map(|call| call.nr);
    let sleep = || slept(raw, &args, last).filter(|_| sleeps);
    let nr = number(raw, &args).or_else(sleep)?;
    let of_socket = match syscall::socket_wait(nr) {
        Some(wait) => Some(sockets::of_process(pid, args[0] as i32, wait)?),
        None if SLEEPS.contains(&nr) => None,
        None => syscall::time_out_ns(nr, &args, &ProcessMemory(pid)).map(|_| None)?,
    };
    let wait = sched::wait_of(pid, tid).ok()?;
    // Only of this one it is known that it is the one that it was in before; others show it when they are stopped.
    let count = wait.count;
    let goes_on = raw == abi::SYS_RESTART_SYSCALL;
    let earlier = before.as_ref().filter(|call| call.nr == nr);
    let earlier = earlier.map(|call| call.since);
    match before.filter(|call| goes_on && count == call.count + 1) {
        Some(same) => Some(TimedWait { count, ..same }),
        None => Some(TimedWait {
            nr,
            since: wait.since,
            count,
            first: goes_on.then_some(count),
            before: earlier,
            of_socket,
        }),
    }
}

const SLEEPS: [u64; 3] = [abi::SYS_NANOSLEEP, abi::SYS_CLOCK_NANOSLEEP, abi::SYS_POLL];

/// The number of a sleep, also of one with which its kernel goes on: then it is the one before. One until a point in time needs nobody to count.
fn slept(nr: u64, args: &[u64; 6], before: Option<u64>) -> Option<u64> {
    let nr = match nr {
        abi::SYS_RESTART_SYSCALL => before?,
        abi::SYS_CLOCK_NANOSLEEP if args[1] != 0 => return None,
        nr => nr,
    };
    SLEEPS.contains(&nr).then_some(nr)
}

/// The number of a call of that kind, also of one that its kernel goes on with by itself.
fn number(nr: u64, args: &[u64; 6]) -> Option<u64> {
    match nr {
        abi::SYS_RESTART_SYSCALL if syscall::is_timed_futex(args) => Some(abi::SYS_FUTEX),
        abi::SYS_FUTEX
        | abi::SYS_EPOLL_WAIT
        | abi::SYS_EPOLL_PWAIT
        | abi::SYS_EPOLL_PWAIT2
        | abi::SYS_SEMTIMEDOP
        | abi::SYS_RT_SIGTIMEDWAIT => Some(nr),
        _ => syscall::socket_wait(nr).map(|_| nr),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::{process, ptrace, trial};

    #[test]
    fn a_thread_that_has_waited_for_something_else_is_in_another_call() {
        // One that is stopped: the count of a thread that runs grows with each wait for a lock or a page.
        let pid = trial::child(|| {
            while sched::waits(process::pid(), process::pid()).unwrap() < 3 {
                std::thread::sleep(Duration::from_micros(10));
            }
            process::kill(process::pid(), abi::SIGSTOP).map_or(1, |()| 0)
        });
        let tid = pid;
        while !ptrace::stop_is_there(pid).unwrap() {
            std::thread::yield_now();
        }
        // It has left its processor once a tracer can read its registers.
        let _traced = ptrace::Running::seize(pid, 0).unwrap();
        tracee::wait(pid).unwrap();
        tracee::regs(pid).unwrap();
        let since = Instant::now();
        let count = sched::waits(pid, tid).unwrap();
        let regs = |nr| Regs {
            orig_rax: nr,
            rax: -abi::ERESTARTNOHAND as u64,
            ..Regs::default()
        };
        let waited = |count, regs| {
            let nr = abi::SYS_EPOLL_WAIT;
            let mut begun = Begun::default();
            begun.waits.insert(
                tid,
                TimedWait {
                    nr,
                    since,
                    count,
                    first: None,
                    before: None,
                    of_socket: None,
                },
            );
            begun.stopped(pid, tid, regs).unwrap();
            assert_eq!(begun.waited(tid, abi::SYS_FUTEX), None);
            begun.waited(tid, nr).is_some()
        };
        // One switch is that of the stop.
        assert!(waited(count - 1, regs(abi::SYS_EPOLL_WAIT)));
        assert!(!waited(count - 2, regs(abi::SYS_EPOLL_WAIT)));
        assert!(!waited(count - 1, regs(abi::SYS_EPOLL_PWAIT)));
        assert!(!waited(count - 1, Regs::default()));
        process::kill(pid, abi::SIGKILL).unwrap();
        // One that runs waits for nothing.
        let mut begun = Begun::default();
        begun.look(process::pid(), process::gettid());
        assert!(begun.waits.is_empty());
    }
}
