//! Patches `getcpu` in the guest's vDSO. All threads share it, so it returns a constant if they
//! have a CPU in common, and makes the syscall otherwise.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::task::{Current, Thread};
use crate::image::format::vdso;
use crate::image::format::vdso::getcpu::{self, Emulation};
use crate::sys::ids::Pid;
use crate::sys::{procfs, ptrace};

const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_POLL_INTERVAL: Duration = Duration::from_micros(100);

#[derive(Clone, Copy)]
pub struct Patch {
    address: u64,
    code: Emulation,
}

impl Current<'_> {
    pub(super) fn update_vdso(&mut self) -> io::Result<()> {
        // Its vDSO belongs to the parent.
        if self.is_vfork_child() {
            return Ok(());
        }
        let (old, code) = (self.cpu_numbers.vdso, self.choose_emulation());
        let address = match old {
            // A thread may be blocked in the syscall, so that code is never replaced.
            Some(old) if old.code == code || old.code == Emulation::Syscall => return Ok(()),
            Some(old) => old.address,
            None => self.find_unused_function()?,
        };
        ptrace::poke(self.tid().0, address, &code.code())?;
        self.cpu_numbers.vdso = Some(Patch { address, code });
        Ok(())
    }

    fn choose_emulation(&self) -> Emulation {
        let is_common = |cpu: &&u16| {
            let allows = |thread: &Thread| thread.cpu_number.allowed.binary_search(cpu).is_ok();
            self.threads.iter().all(allows)
        };
        match self.thread().cpu_number.allowed.iter().find(is_common) {
            _ if self.is_single_threaded() => Emulation::Constant(self.emulated_cpu()),
            Some(cpu) => Emulation::Constant(*cpu),
            None => Emulation::Syscall,
        }
    }

    /// Returns the address of the original function, or fails if a thread is executing it. No
    /// thread has been updated yet, so each is stopped, blocked or about to stop.
    fn find_unused_function(&self) -> io::Result<u64> {
        let (start, code) = vdso::read(self.tid().0, &self.program().areas)?;
        let offset = getcpu::find(&code).ok_or_else(|| io::Error::other("unknown vDSO"))?;
        let address = start + offset as u64;
        for thread in self.threads.iter().filter(|thread| thread.is_running()) {
            if (address + 1..address + getcpu::MAX_LEN).contains(&program_counter(thread.tid())?) {
                return Err(io::Error::other("its affinity changed during getcpu"));
            }
        }
        Ok(address)
    }
}

/// Waits until a thread is stopped or blocked.
fn program_counter(Pid(tid): Pid) -> io::Result<u64> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while Instant::now() < deadline {
        if let Ok(regs) = ptrace::Stopped::known(tid).regs() {
            return Ok(regs.rip);
        }
        if let Some(rip) = procfs::blocked_at(tid)? {
            return Ok(rip);
        }
        std::thread::sleep(STOP_POLL_INTERVAL);
    }
    Err(io::ErrorKind::TimedOut.into())
}
