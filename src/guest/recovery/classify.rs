//! Decides what must precede a syscall so that the process stays recoverable.

use std::io;

use super::budget::Budget;
use super::forks::classify_fork;
use crate::guest::host::Syscall;
use crate::guest::mm::{Memory, pages};
use crate::guest::rollback;
use crate::guest::shm::Use;
use crate::guest::task::{Current, Forwarded, Thread};
use crate::image::capture::forwarded::has_robust_mutex;
use crate::image::format::ranges::Range;
use crate::image::store::journal::Mode;
use crate::migrate::deputy::sockets;
use crate::sys::abi::DefaultAction;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::stub::stage::journal::{COUNTED, LOGGED};
use crate::sys::{abi, limits, process};
use crate::syscall::interrupted::timeouts::held_back;
use crate::syscall::queue::{has_transfers, is_queue_call};
use crate::syscall::traces::{self, Trace};
use crate::syscall::{self, Follows, GuestMemory, fork, futex, table};

const FIRST_REALTIME: i32 = 32;

pub enum Need {
    /// It has no effect at home, or one that the undo list reverses.
    Nothing,
    /// It opens a file for reading. `Recovery::classify_open` decides if the file cache does not.
    Open,
    /// A point, since it changes the deputy's threads or mappings. It may replace this range.
    Point(Range),
    /// A point before each of its requests, whose replies are logged.
    Log,
    /// Only a process at home can make it safely.
    Home(&'static str),
    /// The end of protection.
    Commit(&'static str),
    /// The same as the process exits, so that its host can be reused.
    Exit,
}

pub(super) fn classify(
    current: &mut Current,
    call: &Syscall,
    usage: Use,
    (mm, budget): (&Memory, &Budget),
) -> io::Result<Need> {
    const UNSUPPORTED: Need = Need::Home("makes a syscall that --survive cannot repeat");
    let is_blocked =
        |signo| signo >= FIRST_REALTIME && current.thread().mask() & abi::bit(signo) != 0;
    if call.nr != abi::SYS_RT_SIGRETURN && current.thread().pending_signals().any(is_blocked) {
        // It would be returned to the deputy, and be queued again by a recovery.
        return Ok(Need::Home("blocks a real-time signal under --survive"));
    }
    let ([first, second, third, ..], mode) = (call.args, budget.mode());
    let name = table::find(call.nr).map_or("", |row| row.name);
    Ok(match (name, usage) {
        _ if is_queue_call(call.nr, &call.args) && !has_transfers(&call.args) => Need::Nothing,
        (_, Use::Futex) if futex::is_repeatable(call.nr, &call.args) => Need::Nothing,
        (_, Use::Futex) => Need::Log,
        (_, Use::Buffer) if syscall::sends(call.nr) => Need::Log,
        ("munmap", Use::Mapping) => Need::Point(pages(first, second)),
        ("mprotect", Use::Mapping) => Need::Point((0, 0)),
        ("msync", Use::Mapping) | (_, Use::Unsupported(_)) => Need::Nothing,
        (_, Use::Buffer | Use::Mapping) => UNSUPPORTED,
        _ if mm.allows(call) => Need::Nothing,
        ("mmap" | "munmap", _) => before_mapping(current, call),
        // A recovery would complete a short datagram with the next one.
        ("recvfrom" | "recvmsg", _)
            if syscall::whole_transfer(call.nr, &call.args, &current.memory()).is_some()
                && !sockets::is_stream(current.deputy(), first)? =>
        {
            UNSUPPORTED
        }
        ("clone" | "clone3" | "fork" | "vfork", _) => {
            match fork::parse(call.nr, &call.args, &current.memory()) {
                Ok(fork) => classify_fork(current, &fork, budget)?,
                Err(_) => Need::Nothing,
            }
        }
        ("exit", _) if current.is_single_threaded() => Need::Nothing,
        ("exit", _) if is_plain_exit(current)? => Need::Point((0, 0)),
        ("exit" | "shmat" | "close_range" | "vmsplice" | "pkey_alloc" | "pkey_free", _) => {
            UNSUPPORTED
        }
        // The limit would apply to the journal.
        ("setrlimit", _) if first as u32 == limits::RLIMIT_FSIZE => UNSUPPORTED,
        ("prlimit64", _) if second as u32 == limits::RLIMIT_FSIZE && third != 0 => UNSUPPORTED,
        ("execve" | "execveat", _) => before_exec(current, mode)?,
        ("exit_group", _)
            if mode == Mode::Implied
                && !current.thread().has_pending()
                && current.deputy().signals.is_empty() =>
        {
            Need::Exit
        }
        ("exit_group", _) => Need::Nothing,
        // A recovery does not apply these to the guest, so they must be repeated.
        ("personality", _) if is_mirrored(call) => UNSUPPORTED,
        _ if is_mirrored(call) => Need::Point((0, 0)),
        ("rt_sigaction", _) if may_discard_signal(current, call) => Need::Point((0, 0)),
        // A recovery would deliver these signals before the wait.
        ("ppoll" | "pselect6", _) if blocks_further_signals(current, call) => Need::Point((0, 0)),
        _ if opens_below(current, call, b"/proc/mosix/m") => Need::Commit("it uses a mailbox"),
        _ => match traces::trace(call.nr, &call.args) {
            Trace::Nothing => Need::Nothing,
            Trace::Descriptor(_) => Need::Open,
            _ if !races_with_log(current, call) && rollback::prepare_undo(current, call)? => {
                Need::Nothing
            }
            // The host serves it, and moves the offset at home without a logged request.
            Trace::Position(fd) if current.fds().get(Fd(fd)).procfs().is_some() => {
                Need::Commit("it reads a /proc file that it shares")
            }
            _ => Need::Log,
        },
    })
}

/// If exec succeeds, nothing is left to recover. But only an unprotected guest can be replaced in place,
/// which the short commands of a script need.
pub(super) fn before_exec(current: &mut Current, mode: Mode) -> io::Result<Need> {
    Ok(match mode == Mode::Implied && current.keeps_programs()? {
        true => Need::Commit("it has called exec"),
        false => Need::Nothing,
    })
}

fn is_mirrored(call: &Syscall) -> bool {
    matches!(syscall::follows(call.nr, &call.args), Follows::Same)
}

/// Whether a `sigaction` ignores a blocked signal, which the program may have seen pending.
fn may_discard_signal(current: &Current, call: &Syscall) -> bool {
    let [signo @ 1..=64, new @ (1..), ..] = call.args else {
        return false;
    };
    let signo = signo as i32;
    let ignores = |action: Vec<u8>| match word64(&action, 0) {
        abi::SIG_DFL => {
            signo == libc::SIGCONT || abi::default_action(signo) == DefaultAction::Ignore
        }
        handler => handler == abi::SIG_IGN,
    };
    let mut masks = current.threads().iter().map(Thread::mask);
    masks.any(|mask| mask & abi::bit(signo) != 0)
        && current.memory().read_vec(new, 8).is_ok_and(ignores)
}

fn blocks_further_signals(current: &Current, call: &Syscall) -> bool {
    held_back(call.nr, &call.args, &current.memory()) & !current.thread().mask() != 0
}

/// A recovery removes new file mappings, but cannot restore what they have replaced.
fn before_mapping(current: &Current, call: &Syscall) -> Need {
    let [start, len, _, flags, ..] = call.args;
    let is_unmap = call.nr == abi::SYS_MUNMAP;
    let replaced = match is_unmap || flags & (abi::MAP_FIXED | abi::MAP_FIXED_NOREPLACE) != 0 {
        true => pages(start, len),
        false => (0, 0),
    };
    // Only a plain shared mapping of a file is placed where the last point needs nothing.
    let is_special = !is_unmap && flags & abi::MAP_SHARED != 0 && flags != abi::MAP_SHARED;
    match is_special || current.is_needed_at_home(replaced) {
        true => Need::Point(replaced),
        false => Need::Nothing,
    }
}

/// Whether clearing its tid is all that a recovery must do for a thread that has exited.
pub(super) fn is_plain_exit(current: &Current) -> io::Result<bool> {
    let tid = current.tid().0;
    Ok(current.thread().deputy().base != current.stub()
        && !has_robust_mutex(tid, process::robust_list(tid)?.0, |at| at != 0))
}

pub(super) fn opens_below(current: &Current, call: &Syscall, prefix: &[u8]) -> bool {
    let start = |(path, _)| current.memory().read_vec(path, prefix.len()).ok();
    call.as_open()
        .and_then(start)
        .is_some_and(|it| it == prefix)
}

pub fn is_logged(sent: &Forwarded) -> bool {
    sent.forward.request.flags & (LOGGED | COUNTED) == LOGGED
}

/// Whether a request in flight depends on the undo list, which the next point clears. Output to a
/// terminal does not, and may block.
pub fn needs_undo(sent: &Forwarded) -> bool {
    let trace = traces::trace(sent.call.nr, &sent.call.args);
    !is_logged(sent)
        && (matches!(trace, Trace::Position(_) | Trace::Closed(_))
            || matches!(sent.call.nr, abi::SYS_OPEN | abi::SYS_OPENAT)
            || creates_private_fds(sent.call.nr)
            || sent.forward.request.flags & COUNTED != 0)
}

/// Whether a syscall only creates fds that no other process can reach, so that closing them undoes it.
pub(super) fn creates_private_fds(nr: u64) -> bool {
    matches!(
        nr as i64,
        libc::SYS_pipe | libc::SYS_pipe2 | libc::SYS_epoll_create1
    )
}

fn logged_calls<'a>(current: &'a Current) -> impl Iterator<Item = &'a Syscall> {
    let in_flight = current.threads().iter().filter_map(Thread::forwarded);
    in_flight
        .filter(|sent| is_logged(sent))
        .map(|sent| &sent.call)
}

/// Whether a logged request in flight may create an fd, which the undo list must not close.
pub fn may_allocate_fd(current: &Current) -> bool {
    #[rustfmt::skip]
    const ALLOCATE_NONE: [&str; 13] = [
        "epoll_pwait", "epoll_pwait2", "epoll_wait", "futex", "pause", "read", "readv", "recvfrom",
        "rt_sigsuspend", "rt_sigtimedwait", "sendto", "write", "writev",
    ];
    logged_calls(current).any(|it| {
        !table::find(it.nr).is_some_and(|row| ALLOCATE_NONE.contains(&row.name))
            && !syscall::waits_for_child(it.nr)
    })
}

/// Whether undoing `call` could also undo a request in flight, by closing its fd or moving its offset.
pub fn races_with_log(current: &Current, call: &Syscall) -> bool {
    may_allocate_fd(current) || logged_calls(current).any(|it| it.fd() == call.fd())
}
