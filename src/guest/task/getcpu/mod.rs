//! The CPU number that a guest sees through `getcpu`, the vDSO and its rseq area.
//!
//! A program learns the CPU count and its affinity from home, and may index tables by CPU number.
//! That number must therefore be in the thread's affinity mask at home. While the masks contain all
//! CPUs that the guest can use here, the real numbers qualify. Otherwise the host emulates them, and
//! the guest still runs on all of this node's CPUs.
//!
//! A thread is updated in a ptrace stop, and is interrupted if it would run without an update.
//! Emulation is inherited on fork, and is decided anew after exec and migration.

mod rseq;
mod vdso;

use std::io;

use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, Task, batched};
use crate::migrate::deputy::listed::Given;
use crate::sys::errno::is_gone;
use crate::sys::ptrace::Rseq;
use crate::sys::{abi, affinity};
use crate::syscall::GuestMemory;
use crate::syscall::fork::{CLONE_VM, Fork};

/// Enough for the 8192 CPUs that Linux supports.
const MASK_BYTES: usize = 1024;
const MASKS_PER_REQUEST: usize = 32;

/// The state of a process.
#[derive(Clone, Copy, Default)]
pub struct CpuNumbers {
    is_emulated: bool,
    vdso: Option<vdso::Patch>,
}

/// The state of a thread.
#[derive(Default)]
pub struct CpuNumber {
    /// The deputy's affinity in ascending order; empty until it has been read.
    allowed: Vec<u16>,
    /// The registration that the host emulates. The kernel then has none.
    rseq: Option<Rseq>,
    is_watched: bool,
    is_current: bool,
}

impl CpuNumber {
    pub(super) fn on_clone(&self, fork: &Fork) -> CpuNumber {
        CpuNumber {
            allowed: self.allowed.clone(),
            rseq: self.rseq.filter(|_| fork.flags & CLONE_VM == 0),
            ..CpuNumber::default()
        }
    }
}

fn cpus_in(mask: &[u8]) -> Vec<u16> {
    let is_set = |cpu: &u16| mask[usize::from(cpu / 8)] & 1 << (cpu % 8) != 0;
    (0..mask.len() as u16 * 8).filter(is_set).collect()
}

impl Task {
    /// Reads the affinity of a guest that is about to start, unless it was inherited.
    pub fn init_affinity(&mut self) -> io::Result<()> {
        match self.threads[0].cpu_number.allowed.is_empty() {
            true => self.first().read_affinity(),
            false => Ok(()),
        }
    }

    /// Stops the running threads whose CPU numbers have changed, so that they are updated.
    pub fn apply_affinity(&mut self) -> io::Result<()> {
        for index in self.thread_indices() {
            let current = self.current(index);
            if current.thread().is_running() && current.has_stale_cpu_number() {
                current.thread().interrupt()?;
            }
        }
        Ok(())
    }
}

impl Current<'_> {
    /// Reads the affinity of all deputies through this one. [`Task::apply_affinity`] must follow.
    pub fn read_affinity(&mut self) -> io::Result<()> {
        let queries = Vec::from_iter(self.threads.iter().map(|thread| {
            let [tid, len] = [thread.home_tid().arg(), MASK_BYTES as u64].map(Given::Word);
            batched(
                abi::SYS_SCHED_GETAFFINITY,
                [tid, len, Given::Room(MASK_BYTES)],
            )
        }));
        let mut replies = Vec::new();
        for part in queries.chunks(MASKS_PER_REQUEST) {
            replies.extend(self.deputy().list(part)?);
        }
        let (local, task) = (affinity::allowed().ok(), &mut *self.task);
        for (thread, (len, mask)) in task.threads.iter_mut().zip(replies) {
            // The query fails for a deputy that has just exited.
            let Some(allowed) = mask.get(..len as usize).map(cpus_in) else {
                continue;
            };
            let is_allowed = |cpu: &usize| allowed.binary_search(&(*cpu as u16)).is_ok();
            let fits = local
                .as_ref()
                .is_some_and(|cpus| cpus.iter().all(is_allowed));
            task.cpu_numbers.is_emulated |= !fits;
            thread.cpu_number.is_current &= thread.cpu_number.allowed == allowed;
            thread.cpu_number.allowed = allowed;
        }
        Ok(())
    }

    /// Serves `getcpu` and `rseq`.
    pub fn cpu_number_syscall(&mut self, call: &Syscall) -> Option<Action> {
        if !matches!(call.nr, abi::SYS_GETCPU | abi::SYS_RSEQ) {
            return None;
        }
        Some(match call.nr {
            _ if !self.cpu_numbers.is_emulated => Action::Native,
            abi::SYS_GETCPU => self.emulate_getcpu(call),
            // The kernel may still have a registration.
            _ if self.has_stale_cpu_number() => Action::RESTART,
            _ => self.emulate_rseq(call),
        })
    }

    fn emulate_getcpu(&self, call: &Syscall) -> Action {
        let store = |address, value: u32| {
            address == 0 || self.memory().write(address, &value.to_le_bytes()).is_ok()
        };
        match [
            store(call.args[0], self.emulated_cpu().into()),
            store(call.args[1], 0),
        ] {
            [true, true] => Action::Reply(0),
            _ => Action::error(abi::EFAULT),
        }
    }

    /// Threads are spread over their CPUs, so that they do not contend for one table entry.
    fn emulated_cpu(&self) -> u16 {
        let allowed = &self.thread().cpu_number.allowed;
        let index = (self.thread().home_tid().0 as usize).checked_rem(allowed.len());
        index.map_or(0, |index| allowed[index])
    }

    pub(super) fn has_stale_cpu_number(&self) -> bool {
        self.cpu_numbers.is_emulated
            && (!self.thread().cpu_number.is_current || self.lacks_watchpoint())
    }

    /// Updates the stopped thread if necessary. Returns false if it must stay stopped, because that
    /// has failed and the process returns home.
    pub(super) fn update_cpu_number(&mut self) -> io::Result<bool> {
        if !self.has_stale_cpu_number() || self.is_leaving() {
            return Ok(true);
        }
        match self.update_vdso().and_then(|()| self.update_rseq()) {
            Err(error) if !is_gone(&error) => {
                let why = format!("needs CPU numbers that cannot be emulated: {error}");
                self.force_home(&why).map(|()| false)
            }
            _ => {
                self.thread_mut().cpu_number.is_current = true;
                Ok(true)
            }
        }
    }
}
