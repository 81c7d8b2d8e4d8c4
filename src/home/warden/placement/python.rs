//! Recognizes Python's interpreters before they run the hook that announces them.

use crate::sys::mem;
use crate::sys::seccomp::Notification;

/// A part of the command that starts a resource tracker, as in `sitecustomize.py`.
const TRACKER_COMMAND: &str = "resource_tracker import main";
/// The interpreter's options come before `-c`.
const MAX_ARGUMENTS: u64 = 64;
/// The kernel's `MAX_ARG_STRLEN`.
const MAX_LENGTH: usize = 128 << 10;
const WORD: usize = size_of::<u64>();

pub(super) fn is_interpreter(program: &[u8]) -> bool {
    let name = program.rsplit(|byte| *byte == b'/').next();
    name.is_some_and(|it| it.starts_with(b"python"))
}

/// Whether the arguments of an interpreter's execve(2) make it a resource tracker.
pub(super) fn starts_tracker(call: &Notification) -> bool {
    let mut arguments = (1..MAX_ARGUMENTS).map_while(|index| argument(call, index));
    let command = arguments
        .find(|it| it == "-c")
        .and_then(|_| arguments.next());
    command.is_some_and(|it| it.contains(TRACKER_COMMAND))
}

fn argument(call: &Notification, index: u64) -> Option<String> {
    let entry = call.args[1].checked_add(index * WORD as u64)?;
    let address = mem::word64(&mem::read_vec(call.pid, entry, WORD).ok()?, 0);
    let text = mem::read_string(call.pid, address, MAX_LENGTH).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}
