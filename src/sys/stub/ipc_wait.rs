//! Repeats a wait for a System V semaphore or message queue after a rollback, when no tracer is attached.
//!
//! If the object was removed in the meantime, the kernel returns `EINVAL`. This code changes that to the `EIDRM`
//! that an uninterrupted wait gets, and then returns to the program through the end of [`super::timed`].

use super::code;
use crate::sys::abi::{EIDRM, EINVAL};
use crate::sys::regs::Regs;

/// The offset of its syscall.
pub(crate) fn begin() -> u64 {
    code::ipc_wait().start
}

/// The equivalent offset and registers in [`super::timed`], if a thread has stopped at `offset` in this code.
pub(crate) fn as_timed(offset: u64, regs: &Regs) -> Option<(u64, Regs)> {
    if offset == begin() {
        return Some((code::timed().call, *regs));
    }
    let rax = match regs.rax as i64 == -i64::from(EINVAL) {
        true => -i64::from(EIDRM) as u64,
        false => regs.rax,
    };
    let is_inside = code::ipc_wait().contains(&offset);
    is_inside.then(|| (code::timed().made, Regs { rax, ..*regs }))
}
