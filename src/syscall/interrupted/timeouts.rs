//! Calls that end by themselves after some time, when they are made again; and masks that hold only during a call.

use std::time::Duration;

use super::sockets::{SocketWait, socket_wait};
use crate::sys::abi;
use crate::sys::regs::index::{R8, R10, RDI, RDX, RSI};
use crate::syscall::memory::{Fault, GuestMemory, bytes, u64_at, word64};
use crate::syscall::row::TimeOut;
use crate::syscall::{Forward, nr, table};

const NS: u64 = 1_000_000_000;

/// Nanoseconds after which a call gives up by itself; `None` when it does not, or asks for something that the kernel will refuse.
pub fn time_out_ns(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Option<u64> {
    if nr == nr::FUTEX && !is_timed_futex(args) {
        return None;
    }
    match table::find(nr)?.time_out? {
        TimeOut::Millis(arg) => u64::try_from(args[arg as usize] as i32)
            .ok()
            .map(|ms| ms * 1_000_000),
        TimeOut::Timespec(arg) => pair(args[arg as usize], mem, NS, 1),
        TimeOut::Timeval(arg) => pair(args[arg as usize], mem, u64::MAX, 1000),
    }
}

/// Whether these are the arguments of a wait on a futex with a time-out that counts from its beginning.
pub fn is_timed_futex(args: &[u64; 6]) -> bool {
    const OPERATION: u64 = 0x7f;
    args[1] & OPERATION == 0 && args[3] != 0
}

/// Seconds and a fraction below `limit`, in units of `unit` nanoseconds.
fn pair(addr: u64, mem: &dyn GuestMemory, limit: u64, unit: u64) -> Option<u64> {
    if addr == 0 {
        return None;
    }
    let raw = bytes(mem, addr, 16).ok()?;
    let (seconds, fraction) = (word64(&raw, 0), word64(&raw, 8));
    if seconds as i64 >= 0 && fraction as i64 >= 0 && fraction < limit {
        Some(
            seconds
                .saturating_mul(NS)
                .saturating_add(fraction.saturating_mul(unit)),
        )
    } else {
        None
    }
}

/// Sets the time-out of a call that is made again to what is left of it. Without a time-out nothing changes.
pub fn with_time_left(nr: u64, forward: &mut Forward, left_ns: u64) {
    let Some(time_out) = table::find(nr).and_then(|row| row.time_out) else {
        return;
    };
    let (arg, fraction) = match time_out {
        TimeOut::Millis(arg) => {
            if forward.request.args[arg as usize] as i32 >= 0 {
                // Rounded up: it must not end too early.
                let ms = left_ns.div_ceil(1_000_000).min(i32::MAX as u64);
                forward.request.args[arg as usize] = ms;
            }
            return;
        }
        TimeOut::Timespec(arg) => (arg, left_ns % NS),
        TimeOut::Timeval(arg) => (arg, left_ns % NS / 1000),
    };
    let Some(at) = forward.request.args[arg as usize].checked_sub(forward.base) else {
        return;
    };
    let at = at as usize;
    if let Some(place) = forward.input.get_mut(at..at + 16) {
        place[..8].copy_from_slice(&(left_ns / NS).to_le_bytes());
        place[8..].copy_from_slice(&fraction.to_le_bytes());
    }
}

/// Signals that run no handler while call `nr` waits, whatever its thread's own mask is: those that the call's mask blocks, or that it waits for
/// itself.
pub fn held_back(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> u64 {
    let held = match nr {
        nr::RT_SIGTIMEDWAIT => u64_at(mem, args[0]).ok(),
        _ => temporary_mask(nr, args, mem),
    };
    held.unwrap_or(0)
}

/// The signal mask that holds while call `nr` waits, if it brings one: a signal that interrupts it was allowed by this mask.
pub fn temporary_mask(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Option<u64> {
    let (addr, _) = place_of_mask(nr, args, mem).ok()??;
    u64_at(mem, addr).ok()
}

/// Whether the kernel would refuse the call for its mask.
pub fn has_wrong_mask(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> bool {
    let is_wrong = |(addr, len)| len != 8 || u64_at(mem, addr).is_err();
    place_of_mask(nr, args, mem).map_or(true, |place| place.is_some_and(is_wrong))
}

/// Its address and its length.
fn place_of_mask(
    nr: u64,
    args: &[u64; 6],
    mem: &dyn GuestMemory,
) -> Result<Option<(u64, u64)>, Fault> {
    let place = match nr {
        nr::RT_SIGSUSPEND => (args[0], args[1]),
        nr::PPOLL => (args[3], args[4]),
        nr::EPOLL_PWAIT | nr::EPOLL_PWAIT2 => (args[4], args[5]),
        nr::PSELECT6 if args[5] != 0 => {
            (u64_at(mem, args[5])?, u64_at(mem, args[5].wrapping_add(8))?)
        }
        _ => (0, 0),
    };
    Ok(Some(place).filter(|(addr, _)| *addr != 0))
}

/// Where a sleep that fails with `EINTR` stores what is left of it.
pub fn remainder_pointer(nr: u64, args: &[u64; 6]) -> Option<u64> {
    let addr = match nr {
        abi::SYS_NANOSLEEP => args[1],
        abi::SYS_CLOCK_NANOSLEEP if args[1] == 0 => args[3],
        _ => 0,
    };
    (addr != 0).then_some(addr)
}

/// For how long a thread sleeps or polls.
pub fn sleeps_for(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Option<Duration> {
    let ns = match nr {
        abi::SYS_NANOSLEEP => pair(args[0], mem, NS, 1),
        abi::SYS_CLOCK_NANOSLEEP => pair(args[2], mem, NS, 1),
        abi::SYS_POLL => time_out_ns(nr, args, mem),
        _ => None,
    };
    ns.map(Duration::from_nanos)
}

/// The remaining time that the kernel has stored for an interrupted relative sleep, if the caller
/// asked for it. It may have overwritten the requested time, as in sleep(3).
pub fn stored_remainder(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Option<Duration> {
    match (nr, *args) {
        (abi::SYS_NANOSLEEP, [_, address @ 1..=u64::MAX, ..])
        | (abi::SYS_CLOCK_NANOSLEEP, [_, _, _, address @ 1..=u64::MAX, ..]) => {
            pair(address, mem, NS, 1).map(Duration::from_nanos)
        }
        _ => None,
    }
}

/// Where a call has a time-out that is changed for the time left when it is repeated at home.
pub enum TimeAt {
    /// `select`, `pselect6` and `ppoll` store there what is left whenever they are interrupted; so it is there when they are repeated.
    Theirs { addr: u64, unit: u64 },
    /// A pointer to the program's own `timespec`, which must stay as it is.
    Pointer(usize),
    /// Milliseconds.
    Register(usize),
    /// A socket has it, which is waited for first.
    Socket(SocketWait),
}

/// `None`: the call has no time-out.
pub fn time_at(nr: u64, regs: &[u64; 27]) -> Option<TimeAt> {
    Some(match nr {
        abi::SYS_SELECT => TimeAt::Theirs {
            addr: regs[R8],
            unit: 1000,
        },
        abi::SYS_PSELECT6 => TimeAt::Theirs {
            addr: regs[R8],
            unit: 1,
        },
        abi::SYS_PPOLL => TimeAt::Theirs {
            addr: regs[RDX],
            unit: 1,
        },
        // Of these three, only where they cannot be continued from a restart block.
        abi::SYS_NANOSLEEP => TimeAt::Pointer(RDI),
        abi::SYS_CLOCK_NANOSLEEP if regs[RSI] == 0 => TimeAt::Pointer(RDX),
        abi::SYS_POLL => TimeAt::Register(RDX),
        abi::SYS_EPOLL_WAIT | abi::SYS_EPOLL_PWAIT => TimeAt::Register(R10),
        abi::SYS_EPOLL_PWAIT2 | abi::SYS_SEMTIMEDOP => TimeAt::Pointer(R10),
        abi::SYS_RT_SIGTIMEDWAIT => TimeAt::Pointer(RDX),
        abi::SYS_FUTEX => TimeAt::Pointer(R10),
        _ => TimeAt::Socket(socket_wait(nr)?),
    })
}
