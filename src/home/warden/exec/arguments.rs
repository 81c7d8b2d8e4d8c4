//! Reads the arguments of an execve(2) that waits for the warden.

use std::io;

use crate::sys::mem;
use crate::sys::seccomp::Notification;

/// The arguments that follow the program's name. Each is read only when it is taken.
/// One that is unreadable, or does not end within `max_length` bytes, is an error, at which the caller must stop.
pub(crate) fn arguments(
    call: &Notification,
    max_length: usize,
) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let pointers = (call.args[1]..u64::MAX).step_by(size_of::<u64>()).skip(1);
    pointers.map_while(move |pointer| match mem::read_word(call.pid, pointer) {
        Ok(0) => None,
        Ok(address) => Some(mem::read_string(call.pid, address, max_length)),
        Err(error) => Some(Err(error)),
    })
}
