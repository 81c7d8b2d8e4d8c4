//! Becoming another program exactly as a shell would have started it, and what Rust's runtime changed before `main`.

use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};

use super::abi::bit;
use super::{spawn, unix};

/// Exit status of a program that was not started, as shells have it.
pub const NOT_STARTED: i32 = 127;

/// The runtime ignores SIGPIPE, and mos resets SIGCHLD.
const CHANGED_SIGNALS: [i32; 2] = [libc::SIGPIPE, libc::SIGCHLD];
/// Which of them were ignored when this process was started, as a signal set.
static IGNORED_WERE: AtomicU64 = AtomicU64::new(0);
/// Which of descriptors 0, 1 and 2 were closed then (the runtime opens them), as bits.
static CLOSED_WERE: AtomicI32 = AtomicI32::new(0);

extern "C" fn remember() {
    // SAFETY: the calls take a live local variable or none; this runs before any other code of the program.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        for signal in CHANGED_SIGNALS {
            libc::sigaction(signal, std::ptr::null(), &raw mut action);
            if action.sa_sigaction == libc::SIG_IGN {
                IGNORED_WERE.fetch_or(bit(signal), Ordering::Relaxed);
            }
        }
        let closed = (0..3)
            .filter(|fd| libc::fcntl(*fd, libc::F_GETFD) == -1)
            .fold(0, |bits, fd| bits | 1 << fd);
        CLOSED_WERE.store(closed, Ordering::Relaxed);
    }
}

// SAFETY: a function of the type that the section holds; it is called once, before `main`.
#[used]
#[unsafe(link_section = ".init_array")]
static REMEMBER: extern "C" fn() = remember;

/// In the unused fourth argument of `open`, marks a request that `--no-intercept` still intercepts.
pub const OWN_REQUEST: u32 = 0x6d6f_7321;

/// Whether this process was started with SIGPIPE ignored.
pub fn sigpipe_was_ignored() -> bool {
    was_ignored(libc::SIGPIPE)
}

fn was_ignored(signal: i32) -> bool {
    IGNORED_WERE.load(Ordering::Relaxed) & bit(signal) != 0
}

/// The signals that this process was started with ignored, given those that it ignores now.
pub(crate) fn initially_ignored(now: u64) -> u64 {
    let changed = CHANGED_SIGNALS.map(bit).iter().sum::<u64>();
    now & !changed | IGNORED_WERE.load(Ordering::Relaxed)
}

fn restore_dispositions() {
    for signal in CHANGED_SIGNALS {
        let disposition = match was_ignored(signal) {
            true => libc::SIG_IGN,
            false => libc::SIG_DFL,
        };
        // SAFETY: neither disposition runs code.
        unsafe { libc::signal(signal, disposition) };
    }
}

/// Gives a user's command the signal dispositions that this process was started with.
pub(crate) fn with_initial_dispositions(command: &mut Command) {
    let hook = || {
        restore_dispositions();
        Ok(())
    };
    // SAFETY: the hook makes system calls only.
    unsafe { command.pre_exec(hook) };
}

/// Opens a name of the program interface as programs do. The value, or `ENOENT` when this process is not under mosrun.
pub fn interface_open(name: &str, mode: i32, value: i64) -> io::Result<i64> {
    let path = CString::new(format!("/proc/self/{name}"))?;
    let flags = if mode == 0 { 0 } else { mode | libc::O_CREAT };
    // SAFETY: `path` is a C string that outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_open, path.as_ptr(), flags, value, OWN_REQUEST) };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

/// Whether this process runs under a mosrun that intercepts the opens of ordinary programs.
pub fn is_intercepted() -> bool {
    let path = c"/proc/self/lock";
    // SAFETY: `path` is a static C string. The result is a value, not an fd.
    unsafe { libc::syscall(libc::SYS_openat, libc::AT_FDCWD, path.as_ptr(), 0, 0) >= 0 }
}

/// The same with a text as the value.
pub fn interface_tell(name: &str, text: &str) -> io::Result<i64> {
    let text = CString::new(text)?;
    interface_open(name, 1, text.as_ptr() as i64)
}

/// Names the checkpoints of this process, as programs do.
pub fn name_checkpoints(file: &str) -> io::Result<()> {
    interface_tell("checkpointfile", file).map(drop)
}

/// Sets a variable of the environment for the program that this process becomes, or takes it away. Only for programs of one thread.
pub fn set_variable(name: &str, value: Option<&OsStr>) {
    // SAFETY: the callers, mosrun and a starting mosd, have one thread: nobody else reads the environment meanwhile.
    unsafe {
        match value {
            Some(value) => std::env::set_var(name, value),
            None => std::env::remove_var(name),
        }
    }
}

/// Replaces this process by `file` (looked up in PATH as execvp does, scripts without `#!` included). `args` starts with
/// argument 0. Signal mask, dispositions and descriptors are those that this process was started with.
pub fn exec(file: &OsStr, args: &[OsString]) -> io::Error {
    let Ok(name) = CString::new(file.as_bytes()) else {
        return io::ErrorKind::InvalidInput.into();
    };
    let Ok(args) = args
        .iter()
        .map(|arg| CString::new(arg.as_bytes()))
        .collect::<Result<Vec<_>, _>>()
    else {
        return io::ErrorKind::InvalidInput.into();
    };
    let mut pointers: Vec<*const libc::c_char> = args.iter().map(|arg| arg.as_ptr()).collect();
    pointers.push(std::ptr::null());
    restore_dispositions();
    // SAFETY: all strings and the array of pointers to them outlive the call; descriptors 0 to 2 are not used any more
    // if the call succeeds, and are needed for the message only if they were open.
    unsafe {
        for fd in (0..3).filter(|fd| CLOSED_WERE.load(Ordering::Relaxed) & 1 << fd != 0) {
            libc::close(fd);
        }
        libc::execvp(name.as_ptr(), pointers.as_ptr());
    }
    io::Error::last_os_error()
}

/// Makes `end` the standard descriptor `number` (0 to 2) of the program that this process is about to become.
pub fn give(end: &OwnedFd, number: i32) -> io::Result<()> {
    unix::dup_onto(end.as_raw_fd(), number)?;
    CLOSED_WERE.fetch_and(!(1 << number), Ordering::Relaxed);
    Ok(())
}

/// The kernel's words for an error, without Rust's "(os error N)".
pub fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}

/// Starts this binary as `applet` with `fd` as descriptor 3, in a session of its own, not as a child of this process; descriptors
/// 0 to 2 are `/dev/null` and it stands in the root directory.
pub fn daemon(applet: &str, args: &[&str], fd: OwnedFd) -> io::Result<()> {
    spawn::detached(applet, args, vec![fd])
}
