//! mosrun waits for a process that goes on as its child, and is for its parent what that process would be: it passes on signals, stops when that does,
//! and ends as it does.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use crate::sys::poll::{self, Interest};
use crate::sys::unix::{
    Changed, Ended, SIGALRM, SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGSTOP, SIGTERM, SIGTTOU,
    SIGUSR1, SIGUSR2, SIGWINCH, SignalFd,
};
use crate::sys::{numbers, process, terminal, unix};

/// Those that are for the program, that tell of it, and that the kernel sends to who gives the terminal to others.
const SIGNALS: [i32; 13] = [
    SIGHUP,
    SIGINT,
    SIGQUIT,
    SIGUSR1,
    SIGUSR2,
    SIGALRM,
    SIGTERM,
    SIGWINCH,
    SIGCONT,
    SIGCHLD,
    SIGTTOU,
    libc::SIGURG,
    libc::SIGXCPU,
];

/// Who waits for a process.
pub struct Attendant {
    pid: i32,
    /// The process group that is to have the terminal, if the process has one of its own.
    front: Option<i32>,
    signals: SignalFd,
    /// That group has it.
    lent: bool,
}

impl Attendant {
    /// From now on it has the terminal, before it goes on: it may read from there at once. (What this process makes later blocks signals.)
    ///
    /// # Errors
    ///
    /// When descriptors have run out.
    pub fn new(pid: i32, front: Option<i32>) -> io::Result<Attendant> {
        let is_there = |front: i32| front > 1 && process::exists(-front);
        let front = front.map(|front| if is_there(front) { front } else { pid });
        let signals = SignalFd::new(&SIGNALS)?;
        let mut attendant = Attendant {
            pid,
            front,
            signals,
            lent: false,
        };
        attendant.lend();
        Ok(attendant)
    }

    fn lend(&mut self) {
        let lend = |front| terminal::give(process::group(), front);
        self.lent = self.front.is_some_and(lend);
    }

    fn take_back(&mut self) {
        if std::mem::take(&mut self.lent) {
            terminal::take_back();
        }
    }

    /// Waits for its end, and gives its exit status.
    ///
    /// # Errors
    ///
    /// When it is no child of this process.
    pub fn attend(mut self) -> io::Result<i32> {
        self.give_up_files()?;
        loop {
            match unix::changed(self.pid)? {
                None => {}
                Some(Changed::Ended(ended)) => {
                    self.take_back();
                    return Ok(end_as(ended));
                }
                // If it has no group of its own, this process was stopped with it.
                Some(Changed::Stopped) if self.front.is_none() => {}
                Some(Changed::Stopped) => {
                    self.take_back();
                    process::kill(process::pid(), SIGSTOP)?;
                    self.lend();
                    process::kill(-self.pid, SIGCONT)?;
                }
            }
            poll::wait(&[(self.signals.as_raw_fd(), Interest::Read)], None)?;
            while let Some((signal, by_kernel)) = self.signals.take_with_cause() {
                // What a key has sent went to the program, too.
                if !by_kernel && signal != SIGCHLD {
                    // It may have ended.
                    let _ = process::kill(self.pid, signal);
                }
            }
        }
    }

    /// Who reads what the program writes is to hear its end.
    fn give_up_files(&self) -> io::Result<()> {
        let nothing = File::open("/dev/null")?;
        (0..3).try_for_each(|fd| numbers::copy(nothing.as_raw_fd(), fd, false))?;
        std::mem::forget(nothing);
        let kept = self.signals.as_raw_fd() as u32;
        if kept > 3 {
            process::close_range(3, kept - 1)?;
        }
        process::close_range(kept + 1, u32::MAX)
    }
}

impl Drop for Attendant {
    fn drop(&mut self) {
        self.take_back();
    }
}

fn end_as(ended: Ended) -> i32 {
    match ended {
        Ended::Exited(status) => status,
        Ended::Killed(signal) => end_by(signal),
    }
}

/// Ends this process by a signal. Should that not end it, the status that this gives says the same.
pub fn end_by(signal: i32) -> i32 {
    let _ = process::reset_signals();
    let _ = process::kill(process::pid(), signal);
    128 + signal
}
