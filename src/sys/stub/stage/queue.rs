//! Performs [`Transfer`]s on the real pipe and semaphores, which other processes use natively.

use super::super::layout::{ABORTED, INTERRUPTED};
use super::machine::{Fault, Machine, syscall};
use super::request::{Status, Transfer};
use super::semaphore::Semaphore;

const SYS_READ: u64 = 0;
const SYS_WRITE: u64 = 1;
const SYS_CLOCK_GETTIME: u64 = 228;
const SYS_PPOLL: u64 = 271;
const CLOCK_MONOTONIC: u64 = 1;
const POLLIN: u16 = 1;
const POLLRDHUP: u16 = 0x2000;
const EINTR: i64 = 4;
const ETIMEDOUT: i64 = 110;
const NS_PER_SECOND: u64 = 1_000_000_000;
const PREFIX_LEN: u64 = 4;

#[repr(C)]
struct PollFd {
    fd: i32,
    events: u16,
    revents: u16,
}

pub struct Deadline {
    at_ns: Option<u64>,
    timespec: [u64; 2],
}

impl Deadline {
    fn after(timeout_ns: u64) -> Deadline {
        Deadline {
            at_ns: (timeout_ns != u64::MAX).then(|| now_ns().saturating_add(timeout_ns)),
            timespec: [0; 2],
        }
    }

    /// The address of a relative `timespec`, or null.
    pub fn time_left(&mut self) -> u64 {
        let Some(at_ns) = self.at_ns else { return 0 };
        let left = at_ns.saturating_sub(now_ns());
        self.timespec = [left / NS_PER_SECOND, left % NS_PER_SECOND];
        &raw mut self.timespec as u64
    }
}

fn now_ns() -> u64 {
    let mut time = [0u64; 2];
    let args = [CLOCK_MONOTONIC, &raw mut time as u64, 0, 0, 0, 0];
    // SAFETY: it writes only `time`.
    unsafe { syscall(SYS_CLOCK_GETTIME, args) };
    time[0] * NS_PER_SECOND + time[1]
}

impl From<Fault> for Status {
    fn from(_: Fault) -> Status {
        Status::Failed
    }
}

/// Interprets the result of an abortable syscall.
pub fn checked(result: i64) -> Result<u64, Status> {
    match result {
        0.. => Ok(result as u64),
        ABORTED => Err(Status::Aborted),
        _ if result == INTERRUPTED || result == -EINTR => Err(Status::Incomplete),
        _ if result == -ETIMEDOUT => Err(Status::TimedOut),
        _ => Err(Status::Failed),
    }
}

/// Writes from `input` and reads to `output`. Returns the end of what was read.
pub fn run(
    machine: &impl Machine,
    transfers: &mut [Transfer],
    mut input: u64,
    mut output: u64,
) -> u64 {
    let mut status = Status::Complete;
    for transfer in transfers {
        let buffer = match transfer.kind {
            Transfer::READ => &mut output,
            _ => &mut input,
        };
        status = match status {
            Status::Complete => perform(machine, transfer, *buffer).err().unwrap_or(status),
            _ => Status::Incomplete,
        };
        transfer.status = status as u64;
        *buffer += transfer.done;
    }
    output
}

fn perform(machine: &impl Machine, transfer: &mut Transfer, buffer: u64) -> Result<(), Status> {
    let (lock, mut deadline) = (
        Semaphore(transfer.lock),
        Deadline::after(transfer.timeout_ns),
    );
    // A connection with a single user has no lock.
    let has_lock = transfer.lock != 0;
    if has_lock && !lock.has_known_layout(machine) {
        return Err(Status::Failed);
    }
    if has_lock && transfer.is_locked == 0 {
        lock.wait(machine, &mut deadline)?;
    }
    transfer.is_locked = 1;
    let result = match transfer.kind {
        Transfer::READ => read_message(machine, transfer, buffer, &mut deadline),
        Transfer::WRITE => write_message(machine, transfer, buffer),
        _ => return Ok(()),
    };
    if result.is_ok() && transfer.slots != 0 {
        Semaphore(transfer.slots).post(machine)?;
    }
    if result.is_ok() || transfer.remaining + transfer.done == 0 {
        if has_lock {
            lock.post(machine)?;
        }
        transfer.is_locked = 0;
    }
    result
}

/// The length of the message in `buffer`, with its prefix. One of 2 GiB or more has a longer prefix.
fn message_len(machine: &impl Machine, buffer: u64) -> Result<u64, Status> {
    let mut prefix = [0; PREFIX_LEN as usize];
    machine.copy(&raw mut prefix as u64, buffer, PREFIX_LEN)?;
    match i32::from_be_bytes(prefix) {
        ..0 => Err(Status::Failed),
        len => Ok(PREFIX_LEN + len as u64),
    }
}

fn write_message(
    machine: &impl Machine,
    transfer: &mut Transfer,
    buffer: u64,
) -> Result<(), Status> {
    let len = match transfer.remaining {
        0 => message_len(machine, buffer)?,
        remaining => remaining,
    };
    let args = [transfer.fd, buffer, len.min(transfer.capacity), 0, 0, 0];
    transfer.done = checked(machine.abortable(SYS_WRITE, args))?;
    (transfer.done == len)
        .then_some(())
        .ok_or(Status::Incomplete)
}

fn read_message(
    machine: &impl Machine,
    transfer: &mut Transfer,
    buffer: u64,
    deadline: &mut Deadline,
) -> Result<(), Status> {
    let mut len = transfer.remaining;
    if len == 0 {
        await_message(machine, transfer.fd as i32, deadline)?;
        fill(machine, transfer, buffer, PREFIX_LEN)?;
        len = message_len(machine, buffer)?;
    }
    fill(machine, transfer, buffer, len)
}

/// Watches the channel too, so that the deputy of a lost process neither keeps the lock nor takes a
/// message. The recovered process repeats the transfer.
fn await_message(machine: &impl Machine, fd: i32, deadline: &mut Deadline) -> Result<(), Status> {
    let poll = |fd, events| PollFd {
        fd,
        events,
        revents: 0,
    };
    let mut fds = [poll(fd, POLLIN), poll(machine.channel_fd(), POLLRDHUP)];
    let args = [&raw mut fds as u64, 2, deadline.time_left(), 0, 0, 0];
    match checked(machine.abortable(SYS_PPOLL, args))? {
        0 => Err(Status::TimedOut),
        _ if fds[1].revents != 0 => Err(Status::Incomplete),
        _ => Ok(()),
    }
}

/// Reads until the buffer has `len` bytes.
fn fill(
    machine: &impl Machine,
    transfer: &mut Transfer,
    buffer: u64,
    len: u64,
) -> Result<(), Status> {
    let end = len.min(transfer.capacity);
    while transfer.done < end {
        let args = [
            transfer.fd,
            buffer + transfer.done,
            end - transfer.done,
            0,
            0,
            0,
        ];
        match checked(machine.abortable(SYS_READ, args))? {
            0 => return Err(Status::Failed),
            count => transfer.done += count,
        }
    }
    (end == len).then_some(()).ok_or(Status::Incomplete)
}
