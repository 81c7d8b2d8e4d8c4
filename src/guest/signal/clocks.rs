//! Gives a guest home's monotonic clocks on a node that permits no time namespace.

use std::io;
use std::time::Duration;

use libc::{CLOCK_BOOTTIME, CLOCK_MONOTONIC, CLOCK_MONOTONIC_COARSE, CLOCK_MONOTONIC_RAW};

use crate::guest::host::{Syscall, filter};
use crate::guest::task::{Action, Current, Task, timespec};
use crate::sys::abi;
use crate::sys::mem::{self, word64};
use crate::sys::tracked::clock_ns;
use crate::syscall::GuestMemory;

/// A clock as the guest sees it.
pub(super) fn guest_time(task: &Task, clock: u64) -> io::Result<Duration> {
    let offset = match clock as i32 {
        CLOCK_MONOTONIC | CLOCK_MONOTONIC_COARSE | CLOCK_MONOTONIC_RAW => task.clock_offsets().0,
        CLOCK_BOOTTIME => task.clock_offsets().1,
        _ => 0,
    };
    let ns = clock_ns(clock as i32)?.saturating_add_signed(offset);
    Ok(Duration::from_nanos(ns))
}

/// Serves the syscalls for which the guest's kernel would use this node's monotonic clocks.
pub(crate) fn emulate_clocks(current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
    let [clock, address, ..] = call.args;
    if call.nr == abi::SYS_CLOCK_GETTIME && filter::MONOTONIC_CLOCKS.contains(&(clock as i32)) {
        let time = timespec(guest_time(current, clock)?);
        return Ok(Some(match current.memory().write(address, &time) {
            Ok(()) => Action::Reply(0),
            Err(_) => Action::error(abi::EFAULT),
        }));
    }
    match has_monotonic_deadline(call) {
        true => convert_deadline(current, call).map(Some),
        false => Ok(None),
    }
}

fn convert_deadline(current: &mut Current, call: &Syscall) -> io::Result<Action> {
    if call.nr == abi::SYS_FUTEX_WAIT || !filter::allows(call) {
        return Ok(Action::GoHome(
            "makes a timed futex wait that needs a time namespace",
        ));
    }
    let Ok(deadline) = read_timespec(current, call.args[3]) else {
        // The kernel reports the error.
        return Ok(Action::Native);
    };
    let ns = i64::try_from(deadline.as_nanos()).unwrap_or(i64::MAX);
    let local = ns.saturating_sub(current.clock_offsets().0).max(0);
    match current.run_with_deadline(call, Duration::from_nanos(local as u64)) {
        // The event loop reports its death.
        Err(error) if error.raw_os_error() == Some(abi::ESRCH) => Ok(Action::Pending),
        result => result,
    }
}

/// Fails with the kernel's errno.
pub(super) fn read_timespec(current: &Current, address: u64) -> Result<Duration, i32> {
    let mut bytes = [0; 16];
    mem::read_exact(current.tid().0, address, &mut bytes).map_err(|_| abi::EFAULT)?;
    let (seconds, nanos) = (word64(&bytes, 0), word64(&bytes, 8));
    if seconds > i64::MAX as u64 || nanos >= 1_000_000_000 {
        return Err(abi::EINVAL);
    }
    Ok(Duration::new(seconds, nanos as u32))
}

fn has_monotonic_deadline(call: &Syscall) -> bool {
    const ABSOLUTE: [i32; 3] = [
        libc::FUTEX_WAIT_BITSET,
        libc::FUTEX_WAIT_REQUEUE_PI,
        libc::FUTEX_LOCK_PI2,
    ];
    match (call.nr, call.args) {
        (abi::SYS_FUTEX, [_, operation, _, 1..=u64::MAX, ..]) => {
            ABSOLUTE.contains(&(operation as i32 & !libc::FUTEX_PRIVATE_FLAG))
        }
        (abi::SYS_FUTEX_WAITV, [_, _, _, 1..=u64::MAX, clock, _])
        | (abi::SYS_FUTEX_WAIT, [.., 1..=u64::MAX, clock]) => clock as i32 == CLOCK_MONOTONIC,
        _ => false,
    }
}
