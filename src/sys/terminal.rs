//! Who has the terminal.

use std::fs::OpenOptions;
use std::os::fd::AsRawFd;

/// Has the terminal of this session be this process's group's again.
pub fn take_back() {
    if let Ok(terminal) = OpenOptions::new().read(true).write(true).open("/dev/tty") {
        // SAFETY: takes no pointers and cannot fail in a way that matters: the session may have lost it.
        unsafe { libc::tcsetpgrp(terminal.as_raw_fd(), libc::getpgrp()) };
    }
}

/// Gives the terminal of this session from process group `from` to group `to`; false: `from` did not have it. Unless `SIGTTOU` is blocked, this stops a
/// process that is in neither.
pub fn give(from: i32, to: i32) -> bool {
    let Ok(terminal) = OpenOptions::new().read(true).write(true).open("/dev/tty") else {
        return false;
    };
    let fd = terminal.as_raw_fd();
    // SAFETY: takes no pointers.
    let has = unsafe { libc::tcgetpgrp(fd) };
    // SAFETY: takes no pointers.
    has == from && unsafe { libc::tcsetpgrp(fd, to) } == 0
}

/// Replaces control characters other than newline and tab with `?`, so that a terminal does not act on them.
pub fn printable(text: impl std::fmt::Display) -> String {
    let is_unsafe = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    text.to_string().replace(is_unsafe, "?")
}
