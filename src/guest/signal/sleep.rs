//! Sleeps and futex waits, whose remaining time must survive a migration.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::host::Syscall;
use crate::guest::signal::clocks::{guest_time, read_timespec};
use crate::guest::task::{Action, Current, Sleep, Wait, padded};
use crate::sys::{abi, mem};
use crate::syscall;

const TIMER_ABSTIME: u64 = 1;
const CLOCK_MONOTONIC: u64 = 1;

/// `nanosleep` and `clock_nanosleep`.
pub fn nanosleep(current: &mut Current, call: &Syscall) -> io::Result<Action> {
    let [clock, flags, request, remainder, ..] = match call.nr {
        abi::SYS_NANOSLEEP => padded([CLOCK_MONOTONIC, 0, call.args[0], call.args[1]]),
        _ => call.args,
    };
    let wanted = match read_timespec(current, request) {
        Ok(time) => time,
        Err(errno) => return Ok(Action::error(errno)),
    };
    let is_absolute = flags & TIMER_ABSTIME != 0;
    let left = match current.thread_mut().continuation().take_time(call.nr) {
        Some(left) => left,
        None if is_absolute => wanted.saturating_sub(guest_time(current, clock)?),
        None => wanted,
    };
    Ok(Action::Block(Wait::Sleep(Sleep {
        until: Instant::now() + left.min(Duration::from_secs(1 << 32)),
        remainder: (!is_absolute && remainder != 0).then_some(remainder),
    })))
}

/// A futex operation with a relative timeout, or one that modifies a futex word.
pub fn futex(current: &mut Current, call: &Syscall) -> Action {
    if !syscall::is_timed_futex(&call.args) {
        // The kernel fails rather than wait for a missing page, so fault the words in.
        for word in [call.args[0], call.args[4]] {
            let _ = mem::read_exact(current.tid().0, word & !3, &mut [0; 4]);
        }
    }
    let timeout =
        syscall::time_out_ns(call.nr, &call.args, &current.memory()).map(Duration::from_nanos);
    let thread = current.thread_mut();
    let left = thread.continuation().take_time(call.nr).or(timeout);
    thread.set_futex_deadline(left.and_then(|left| Instant::now().checked_add(left)));
    Action::Native
}
