//! The host process: what all of its guests share.
//!
//! A host serves one migrated process and its descendants, each on a thread of its own. They have
//! one seccomp listener and one `SIGCHLD` between them, so events are routed to a per-guest
//! [`Inbox`].
//!
//! Every guest thread is registered before it can make a syscall. Fork adds an inbox, exec keeps
//! it, and migration removes it. Nothing here migrates.

pub mod filter;
mod inbox;
mod notified;
mod router;
mod traced;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::sys::seccomp::{NATIVE, Notification};

pub use filter::is_local;
pub use inbox::Inbox;
pub use router::{Activity, Host, cpu_mismatch};
pub use traced::PARK;

/// An intercepted syscall, whose thread is blocked until the host responds.
#[derive(Clone, Copy, Debug)]
pub struct Syscall {
    pub nr: u64,
    pub args: [u64; 6],
    notification: Notification,
    origin: Origin,
}

/// How a syscall has reached the host.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Origin {
    Notification,
    /// A notification to a host that otherwise uses stops.
    Park,
    Stop,
}

impl Syscall {
    fn new(notification: Notification, origin: Origin) -> Syscall {
        Syscall {
            nr: notification.nr as u64,
            args: notification.args,
            notification,
            origin,
        }
    }

    /// Distinguishes this invocation from all others.
    pub fn id(&self) -> u64 {
        self.notification.id
    }

    /// The calling thread on this node.
    pub fn tid(&self) -> Pid {
        Pid(self.notification.pid)
    }

    /// The address after the `syscall` instruction.
    pub fn ip(&self) -> u64 {
        self.notification.ip
    }

    /// Whether the caller may have left the syscall, so that it must not be served.
    pub fn is_interruptible(&self) -> bool {
        self.origin == Origin::Park
    }

    fn is_traced(&self) -> bool {
        self.origin == Origin::Stop
    }

    pub fn is_64_bit(&self) -> bool {
        self.notification.arch == NATIVE
    }

    /// The first argument as an fd.
    pub fn fd(&self) -> Fd {
        Fd::from_arg(self.args[0])
    }

    pub fn is_exec(&self) -> bool {
        matches!(self.nr, abi::SYS_EXECVE | abi::SYS_EXECVEAT)
    }

    /// The path pointer and flags of an `open`, or of an `openat` with `AT_FDCWD`.
    pub fn as_open(&self) -> Option<(u64, u64)> {
        match self.nr {
            abi::SYS_OPEN => Some((self.args[0], self.args[1])),
            abi::SYS_OPENAT if self.fd() == Fd(abi::AT_FDCWD) => Some((self.args[1], self.args[2])),
            _ => None,
        }
    }
}

/// Locks a mutex, ignoring poisoning: the failure of a helper thread is detected by other means.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Ignores `ESRCH`. The death of a guest is detected from its wait status.
pub fn ignore_esrch(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(abi::ESRCH) => Ok(()),
        other => other,
    }
}

#[doc(hidden)]
pub const FIXED: usize = 5;
#[doc(hidden)]
pub use crate::guest::{
    control::MigrationRequest as Order,
    dispatch::serve,
    task::{Ending, Forwarded as Call, Phase, Sleep, Thread},
};
