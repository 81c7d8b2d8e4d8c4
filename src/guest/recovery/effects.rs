//! Decides whether a syscall of a pool's worker leaves anything that outlasts the worker.
//!
//! This is narrower than what needs a recovery point, because a new worker has its own fds and threads.

use std::collections::HashSet;
use std::io;

use crate::guest::host::Syscall;
use crate::guest::shm::{self, Use};
use crate::guest::task::{Current, Medium, may_open_interface};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::queue::{QueueCall, is_queue_call};
use crate::syscall::traces::{self, Trace};
use crate::syscall::{GuestMemory, fork, futex, table};

/// These only read, or change the process itself. A store to a shared mapping is seen when it faults.
#[rustfmt::skip]
const PRIVATE: [&str; 31] = [
    "alarm", "chdir", "dup", "epoll_create1", "eventfd2", "exit", "fchdir", "get_mempolicy", "getcpu",
    "getdents64", "getpeername", "getsockname", "mbind", "memfd_create", "mlock", "mmap", "mprotect",
    "mremap", "munlock", "munmap", "pause", "pipe", "pipe2", "restart_syscall", "rt_sigreturn",
    "set_mempolicy", "setitimer", "sigaltstack", "socket", "socketpair", "umask",
];

/// Something in which a task can leave output that has yet to reach its destination.
pub(super) enum Holder {
    File,
    Socket,
    /// A child, or another fd for a standard stream.
    Other,
}

/// What a syscall may create.
pub(super) fn new_holder(call: &Syscall) -> Option<Holder> {
    let is_standard = matches!(call.fd(), Fd(1 | 2));
    let duplicates = matches!(call.args[1] as i32, libc::F_DUPFD | libc::F_DUPFD_CLOEXEC);
    match table::find(call.nr)?.name {
        "creat" | "open" | "openat" | "openat2" => {
            (traces::trace(call.nr, &call.args) == Trace::Seen).then_some(Holder::File)
        }
        "socket" => Some(Holder::Socket),
        "clone" | "clone3" | "fork" | "vfork" => Some(Holder::Other),
        "dup" | "dup2" | "dup3" if is_standard => Some(Holder::Other),
        "fcntl" if is_standard && duplicates => Some(Holder::Other),
        _ => None,
    }
}

/// The directory and the NUL-terminated path of a file that a syscall may create.
pub(super) fn new_file(current: &Current, call: &Syscall) -> Option<(Fd, Vec<u8>)> {
    let (directory, path, flags) = match (call.nr, call.args) {
        (abi::SYS_OPEN, [path, flags, ..]) => (Fd(abi::AT_FDCWD), path, flags),
        (abi::SYS_OPENAT, [_, path, flags, ..]) => (call.fd(), path, flags),
        (abi::SYS_CREAT, [path, ..]) => (Fd(abi::AT_FDCWD), path, abi::O_CREAT),
        _ => return None,
    };
    let path = (flags & abi::O_CREAT != 0 && !may_open_interface(call)).then_some(path)?;
    let path = current.memory().read_cstr(path, libc::PATH_MAX as usize);
    Some((directory, path.ok()?))
}

/// Whether a syscall only reads a value of the program interface, such as `/proc/self/whereami`.
fn reads_interface(current: &Current, call: &Syscall) -> bool {
    const LONGEST: usize = 64;
    let reads = |(_, flags): &(u64, u64)| flags & abi::O_CREAT != 0 && flags & abi::O_ACCMODE == 0;
    let path = (call.as_open().filter(reads))
        .and_then(|(path, _)| current.memory().read_cstr(path, LONGEST).ok());
    path.is_some_and(|it| [&b"/proc/self/whereami\0"[..], b"/proc/self/nmigs\0"].contains(&&it[..]))
}

pub(super) struct Effects {
    /// The socket on which the worker gets tasks and returns results.
    pub channel: Fd,
    /// The warden has found that no other process shares their offsets.
    unshared: HashSet<Fd>,
}

impl Effects {
    pub(super) fn new(channel: Fd) -> Effects {
        Effects {
            channel,
            unshared: HashSet::new(),
        }
    }

    pub(super) fn is_lasting(&mut self, current: &mut Current, call: &Syscall) -> io::Result<bool> {
        if is_queue_call(call.nr, &call.args) {
            let queue = QueueCall::parse(&call.args, &current.memory());
            return Ok(queue.is_some_and(|it| it.semaphores().next().is_some()));
        }
        match shm::classify(current, call) {
            Use::None => {}
            Use::Futex => return Ok(!futex::is_repeatable(call.nr, &call.args)),
            _ => return Ok(!matches!(call.nr, abi::SYS_MUNMAP | abi::SYS_MPROTECT)),
        }
        let command = call.args[1] as i32;
        Ok(match table::find(call.nr).map_or("", |row| row.name) {
            "read" | "write" if call.fd() == self.channel => false,
            "clone" | "clone3" => !fork::parse(call.nr, &call.args, &current.memory())
                .is_ok_and(|it| it.flags & libc::CLONE_THREAD as u64 != 0),
            "fcntl"
                if matches!(
                    command,
                    libc::F_SETFD | libc::F_DUPFD | libc::F_DUPFD_CLOEXEC
                ) =>
            {
                false
            }
            "ioctl" if [libc::FIOCLEX, libc::FIONCLEX].contains(&(command as _)) => false,
            "prctl" if call.args[0] == libc::PR_SET_NAME as u64 => false,
            "sched_setaffinity" if call.args[0] == 0 => false,
            name if PRIVATE.contains(&name) || reads_interface(current, call) => false,
            _ => match traces::trace(call.nr, &call.args) {
                Trace::Nothing | Trace::Descriptor(_) => false,
                Trace::Position(fd) => !self.has_own_offset(current, Fd(fd))?,
                Trace::Closed(fd) => {
                    self.unshared.remove(&Fd(fd));
                    false
                }
                Trace::End | Trace::Seen => true,
            },
        })
    }

    fn has_own_offset(&mut self, current: &mut Current, fd: Fd) -> io::Result<bool> {
        let known = current.fds().get(fd);
        if known.procfs().is_some()
            || known.is_exclusive && known.medium == Some(Medium::File)
            || self.unshared.contains(&fd)
        {
            return Ok(true);
        }
        // A read from a FIFO or a device may consume data, however it was opened.
        let is_own = fd.0 >= 0
            && known.medium != Some(Medium::Stream)
            && current.fstat(fd)?.is_ok_and(|it| it.is_plain())
            && (known.is_exclusive || current.deputy().has_alone(fd.0)?);
        self.unshared.extend(is_own.then_some(fd));
        Ok(is_own)
    }
}
