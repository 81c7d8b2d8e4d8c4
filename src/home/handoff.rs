//! Passes a thread that has requested a migration or checkpoint from the warden to a mover, on
//! kernels without `WAIT_KILLABLE_RECV`.
//!
//! The mover must find the thread in its request, but a thread runs while it changes tracers. The
//! warden therefore blocks all its signals, and saves the mask below the red zone of its stack. The
//! thread can only repeat its syscall. Whoever stops it next restores the mask.

use std::io;

use crate::sys::abi::{BLOCKABLE, ERESTARTNOINTR, RED_ZONE};
use crate::sys::mem::{self, word64};
use crate::sys::ptrace::Stopped;
use crate::sys::regs::Regs;

const MAGIC: u64 = u64::from_le_bytes(*b"mos-mask");
/// A record has [`MAGIC`], the signal mask, the syscall number and the return address.
const RECORD_LEN: usize = 32;

/// A saved signal mask in the memory of a thread.
pub struct Handoff {
    tid: i32,
    address: u64,
}

impl Handoff {
    fn of(task: &Stopped, regs: &Regs) -> Handoff {
        Handoff {
            tid: task.pid(),
            address: regs.rsp.wrapping_sub(RED_ZONE + RECORD_LEN as u64),
        }
    }

    fn record(&self) -> Option<Vec<u8>> {
        let record = mem::read_vec(self.tid, self.address, RECORD_LEN).ok()?;
        (word64(&record, 0) == MAGIC).then_some(record)
    }

    /// Blocks the signals of a thread that is stopped in an interrupted syscall.
    pub fn begin(task: &Stopped) -> io::Result<Handoff> {
        let regs = task.regs()?;
        let handoff = Handoff::of(task, &regs);
        let record = [MAGIC, task.sigmask()?, regs.orig_rax, regs.rip].map(u64::to_le_bytes);
        mem::write_all(handoff.tid, handoff.address, &record.concat())?;
        task.set_sigmask(!0).map(|()| handoff)
    }

    pub fn is_in_progress(&self) -> bool {
        self.record().is_some()
    }

    /// Restores the mask of a thread that has just stopped, if it was being handed off.
    pub fn end(task: &Stopped) -> io::Result<()> {
        if task.sigmask()? & BLOCKABLE != BLOCKABLE {
            return Ok(());
        }
        let regs = task.regs()?;
        let handoff = Handoff::of(task, &regs);
        let Some(record) = handoff.record() else {
            return Ok(());
        };
        task.set_regs(&Regs {
            rax: -ERESTARTNOINTR as u64,
            orig_rax: word64(&record, 16),
            rip: word64(&record, 24),
            ..regs
        })?;
        task.set_sigmask(word64(&record, 8))?;
        mem::write_all(handoff.tid, handoff.address, &[0; RECORD_LEN])
    }
}
