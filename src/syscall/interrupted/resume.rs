//! The call in which a thread was stopped, and how it is continued in another process.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::timeouts::sleeps_for;
use crate::sys::abi::{
    self, ERESTART_RESTARTBLOCK, ERESTARTNOHAND, SYS_CLOCK_NANOSLEEP, SYS_NANOSLEEP, SYS_POLL,
    SYS_RESTART_SYSCALL,
};
use crate::sys::process::realtime_ns;
use crate::sys::regs::{Interrupted, Regs, SYSCALL_LEN, is_to_repeat};
use crate::syscall::GuestMemory;

/// Calls that the kernel continues from a restart block with a deadline in it.
const CONTINUED: [u64; 3] = [SYS_NANOSLEEP, SYS_CLOCK_NANOSLEEP, SYS_POLL];

/// How the call that a thread will repeat first is to be continued rather than begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resume {
    #[default]
    Nothing,
    /// The kernel's restart block at home holds it: the first call is continued by `restart_syscall` in the deputy.
    RestartBlock { nr: u64 },
    /// A call with a time-out that ends at this time: CLOCK_REALTIME in nanoseconds, so that the time on the way counts.
    TimeLeft { nr: u64, until: u64 },
    /// A transfer that has made this many bytes already.
    Written { nr: u64, bytes: u64 },
}

impl Resume {
    /// Call `nr` has this much time left, now.
    pub fn until(nr: u64, left: Duration) -> Resume {
        let now = realtime_ns().max(0) as u64;
        Resume::TimeLeft {
            nr,
            until: now.saturating_add(left.as_nanos().min(u128::from(u64::MAX)) as u64),
        }
    }

    /// The call that it is about.
    pub fn nr(&self) -> Option<u64> {
        match self {
            Resume::Nothing => None,
            Resume::RestartBlock { nr }
            | Resume::TimeLeft { nr, .. }
            | Resume::Written { nr, .. } => Some(*nr),
        }
    }

    /// The time that is left now.
    pub fn left(&self) -> Option<Duration> {
        match self {
            Resume::TimeLeft { until, .. } => Some(Duration::from_nanos(
                until.saturating_sub(realtime_ns().max(0) as u64),
            )),
            _ => None,
        }
    }

    /// The result for the program. An error after a partial transfer becomes its byte count.
    pub(crate) fn conclude(&mut self, nr: u64, result: i64) -> i64 {
        match *self {
            Resume::Written { nr: was, bytes } if was == nr && !is_to_repeat(result) => {
                *self = Resume::Nothing;
                result.max(bytes as i64)
            }
            _ => result,
        }
    }

    /// The time left of a call that is made again, if this is that call.
    pub fn take_time(&mut self, nr: u64) -> Option<Duration> {
        match *self {
            Resume::TimeLeft { nr: was, .. } if was == nr => std::mem::take(self).left(),
            _ => None,
        }
    }
}

/// The kernel's code for how a call is repeated. A restart block stays behind: a call that was in one (`futex` with a time-out, other
/// than those that are continued) is made again as it was, unless a handler comes first.
pub fn code_of(code: i64, resume: &Resume) -> i64 {
    match (code, resume) {
        (code, Resume::Nothing) if code == -ERESTART_RESTARTBLOCK => -ERESTARTNOHAND,
        (code, _) => code,
    }
}

/// Registers from which a thread goes on outside of the kernel, and what its first call needs to know.
pub fn settled(regs: &Regs, mem: &dyn GuestMemory) -> (Regs, Resume) {
    match regs.interrupted() {
        Interrupted::Repeat { nr } => (regs.repeating(nr), Resume::Nothing),
        Interrupted::Block {
            nr: SYS_RESTART_SYSCALL,
        } if is_futex(mem, &regs.args()) => (regs.repeating(abi::SYS_FUTEX), Resume::Nothing),
        Interrupted::Block {
            nr: SYS_RESTART_SYSCALL,
        } => {
            let nr = begun_as(regs, mem);
            (regs.repeating(nr), Resume::RestartBlock { nr })
        }
        Interrupted::Block { nr } if CONTINUED.contains(&nr) => {
            (regs.repeating(nr), Resume::RestartBlock { nr })
        }
        Interrupted::Block { nr } => (regs.repeating(nr), Resume::Nothing),
        Interrupted::No => (regs.restarted(), Resume::Nothing),
    }
}

/// Whether a `restart_syscall` goes on with a wait on a futex: its time-out is a pointer, and the word has the value still that it
/// waits for to change. (A descriptor of `poll` that equals the time-out, with so many of them, is not to be expected.)
fn is_futex(mem: &dyn GuestMemory, args: &[u64; 6]) -> bool {
    const WAIT: u64 = 0;
    const WAIT_BITSET: u64 = 9;
    const OPERATION: u64 = 0x7f;
    // FUTEX_PRIVATE_FLAG | FUTEX_CLOCK_REALTIME
    const FLAGS: u64 = 0x180;
    let [at, operation, value, time_out, ..] = *args;
    let mut word = [0; 4];
    matches!(operation & OPERATION, WAIT | WAIT_BITSET)
        && operation & !(OPERATION | FLAGS) == 0
        && time_out != 0
        && mem.read(at, &mut word).is_ok()
        && u32::from_le_bytes(word) == value as u32
}

/// Which call a `restart_syscall` goes on with. Most code loads the number just before the call; otherwise the arguments tell, which are still in
/// the registers. A checkpoint makes that call anew, so a `poll` of nothing must not be taken for a sleep.
fn begun_as(regs: &Regs, mem: &dyn GuestMemory) -> u64 {
    const MOV_EAX: u8 = 0xb8;
    const CLOCKS: u64 = 64;
    /// No address is so low.
    const SMALL: u64 = 1 << 16;
    const A_YEAR: Duration = Duration::from_secs(366 * 86_400);
    let mut code = [0; 5];
    let before = regs.rip.wrapping_sub(SYSCALL_LEN + code.len() as u64);
    if let (Ok(()), [MOV_EAX, nr, 0, 0, 0]) = (mem.read(before, &mut code), code)
        && CONTINUED.contains(&nr.into())
    {
        return nr.into();
    }
    let args = regs.args();
    let time = |nr| sleeps_for(nr, &args, mem).filter(|time| !time.is_zero());
    let sleeps = || time(SYS_NANOSLEEP).is_some_and(|time| time < A_YEAR);
    match args {
        [..CLOCKS, ..] if sleeps_for(SYS_CLOCK_NANOSLEEP, &args, mem).is_some() => {
            SYS_CLOCK_NANOSLEEP
        }
        [..CLOCKS, ..] | [_, 1..SMALL, ..] => SYS_POLL,
        [_, 0, ..] if time(SYS_POLL).is_some() && !sleeps() => SYS_POLL,
        _ => SYS_NANOSLEEP,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::syscall::ProcessMemory;

    #[test]
    fn an_error_does_not_hide_a_partial_transfer() {
        let (nr, again) = (abi::SYS_WRITE, -i64::from(abi::EAGAIN));
        let mut resume = Resume::Written { nr, bytes: 7 };
        assert_eq!(resume.clone().conclude(nr, 9), 9);
        assert_eq!(resume.conclude(nr, -ERESTARTNOHAND), -ERESTARTNOHAND);
        assert_eq!(resume.conclude(nr, again), 7);
        assert_eq!(resume.conclude(nr, again), again);
    }

    #[test]
    fn a_poll_of_nothing_is_no_sleep() {
        static TIMES: [[u64; 2]; 2] = [[3, 0], [0x7f00_1234_5678, 0]];
        static CODE: [u8; 7] = [0xb8, SYS_POLL as u8, 0, 0, 0, 0x0f, 0x05];
        let [time, other] = [0, 1].map(|at| TIMES[at].as_ptr() as u64);
        let of = |rip, [rdi, rsi, rdx]: [u64; 3]| {
            let regs = Regs {
                rip,
                rdi,
                rsi,
                rdx,
                ..Regs::default()
            };
            begun_as(&regs, &ProcessMemory(std::process::id() as i32))
        };
        assert_eq!(of(0, [0, 0, 1000]), SYS_POLL);
        assert_eq!(of(0, [other, 0, 1000]), SYS_POLL);
        assert_eq!(of(0, [time, 2, 1000]), SYS_POLL);
        assert_eq!(
            of(CODE.as_ptr_range().end as u64, [time, 0, 1000]),
            SYS_POLL
        );
        assert_eq!(of(0, [time, 0, 1000]), SYS_NANOSLEEP);
        assert_eq!(of(0, [time, time, 0]), SYS_NANOSLEEP);
        assert_eq!(of(0, [0, 0, time]), SYS_CLOCK_NANOSLEEP);
    }
}
