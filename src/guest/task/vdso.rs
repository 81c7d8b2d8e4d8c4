//! Keeps signal frames from pointing into code that mos has put into the vDSO. That code can change
//! while the handler runs, and is not there if the process migrates meanwhile.

use std::io;

use crate::guest::task::Current;
use crate::image::capture;
use crate::image::format::vdso::{self, Replaced};
use crate::migrate::tracee;
use crate::sys::abi;
use crate::sys::ptrace::Stopped;

impl Current<'_> {
    fn replaced_at(&self, rip: u64) -> Option<Replaced> {
        Replaced::at(self.tid().0, &self.program().areas, rip)
    }

    /// Single-stepping would reset an ignored `SIGTRAP`.
    fn can_step(&self) -> bool {
        self.sigaction(abi::SIGTRAP)[0] != abi::SIG_IGN
    }

    /// Lets a thread in a signal-delivery stop run out of such code, or up to its syscall. This
    /// overwrites the siginfo of the stop.
    pub(crate) fn finish_vdso_call(&self) -> io::Result<()> {
        let tid = self.tid().0;
        if self.replaced_at(tracee::regs(tid)?.rip).is_some() && self.can_step() {
            capture::leave_vdso(Stopped::known(tid), &self.program().areas)?;
        }
        Ok(())
    }

    /// Moves a thread that is about to run a signal handler to the start of a replaced function.
    pub(super) fn restart_vdso_call(&self) -> io::Result<()> {
        let mut regs = tracee::regs(self.tid().0)?;
        if let Some(Replaced::Function { entry }) = self.replaced_at(regs.rip) {
            vdso::restart(&mut regs, entry);
            tracee::set_regs(self.tid().0, &regs)?;
        }
        Ok(())
    }

    /// Whether a signal frame with this `rip` needs code that only the home node has.
    pub(crate) fn is_in_home_vdso(&self, rip: u64) -> bool {
        match self.replaced_at(rip) {
            Some(Replaced::Function { .. }) => true,
            Some(Replaced::Detour) => self.can_step(),
            None => false,
        }
    }
}
