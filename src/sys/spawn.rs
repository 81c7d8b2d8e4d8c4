//! Starting helper processes of the same binary with given descriptors.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use super::likeness;
use super::process::reset_signals;
use super::unix::{SignalMask, check};

/// Adds to `command`: `fds` become descriptors 3, 4, … of the child, in this order.
pub fn pass_fds(command: &mut Command, fds: Vec<OwnedFd>) {
    let hook = move || {
        // First out of the way of their new numbers, then there; `dup2` clears close-on-exec.
        let mut safe: [RawFd; 8] = [-1; 8];
        let least = 3 + safe.len() as RawFd;
        for (slot, fd) in safe.iter_mut().zip(&fds) {
            // SAFETY: takes no pointers.
            *slot = check(unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_DUPFD_CLOEXEC, least) })?;
        }
        for (number, &fd) in (3..).zip(safe.iter().take(fds.len())) {
            // SAFETY: takes no pointers; runs in the child, where nobody uses the old descriptor of that number any more.
            check(unsafe { libc::dup2(fd, number) })?;
        }
        Ok(())
    };
    // SAFETY: the hook makes system calls only (no memory is taken, no lock held).
    unsafe { command.pre_exec(hook) };
}

/// Adds to `command`: the child blocks just these signals (otherwise it inherits what this thread blocks).
pub fn with_signal_mask(command: &mut Command, mask: SignalMask) {
    // SAFETY: one system call on a set of its own.
    unsafe { command.pre_exec(move || mask.apply()) };
}

/// Adds to `command`: the child leads a session of its own.
pub fn in_new_session(command: &mut Command) {
    // SAFETY: one system call without pointers.
    unsafe { command.pre_exec(|| check(libc::setsid()).map(|_| ())) };
}

/// Adds to `command`: the child can use the terminal, but blocks a hangup and Ctrl-Z. Ignoring
/// them would not do, because ssh installs handlers when it shares a connection.
pub(crate) fn without_terminal_signals(command: &mut Command) {
    with_blocked(command, &[libc::SIGHUP, libc::SIGTSTP]);
}

/// Adds to `command`: the child also blocks `signals`.
pub(crate) fn with_blocked(command: &mut Command, signals: &'static [i32]) {
    let hook = move || {
        // SAFETY: a zeroed set is empty, and it outlives the calls.
        check(unsafe {
            let mut set = std::mem::zeroed();
            for &signal in signals {
                libc::sigaddset(&raw mut set, signal);
            }
            libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut())
        })
        .map(drop)
    };
    // SAFETY: the hook makes system calls only.
    unsafe { command.pre_exec(hook) };
}

/// Adds to `command`: the child ignores `signals`.
pub(crate) fn with_ignored(command: &mut Command, signals: &'static [i32]) {
    let hook = move || {
        for &signal in signals {
            // SAFETY: SIG_IGN runs no code.
            unsafe { libc::signal(signal, libc::SIG_IGN) };
        }
        Ok(())
    };
    // SAFETY: the hook makes system calls only.
    unsafe { command.pre_exec(hook) };
}

/// Adds to `command`: the child gets `signal` when this thread ends.
pub fn dies_with_us(command: &mut Command, signal: i32) {
    let parent = std::process::id() as i32;
    let hook = move || {
        // SAFETY: takes no pointers.
        check(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, signal) })?;
        // SAFETY: takes no pointers and cannot fail.
        if unsafe { libc::getppid() } == parent {
            Ok(())
        } else {
            Err(io::Error::from_raw_os_error(libc::ESRCH))
        }
    };
    // SAFETY: the hook makes system calls only.
    unsafe { command.pre_exec(hook) };
}

/// A command whose program finds every signal at its default and none blocked, whatever this process was started with: a caller
/// under `nohup`, or in the background of a shell script, ignores some, and programs inherit that. For tests that send signals.
#[must_use]
pub fn fresh(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // SAFETY: the hook makes system calls only.
    unsafe { command.pre_exec(reset_signals) };
    command
}

/// Starts this very binary (also when its file was replaced meanwhile) under the name `applet`.
///
/// # Errors
///
/// When processes or descriptors have run out.
pub fn same_binary(applet: &str, args: &[&str], fds: Vec<OwnedFd>) -> io::Result<Child> {
    same_binary_command(applet, args, fds).spawn()
}

/// The command that [`same_binary`] runs.
pub(crate) fn same_binary_command(applet: &str, args: &[&str], fds: Vec<OwnedFd>) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(applet).args(args);
    pass_fds(&mut command, fds);
    in_new_session(&mut command);
    with_signal_mask(&mut command, SignalMask::empty());
    command
}

/// Becomes this very binary under the name `applet`, with this environment and the descriptors that are not closed on exec, in the root
/// directory and without standard descriptors.
#[must_use]
pub fn become_same_binary(
    applet: &str,
    args: &[&str],
    environment: likeness::Environment,
) -> io::Error {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(applet).args(args).current_dir("/");
    command.env_clear().envs(environment);
    without_terminal(&mut command).exec()
}

fn without_terminal(command: &mut Command) -> &mut Command {
    let command = command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(Stdio::null())
}

/// As [`same_binary`], but as a daemon: it forks once more when it starts ([`crate::sys::unix::fork`]), so that it is nobody's
/// child; it stands in the root directory and has no standard descriptors.
///
/// # Errors
///
/// When processes or descriptors have run out.
pub fn detached(applet: &str, args: &[&str], fds: Vec<OwnedFd>) -> io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(applet).args(args).current_dir("/");
    without_terminal(&mut command);
    pass_fds(&mut command, fds);
    in_new_session(&mut command);
    with_signal_mask(&mut command, SignalMask::empty());
    command.spawn()?.wait().map(drop)
}

/// Runs `work` on up to `count` threads at once, or on the calling thread if none can be created.
pub(crate) fn on_threads(count: usize, work: impl Fn() + Sync) {
    std::thread::scope(|scope| {
        let start = |_| std::thread::Builder::new().spawn_scoped(scope, &work).ok();
        if (0..count).map_while(start).count() == 0 {
            work();
        }
    });
}
