//! Emulates rseq(2), because the kernel would store the real CPU number in a registered area.
//!
//! Without the kernel, preemption does not abort a critical section. That is harmless with one
//! thread, for which the host aborts it before a signal handler or a migration. With several
//! threads, a watchpoint on `rseq_cs` sends the process home before it executes a critical section.
//! glibc only reads the CPU number, so most programs never do.

use std::io;

use super::CpuNumber;
use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::{Action, Current};
use crate::image::capture;
use crate::migrate::tracee;
use crate::sys::abi::{self, EBUSY, EFAULT, EINVAL, EPERM};
use crate::sys::ids::Pid;
use crate::sys::mem;
use crate::sys::ptrace::{Rseq, Stopped};

const UNREGISTER: u32 = 1;
/// The minimum size and the alignment of `struct rseq`.
const MIN_SIZE: u32 = 32;
/// Offsets in it. `mm_cid` follows `node_id`.
const RSEQ_CS: u64 = 8;
const NODE_ID: u64 = 20;
const CPU_ID_UNINITIALIZED: u32 = u32::MAX;

/// Stores `cpu_id_start` and `cpu_id`, and clears `node_id` and `mm_cid`.
fn store_ids(tid: Pid, area: &Rseq, ids: [u32; 2]) -> io::Result<()> {
    mem::write_all(
        tid.0,
        area.address,
        ids.map(u32::to_le_bytes).as_flattened(),
    )?;
    mem::write_all(tid.0, area.address + NODE_ID, &[0; 8])
}

fn abort(tid: Pid, area: &Rseq) -> io::Result<()> {
    let thread = Stopped::known(tid.0);
    capture::leave_critical_section(&thread, area, &mut thread.regs()?)
}

impl CpuNumber {
    /// Aborts the stopped thread's critical section, and returns its emulated registration.
    pub fn capture(&self, tid: Pid) -> io::Result<Option<(u64, u32, u32)>> {
        let capture = |it: Rseq| abort(tid, &it).map(|()| (it.address, it.size, it.signature));
        self.rseq.map(capture).transpose()
    }
}

impl Current<'_> {
    pub(super) fn emulate_rseq(&mut self, call: &Syscall) -> Action {
        let [address, size, flags, signature, ..] = call.args;
        let area = Rseq {
            address,
            size: size as u32,
            signature: signature as u32,
        };
        let is_valid = area.size >= MIN_SIZE && address.is_multiple_of(MIN_SIZE.into());
        let (rseq, ids) = match (flags as u32, self.thread().cpu_number.rseq) {
            (2.., _) => return Action::GoHome("uses an rseq extension"),
            (_, Some(old)) if (old.address, old.size) != (address, area.size) => {
                return Action::error(EINVAL);
            }
            (_, Some(old)) if old != area => return Action::error(EPERM),
            (UNREGISTER, Some(_)) => (None, [0, CPU_ID_UNINITIALIZED]),
            (_, Some(_)) => return Action::error(EBUSY),
            (0, None) if is_valid => (Some(area), [self.emulated_cpu().into(); 2]),
            (_, None) => return Action::error(EINVAL),
        };
        if store_ids(self.tid(), &area, ids).is_err() {
            return Action::error(EFAULT);
        }
        let state = &mut self.thread_mut().cpu_number;
        (state.rseq, state.is_current) = (rseq, !state.is_watched);
        Action::Reply(0)
    }

    pub(super) fn lacks_watchpoint(&self) -> bool {
        let state = &self.thread().cpu_number;
        state.rseq.is_some() && !state.is_watched && !self.is_single_threaded()
    }

    pub(super) fn update_rseq(&mut self) -> io::Result<()> {
        let (tid, thread) = (self.tid(), Stopped::known(self.tid().0));
        let real = thread.rseq()?;
        if real.address != 0 {
            abort(tid, &real)?;
            self.unregister(&real)?;
            self.thread_mut().cpu_number.rseq = Some(real);
        }
        let CpuNumber {
            rseq, is_watched, ..
        } = self.thread().cpu_number;
        if let Some(area) = &rseq {
            abort(tid, area)?;
            store_ids(tid, area, [self.emulated_cpu().into(); 2])?;
        }
        let watched = rseq.filter(|_| !self.is_single_threaded());
        if watched.is_some() || is_watched {
            thread.watch(watched.map(|area| area.address + RSEQ_CS))?;
            self.thread_mut().cpu_number.is_watched = watched.is_some();
        }
        Ok(())
    }

    fn unregister(&self, area: &Rseq) -> io::Result<()> {
        let tid = self.tid().0;
        let regs = tracee::regs(tid)?;
        let args = [
            area.address,
            area.size.into(),
            UNREGISTER.into(),
            area.signature.into(),
        ];
        self.inject(abi::SYS_RSEQ, args)?;
        if regs.restarted() != regs {
            // A pending handler may end the interrupted syscall. The kernel decides that on the
            // way out of another stop.
            tracee::set_regs(tid, &regs)?;
            tracee::interrupt(tid)?;
        }
        Ok(())
    }

    /// Aborts the stopped thread's critical section, unless the kernel does that.
    pub(in crate::guest::task) fn abort_critical_section(&self) -> io::Result<()> {
        let area = self.thread().cpu_number.rseq;
        ignore_esrch(area.map_or(Ok(()), |area| abort(self.tid(), &area)))
    }

    /// The rseq area of the stopped thread, or 0.
    pub fn rseq_address(&self) -> io::Result<u64> {
        let real = || Stopped::known(self.tid().0).rseq();
        Ok(self.thread().cpu_number.rseq.map_or_else(real, Ok)?.address)
    }

    /// Handles a signal-delivery stop if the watchpoint has caused it, and returns whether it has.
    pub fn on_rseq_watchpoint(&mut self, signo: i32) -> io::Result<bool> {
        const TRAP_HWBKPT: u32 = 4;
        let is_ours = signo == abi::SIGTRAP
            && self.thread().cpu_number.is_watched
            && mem::word32(&tracee::siginfo(self.tid().0)?, abi::SI_CODE) == TRAP_HWBKPT;
        if is_ours {
            self.abort_critical_section()?;
            self.force_home("uses rseq critical sections on CPUs outside its affinity mask")?;
        }
        Ok(is_ours)
    }
}
