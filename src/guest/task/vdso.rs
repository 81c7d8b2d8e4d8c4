//! Keeps signal frames from pointing into code that mos has put into the vDSO. That code can change
//! while the handler runs, and is not there if the process migrates meanwhile.

use std::io;

use crate::guest::task::Current;
use crate::image::format::vdso;
use crate::migrate::tracee;
use crate::sys::mem::{self, word64};
use crate::sys::regs::Interrupted;

const RET: u8 = 0xc3;

impl Current<'_> {
    /// Whether `rip` is in such code. A signal frame that points there was created at home.
    pub(crate) fn is_replaced_vdso(&self, rip: u64) -> bool {
        vdso::replaced_around(self.tid().0, &self.program().areas, rip).is_some()
    }

    /// Completes or restarts the function of a thread that is about to run a signal handler.
    pub(super) fn leave_replaced_vdso(&self) -> io::Result<()> {
        let tid = self.tid().0;
        let mut regs = tracee::regs(tid)?;
        let Some(entry) = vdso::replaced_around(tid, &self.program().areas, regs.rip) else {
            return Ok(());
        };
        // A timer could otherwise restart a long getrandom(2) for ever.
        if regs.interrupted() == Interrupted::No && mem::read_vec(tid, regs.rip, 1)? == [RET] {
            regs.rip = word64(&mem::read_vec(tid, regs.rsp, 8)?, 0);
            regs.rsp += 8;
        } else {
            vdso::restart(&mut regs, entry);
        }
        tracee::set_regs(tid, &regs)
    }
}
