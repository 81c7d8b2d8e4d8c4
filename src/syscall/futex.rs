//! The arguments of `futex` and of the newer futex syscalls.

use crate::sys::abi::{
    SYS_FUTEX, SYS_FUTEX_REQUEUE, SYS_FUTEX_WAIT, SYS_FUTEX_WAITV, SYS_FUTEX_WAKE,
};

const COMMAND: u64 = 0x7f;
const WAIT: u64 = 0;
const WAKE: u64 = 1;
const REQUEUE: u64 = 3;
const CMP_REQUEUE: u64 = 4;
const WAKE_OP: u64 = 5;
const LOCK_PI: u64 = 6;
const WAIT_BITSET: u64 = 9;
const WAKE_BITSET: u64 = 10;
const WAIT_REQUEUE_PI: u64 = 11;
const CMP_REQUEUE_PI: u64 = 12;
const LOCK_PI2: u64 = 13;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Wait,
    /// Wakes or requeues waiters.
    Wake,
    /// Priority inheritance, or unknown.
    Other,
}

/// Returns `None` if this is not a futex syscall.
pub fn operation(nr: u64, args: &[u64; 6]) -> Option<Operation> {
    Some(match (nr, args[1] & COMMAND) {
        (SYS_FUTEX, WAIT | WAIT_BITSET) | (SYS_FUTEX_WAIT | SYS_FUTEX_WAITV, _) => Operation::Wait,
        (SYS_FUTEX, WAKE | WAKE_BITSET | WAKE_OP | REQUEUE | CMP_REQUEUE)
        | (SYS_FUTEX_WAKE | SYS_FUTEX_REQUEUE, _) => Operation::Wake,
        (SYS_FUTEX, _) => Operation::Other,
        _ => return None,
    })
}

/// The argument that points to a timeout, if one is given.
pub fn timeout_arg(nr: u64, args: &[u64; 6]) -> Option<usize> {
    let arg = match (nr, args[1] & COMMAND) {
        (SYS_FUTEX, WAIT | WAIT_BITSET | LOCK_PI | LOCK_PI2 | WAIT_REQUEUE_PI) => 3,
        (SYS_FUTEX_WAITV, _) => 3,
        (SYS_FUTEX_WAIT, _) => 4,
        _ => return None,
    };
    (args[arg] != 0).then_some(arg)
}

/// Whether the fifth argument is a futex word.
pub fn has_second_word(nr: u64, args: &[u64; 6]) -> bool {
    let commands = [
        REQUEUE,
        CMP_REQUEUE,
        WAKE_OP,
        WAIT_REQUEUE_PI,
        CMP_REQUEUE_PI,
    ];
    nr == SYS_FUTEX && commands.contains(&(args[1] & COMMAND))
}

/// Whether repeating a futex syscall causes at most a spurious wakeup.
pub(crate) fn is_repeatable(nr: u64, args: &[u64; 6]) -> bool {
    nr != SYS_FUTEX_REQUEUE && !has_second_word(nr, args)
}
