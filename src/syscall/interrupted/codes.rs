//! The kernel's codes for interrupted calls (`-ERESTARTSYS`, …). By them the kernel that starts a handler decides between `EINTR` and repetition.

use super::children::waits_for_child;
use super::sockets::socket_wait;
use super::timeouts::{held_back, is_timed_futex};
use crate::sys::abi::{self, ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS};
use crate::sys::ipc;
use crate::sys::regs::index::{ORIG_RAX, RAX, RIP};
use crate::sys::regs::{NO_CALL, SYSCALL_LEN};
use crate::syscall::{GuestMemory, Restart, table};

/// How the kernel would mark a call that was interrupted while it waited.
pub fn waiting_code(nr: u64) -> i64 {
    match table::find(nr).and_then(|row| row.restart) {
        Some(Restart::Begins) | None => -ERESTARTSYS,
        Some(Restart::NoHandler | Restart::Continues | Restart::Never) => -ERESTARTNOHAND,
    }
}

/// How a call is marked of which nothing was done yet. A handler may run before it; but a call that does nothing but wait for something to
/// happen counts as interrupted: what it waits for may have been that very signal. (Sleeps end by themselves; and of the calls about futexes
/// of which the host hears, only waits for some time are known to fail so.)
pub fn unheard_code(nr: u64, args: &[u64; 6]) -> i64 {
    let sleeps = matches!(nr, abi::SYS_NANOSLEEP | abi::SYS_CLOCK_NANOSLEEP);
    let locks = nr == abi::SYS_FUTEX && !is_timed_futex(args);
    if waiting_code(nr) == -ERESTARTNOHAND && !sleeps && !locks {
        -ERESTARTNOHAND
    } else {
        -ERESTARTNOINTR
    }
}

/// Whether a call answers `EINTR` merely because a tracer has stopped its thread. Those on sockets do if the socket has a time-out.
pub fn fails_by_stop(call: u64) -> bool {
    table::find(call).is_some_and(|row| row.restart == Some(Restart::Never))
        || socket_wait(call).is_some()
        || matches!(call, abi::SYS_RECVMMSG | abi::SYS_SENDMMSG)
}

/// What the program is told of a call that had waited before it was repeated: messages or semaphores that it finds no more were removed meanwhile.
pub fn result_of_repeated(nr: u64, result: i64) -> i64 {
    match result == -i64::from(abi::EINVAL) && ipc::is_wait(nr) {
        true => -i64::from(abi::EIDRM),
        false => result,
    }
}

/// Whether a repeated call must begin before any signal is let in that `mask` does not block: it holds some back, or looks for something first.
pub fn comes_first(nr: u64, args: &[u64; 6], mask: u64, mem: &dyn GuestMemory) -> bool {
    waits_for_child(nr) || ipc::is_wait(nr) || held_back(nr, args, mem) & !mask != 0
}

/// Registers as of a thread that is about to leave the kernel, a call interrupted: the kernel repeats it, or has it fail if a handler
/// runs first.
pub fn in_call(mut regs: [u64; 27], nr: u64, code: i64) -> [u64; 27] {
    (regs[RAX], regs[ORIG_RAX], regs[RIP]) = (code as u64, nr, regs[RIP] + SYSCALL_LEN);
    regs
}

/// Registers as of a thread whose call has this result.
pub fn give_result(regs: &mut [u64; 27], result: i64) {
    (regs[RAX], regs[RIP]) = (result as u64, regs[RIP] + SYSCALL_LEN);
    regs[ORIG_RAX] = NO_CALL;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_that_a_stop_breaks_off_are_known() {
        for nr in [
            abi::SYS_EPOLL_WAIT,
            abi::SYS_SEMOP,
            abi::SYS_RT_SIGTIMEDWAIT,
            abi::SYS_READV,
            abi::SYS_WRITEV,
            abi::SYS_RECVMMSG,
        ] {
            assert!(fails_by_stop(nr), "{nr}");
        }
        for nr in [
            abi::SYS_POLL,
            abi::SYS_NANOSLEEP,
            abi::SYS_WAIT4,
            u64::from(u32::MAX),
        ] {
            assert!(!fails_by_stop(nr), "{nr}");
        }
    }
}
