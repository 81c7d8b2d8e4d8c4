//! A hardware watchpoint. It is not inherited by children, and exec removes it.

use std::io;
use std::mem::offset_of;

use super::{Stopped, request};

const DR0: usize = offset_of!(libc::user, u_debugreg);
const DR7: usize = DR0 + 7 * size_of::<u64>();
/// Enables DR0 for writes to 8 bytes.
const WATCH_WORD: usize = 1 | 0b01 << 16 | 0b10 << 18;

impl Stopped {
    /// Raises `SIGTRAP` with `TRAP_HWBKPT` after each store of this thread to an aligned word.
    /// `None` removes the watchpoint.
    pub fn watch(&self, address: Option<u64>) -> io::Result<()> {
        let set = |register, value| request(libc::PTRACE_POKEUSER, self.pid(), register, value);
        if let Some(address) = address {
            set(DR0, address as usize)?;
        }
        set(DR7, address.map_or(0, |_| WATCH_WORD)).map(drop)
    }
}
