//! Forwarded syscalls that a signal, a stop or a migration has interrupted.

use std::io;
use std::time::Duration;

use super::{send, wait_for_socket};
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, Forwarded, Medium, Progress};
use crate::migrate::deputy::sockets;
use crate::sys::abi::{self, EINTR, ERESTARTNOHAND};
use crate::sys::ids::Fd;
use crate::syscall::interrupted::codes::waiting_code;
use crate::syscall::{self, Resume, SHORT_PIECE};
use crate::wire::channel::{ABORTED, INTERRUPTED};

pub fn is_interruption(value: i64) -> bool {
    matches!(value, ABORTED | INTERRUPTED) || value == -i64::from(EINTR)
}

/// `value` is `ABORTED` if the syscall had not started.
pub fn on_interrupted(current: &mut Current, sent: Forwarded, value: i64) -> io::Result<Action> {
    let Forwarded { call, progress, .. } = sent;
    if value != ABORTED {
        current.thread_mut().record_wait(&call);
        current.thread_mut().starvation.reset();
    } else {
        current.thread_mut().starvation.on_preempted();
    }
    let mask = current.temporary_mask(&call);
    if progress.signalled && current.has_deliverable_under(mask.unwrap_or(current.thread().mask()))
    {
        return Ok(match mask {
            _ if progress.done > 0 => Action::Reply(progress.done as i64),
            Some(mask) => Action::Interrupt(mask),
            None if value == ABORTED => {
                use_short_pieces(current, &sent)?;
                Action::Reply(current.thread().code_before(&call))
            }
            None => Action::Reply(restart_code(current, &call)?),
        });
    }
    if current.is_leaving() || progress.migrating {
        save_progress(current, &sent)?;
        return Ok(Action::Reply(match value {
            ABORTED => current.thread().code_before(&call),
            _ => restart_code(current, &call)?,
        }));
    }
    if value == -i64::from(EINTR) && !progress.signalled && sent.was_stopped {
        // Some syscalls fail like this natively after a stop.
        return Ok(Action::Reply(value));
    }
    retry(current, sent)
}

/// Makes large writes to a stream small enough to get through between two signals.
fn use_short_pieces(current: &mut Current, sent: &Forwarded) -> io::Result<()> {
    let fd = sent.call.fd();
    let is_large = sent.forward.input.len() as u64 > SHORT_PIECE && syscall::sends(sent.call.nr);
    if !is_large
        || matches!(
            current.fds().get(fd).medium,
            Some(Medium::File | Medium::Stream)
        )
    {
        return Ok(());
    }
    if sockets::is_stream(current.deputy(), fd.arg())? {
        let socket = current.fds_mut().get_mut(fd);
        (socket.medium, socket.is_stream_socket) = (Some(Medium::Stream), true);
    }
    current.collect_signals()
}

fn retry(current: &mut Current, mut sent: Forwarded) -> io::Result<Action> {
    let (call, timeout) = (sent.call, time_left(current, &sent)?);
    if let Some(left) = timeout {
        if let (Some(wait), 0) = (syscall::socket_wait(call.nr), sent.progress.done) {
            return Ok(wait_for_socket(current, &call, wait, left));
        }
        syscall::with_time_left(call.nr, &mut sent.forward, left.as_nanos() as u64);
    }
    send(
        current,
        &call,
        sent.forward,
        Progress {
            timeout,
            signalled: false,
            ..sent.progress
        },
    )
}

/// Records how the syscall continues on the destination.
fn save_progress(current: &mut Current, sent: &Forwarded) -> io::Result<()> {
    let (nr, bytes) = (sent.call.nr, sent.progress.done);
    *current.thread_mut().continuation() = if bytes > 0 {
        Resume::Written { nr, bytes }
    } else if sent.forward.request.nr == abi::SYS_RESTART_SYSCALL {
        Resume::RestartBlock { nr }
    } else if let Some(left) = time_left(current, sent)? {
        Resume::until(nr, left)
    } else {
        return Ok(());
    };
    Ok(())
}

/// The kernel's code for an interrupted wait. With a socket timeout, `SA_RESTART` does not apply
/// (signal(7)).
fn restart_code(current: &mut Current, call: &Syscall) -> io::Result<i64> {
    let option = match call.nr {
        abi::SYS_FUTEX if call.args[3] == 0 => return Ok(-abi::ERESTARTSYS),
        abi::SYS_CONNECT => Some(abi::SO_SNDTIMEO),
        nr => syscall::socket_wait(nr).map(|wait| wait.option),
    };
    Ok(match option {
        Some(option) if socket_timeout(current, call.fd(), option)?.is_some() => -ERESTARTNOHAND,
        _ => waiting_code(call.nr),
    })
}

fn time_left(current: &mut Current, sent: &Forwarded) -> io::Result<Option<Duration>> {
    let timeout = match (sent.progress.timeout, syscall::socket_wait(sent.call.nr)) {
        (None, Some(wait)) => socket_timeout(current, sent.call.fd(), wait.option)?,
        (timeout, _) => timeout,
    };
    Ok(timeout.map(|timeout| timeout.saturating_sub(sent.sent_at.elapsed())))
}

fn socket_timeout(current: &mut Current, fd: Fd, option: u64) -> io::Result<Option<Duration>> {
    let timeout = sockets::option(current.deputy(), fd.arg(), option)?;
    current.collect_signals()?;
    Ok(timeout)
}
