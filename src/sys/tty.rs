//! Terminal control for relaying a terminal to a pseudoterminal.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::unix::check;

/// Keeps a terminal in raw mode until it is dropped.
pub struct RawMode {
    terminal: File,
    before: libc::termios,
}

impl RawMode {
    pub fn enter(terminal: File) -> io::Result<RawMode> {
        // SAFETY: the structures consist of integers and outlive the calls.
        unsafe {
            let mut before = std::mem::zeroed();
            check(libc::tcgetattr(terminal.as_raw_fd(), &raw mut before))?;
            let mut modes = before;
            libc::cfmakeraw(&raw mut modes);
            check(libc::tcsetattr(terminal.as_raw_fd(), libc::TCSANOW, &modes))?;
            Ok(RawMode { terminal, before })
        }
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // SAFETY: the structure is live. The call fails only if the terminal has hung up.
        unsafe { libc::tcsetattr(self.terminal.as_raw_fd(), libc::TCSANOW, &self.before) };
    }
}

/// Sets the window size to a `struct winsize`, as [`super::pty::modes`] returns it.
pub fn resize(terminal: &File, size: &[u8]) -> io::Result<()> {
    if size.len() != size_of::<libc::winsize>() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: the slice is live and as long as the structure that the kernel reads.
    check(unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, size.as_ptr()) }).map(drop)
}

/// Makes the child's process group the foreground group of its standard input.
pub fn start_in_foreground(command: &mut Command) {
    // SAFETY: the hook only makes syscalls without pointers, and installs no signal handler.
    unsafe {
        command.pre_exec(|| {
            let before = libc::signal(libc::SIGTTOU, libc::SIG_IGN);
            let result = check(libc::tcsetpgrp(0, libc::getpgrp()));
            libc::signal(libc::SIGTTOU, before);
            result.map(drop)
        })
    };
}
