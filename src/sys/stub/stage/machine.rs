//! What the second stage needs from the kernel and from the stub's first page.

use core::arch::asm;

pub struct Fault;

/// The routines of the first page, whose addresses the signal handler and the warden know.
///
/// The deputy's owner may read and write all of its memory, so the addresses in a request are
/// trusted. Only shared memory can fault, for example if its file was truncated.
pub trait Machine {
    /// Makes a syscall that a signal or a migration interrupts, even just before it starts.
    fn abortable(&self, nr: u64, args: [u64; 6]) -> i64;
    /// Uses the widest moves, so that what the CPU accesses atomically stays atomic.
    fn copy(&self, to: u64, from: u64, len: u64) -> Result<(), Fault>;
    /// Returns the old value.
    fn compare_exchange(&self, address: u64, expected: u64, new: u64) -> Result<u64, Fault>;
    fn channel_fd(&self) -> i32;

    fn load(&self, address: u64) -> Result<u64, Fault> {
        let mut word = 0;
        self.copy(&raw mut word as u64, address, 8)?;
        Ok(word)
    }

    /// Changes a word atomically, and returns its old value.
    fn update(&self, address: u64, change: impl Fn(u64) -> u64) -> Result<u64, Fault> {
        let mut old = self.load(address)?;
        loop {
            match self.compare_exchange(address, old, change(old))? {
                found if found == old => return Ok(old),
                found => old = found,
            }
        }
    }
}

/// Returns the result or `-errno`.
///
/// # Safety
///
/// The syscall must not change memory that the caller has borrowed.
pub unsafe fn syscall(nr: u64, [a, b, c, d, e, f]: [u64; 6]) -> i64 {
    let result;
    // SAFETY: this is the kernel's calling convention, and the caller answers for the effects.
    unsafe {
        asm!("syscall", inlateout("rax") nr => result, in("rdi") a, in("rsi") b, in("rdx") c,
            in("r10") d, in("r8") e, in("r9") f, out("rcx") _, out("r11") _, options(nostack));
    }
    result
}
