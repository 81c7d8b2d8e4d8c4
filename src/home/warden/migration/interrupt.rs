//! Interrupts the syscall that a deputy is blocked in, so that the process can migrate.
//!
//! The requesting host waits for completion before the process leaves. A late interrupt would hit
//! the program at home, or keep a mover from attaching.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;

use crate::home::warden::link::HostId;
use crate::home::warden::migration::Movers;
use crate::image::capture;
use crate::migrate::fault;
use crate::sys::ids::Pid;
use crate::sys::ptrace::Running;
use crate::sys::stub;
use crate::wire::channel::STUB_SIZE;

pub struct Interruption {
    /// Reaches end-of-file on completion.
    done: UnixStream,
    /// The host that waits for completion.
    host: Option<HostId>,
    pid: Pid,
}

impl Movers {
    /// Interrupts thread `tid` on behalf of `pid`. Returns false on failure.
    pub fn interrupt(&mut self, id: u64, host: Option<HostId>, pid: Pid, tid: Pid) -> bool {
        start(tid)
            .map(|done| {
                self.interruptions
                    .insert(id, Interruption { done, host, pid })
            })
            .inspect_err(|error| log::warn!("interrupting {pid}: {error}"))
            .is_ok()
    }

    pub fn interrupt_fds(&self) -> impl Iterator<Item = (u64, RawFd)> {
        let all = self.interruptions.iter();
        all.map(|(id, one)| (*id, one.done.as_raw_fd()))
    }

    pub fn finish_interrupt(&mut self, id: u64) -> Option<(Pid, Option<HostId>)> {
        self.interruptions
            .remove(&id)
            .map(|one| (one.pid, one.host))
    }

    pub fn on_host_closed(&mut self, closed: HostId) {
        for interruption in self.interruptions.values_mut() {
            interruption.host.take_if(|host| *host == closed);
        }
    }

    pub(crate) fn is_interrupting(&self, pid: Pid) -> bool {
        self.interruptions.values().any(|one| one.pid == pid)
    }

    /// Whether an interrupt is in progress that no host waits for.
    pub(super) fn is_waking(&self, pid: Pid) -> bool {
        let mut all = self.interruptions.values();
        all.any(|one| one.pid == pid && one.host.is_none())
    }
}

/// Uses a thread, because the deputy may stay in the kernel for a while.
fn start(pid: Pid) -> io::Result<UnixStream> {
    let (ours, theirs) = UnixStream::pair()?;
    let thread = std::thread::Builder::new().name("interrupt".to_owned());
    thread.spawn(move || {
        if let Err(error) = try_interrupt(pid) {
            log::debug!("interrupting {pid}: {error}");
        }
        drop(theirs);
    })?;
    Ok(ours)
}

/// If the deputy was in a forwarded syscall, its stub reports that the syscall did not happen.
fn try_interrupt(pid: Pid) -> io::Result<()> {
    fault::point(fault::INTERRUPTER_POINT)?;
    let Some(task) = Running::seize(pid.0, 0)?.stop_past_signals()? else {
        return Ok(());
    };
    let mut regs = task.regs()?;
    let base = regs.rip & !(STUB_SIZE - 1);
    if let Some((rax, orig_rax)) = stub::after_interrupt(regs.rip, regs.rax, regs.orig_rax, base) {
        (regs.rax, regs.orig_rax) = (rax, orig_rax);
        task.set_regs(&regs)?;
    } else if !stub::is_inside(regs.rip) {
        // It has rolled back meanwhile, and the program must not notice the stop.
        capture::mend_interruption(pid.0)?;
    }
    task.detach(0)
}
