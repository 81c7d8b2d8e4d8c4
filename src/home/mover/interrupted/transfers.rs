//! Transfers that were cut short because their thread was stopped at home: where it arrives the rest is transferred, and the program is
//! told of the whole.

use std::{fs, io};

use crate::image::Thread;
use crate::migrate::tracee;
use crate::sys::process_fd::ProcessFd;
use crate::sys::regs::SYSCALL_LEN;
use crate::sys::regs::index::{RAX, RIP};
use crate::sys::{abi, procfs};
use crate::syscall::{ProcessMemory, Resume, copies, receives_all, whole_transfer};

/// Whether the call of a stopped thread of process `pid` has ended with a part of what it was to transfer, because of the stop.
pub fn is_cut(pid: i32, tid: i32) -> io::Result<bool> {
    let raw = tracee::regs(tid)?;
    let (nr, bytes) = (raw.orig_rax, raw.rax);
    if nr as i32 == -1 || bytes as i64 <= 0 {
        return Ok(false);
    }
    let args = raw.args();
    let whole = whole_transfer(nr, &args, &ProcessMemory(pid));
    if whole.is_none_or(|whole| bytes >= whole)
        || !procfs::blocks(pid, args[0] as i32)?
        || receives_packet(pid, nr, &args)
    {
        return Ok(false);
    }
    if copies(nr) && !fs::metadata(format!("/proc/{tid}/fd/{}", args[0]))?.is_file() {
        return Ok(false);
    }
    let signals = procfs::status(tid)?;
    // Where a handler comes, what was transferred before it is the result.
    Ok((signals.pending | signals.shared_pending) & !signals.blocked & signals.caught == 0)
}

/// Whether a syscall has `MSG_WAITALL` for a socket that ignores it. Continuing it would join two packets.
fn receives_packet(pid: i32, nr: u64, args: &[u64; 6]) -> bool {
    receives_all(nr, args) && !ProcessFd::of(pid, args[0] as i32).is_stream_socket()
}

/// `thread` of a process that leaves is stopped here, its state as it was then.
pub fn leaves(pid: i32, thread: &mut Thread) -> io::Result<()> {
    if !is_cut(pid, thread.tid)? {
        return Ok(());
    }
    let raw = tracee::regs(thread.tid)?;
    let (nr, bytes) = (raw.orig_rax, raw.rax);
    thread.regs = raw.repeating(nr).to_array().to_vec();
    thread.interrupted = Some((nr, -abi::ERESTARTNOINTR));
    thread.resume = Resume::Written { nr, bytes };
    Ok(())
}

/// Where nobody transfers the rest, what was transferred is the call's result.
pub fn ends(thread: &Thread) -> io::Result<[u64; 27]> {
    let mut regs = thread.registers()?;
    if let Resume::Written { bytes, .. } = thread.resume {
        (regs[RAX], regs[RIP]) = (bytes, regs[RIP] + SYSCALL_LEN);
    }
    Ok(regs)
}
