//! Ends a stream, and writes its unread data back to the pipe or socket at home.

use std::io;
use std::time::{Duration, Instant};

use super::queued_at_home;
use crate::guest::control::MigrationRequest;
use crate::guest::ipc::stream::Streams;
use crate::guest::ipc::stream::epoll_wait::rearm_epoll;
use crate::guest::ipc::stream::link::{DirectStream, IDLE_TIMEOUT};
use crate::guest::task::{Current, FdKind, Task, ThreadIndex, padded};
use crate::image::format::calls::Calls;
use crate::mail::flow::Unread;
use crate::migrate::deputy::{Deputy, Meanwhile, checked};
use crate::sys::abi::{self, EAGAIN};
use crate::sys::ids::Fd;
use crate::sys::poll::Source;
use crate::wire::bridge::is_far;
use crate::wire::frame::to_frame;
use crate::wire::shortcut::{End, Ends, Key, MOST_ROOM};

/// Whole pages, so that a pipe can be filled completely.
const WRITE_SIZE: usize = 256 << 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether data sent over a bridge has reached the peer's socket.
enum Delivery {
    Done,
    Failed,
    Unknown,
}

impl Streams {
    pub fn end_all(&self, current: &mut Current) -> io::Result<()> {
        self.end(current, &self.keys(|_| true))
    }

    pub(super) fn end(&self, current: &mut Current, keys: &[Key]) -> io::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        // A stopped deputy must not offer to write data back: the peer would wait for it.
        current.try_home(abi::SYS_GETPID, [])?;
        for key in keys {
            self.end_one(current, *key)?;
        }
        // During a migration, the signals become part of the image instead.
        match current.thread().is_in_ptrace_stop() && current.is_leaving() {
            true => Ok(()),
            false => current.collect_signals(),
        }
    }

    fn end_one(&self, current: &mut Current, key: Key) -> io::Result<()> {
        self.links().cancel_reservations();
        self.with(key, |stream| stream.flow.end())?;
        let unread = self.wait_for_peer(current, key)?;
        let (ends, handle) = self.with(key, |stream| (stream.ends.clone(), stream.handle))?;
        if let Some(handle) = handle {
            self.write_back(current, key, &ends, handle, unread)?;
            current.close_at_home(handle)?;
            current.fds_mut().unhide(handle);
        }
        if let Some(watch) = &ends.watch {
            rearm_epoll(current.deputy(), watch)?;
        }
        let ended = self.links().remove(key);
        let (carried, stage) = ended
            .map(|stream| (stream.flow.carried(), stream.flow.promised()))
            .unwrap_or_default();
        self.links().has_events = true;
        current.control().send_notes();
        log::debug!(
            "a direct stream of {} ended after {carried} bytes, at stage {stage:?}",
            current.home_pid()
        );
        for fd in ends.fds.into_iter().map(Fd) {
            current.fds_mut().set_kind(fd, FdKind::Home);
            current
                .fds_mut()
                .get_mut(fd)
                .writes
                .on_stream_closed(carried);
        }
        Ok(())
    }

    fn wait_for_peer(&self, current: &mut Current, key: Key) -> io::Result<Unread> {
        loop {
            if let Some(unread) = self.with(key, |stream| stream.flow.rest())? {
                return Ok(unread);
            }
            let mut sources = vec![current.deputy().source().to_read()];
            sources.extend(self.links().sources().map(Source::to_read));
            if current
                .shared_control()
                .wait(&sources, Some(RETRY_INTERVAL))?[0]
            {
                // Consume the signal, or fail if the process has exited.
                current.try_home(abi::SYS_GETPID, [])?;
            }
            current.control().serve_peers(|_| true);
        }
    }

    fn write_back(
        &self,
        current: &mut Current,
        key: Key,
        ends: &Ends,
        handle: Fd,
        mut unread: Unread,
    ) -> io::Result<()> {
        let fd = Fd(ends.fds[0]);
        if ends.own != End::Socket && !self.with(key, |stream| stream.flow.is_over())? {
            append_foreign_data(current, handle, &mut unread)?;
        }
        if is_far(ends.other) {
            write_at_home(current.deputy(), fd, ends.own, &unread.outgoing)?;
            return self.write_back_by_bridge(current, key, fd, handle, &unread.incoming);
        }
        let written = match unread.is_begun && !unread.incoming.is_empty() {
            true => queued_at_home(current, fd, abi::FIONREAD)? as usize,
            false => 0,
        };
        let outgoing = if ends.own == End::Socket { fd } else { handle };
        write_at_home(current.deputy(), outgoing, ends.own, &unread.outgoing)?;
        write_at_home(
            current.deputy(),
            handle,
            ends.own,
            unread.incoming.get(written..).unwrap_or_default(),
        )
    }

    /// Has the peer's home node write `incoming` to the socket that is connected to `fd`.
    fn write_back_by_bridge(
        &self,
        current: &mut Current,
        key: Key,
        fd: Fd,
        bridge: Fd,
        incoming: &[u8],
    ) -> io::Result<()> {
        // An unreachable peer is also reported as gone.
        let is_gone = self.with(key, |stream| stream.flow.is_gone())?;
        if incoming.is_empty() && !is_gone {
            return Ok(());
        }
        match send_on_bridge(current.deputy(), bridge, incoming)? {
            Delivery::Done => Ok(()),
            Delivery::Failed if !is_gone => self.with(key, |stream| stream.flow.forget_unread()),
            Delivery::Failed | Delivery::Unknown => {
                let pid = current.home_pid();
                log::warn!("connection of process {pid} reset: the peer's home node was lost");
                reset(current.deputy(), fd)
            }
        }
    }

    pub fn deadline(&self, task: &Task) -> Option<Instant> {
        if self.links().has_events {
            return Some(Instant::now());
        }
        let oldest = self
            .links()
            .all
            .iter()
            .map(|stream| stream.last_check.0)
            .min()?;
        teardown_thread(task).map(|_| oldest + IDLE_TIMEOUT)
    }

    /// Ends streams that are idle, ended by the peer, or written to at home by a third process.
    ///
    /// Returns a migration request if all deputies are blocked, perhaps on the very data to write
    /// back.
    pub fn end_idle(&self, task: &mut Task) -> io::Result<Option<MigrationRequest>> {
        let now = Instant::now();
        let is_due = |stream: &DirectStream| {
            stream.flow.is_over() || stream.last_check.0 + IDLE_TIMEOUT <= now
        };
        while let Some(&key) = self.keys(is_due).first() {
            let Some(index) = teardown_thread(task) else {
                let owes_data = |stream: &DirectStream| {
                    stream.flow.is_over()
                        && stream
                            .flow
                            .rest()
                            .is_some_and(|unread| !unread.outgoing.is_empty())
                };
                let may_migrate =
                    !task.has_ended() && !task.migration().has_begun() && !task.is_stopped();
                return Ok((may_migrate && !self.keys(owes_data).is_empty())
                    .then_some(MigrationRequest::HOME));
            };
            let (is_active, may_get_data, fd) = self.with(key, |stream| {
                let (_, before) =
                    std::mem::replace(&mut stream.last_check, (now, stream.flow.progress()));
                let is_active = !stream.must_end() && stream.flow.progress() > before;
                // Until it is open, data at home may be the peer's.
                let may_get_data = stream.flow.is_open() && stream.ends.own != End::PipeToWrite;
                (is_active, may_get_data, Fd(stream.ends.fds[0]))
            })?;
            let current = &mut task.current(index);
            if !is_active || may_get_data && queued_at_home(current, fd, abi::FIONREAD)? > 0 {
                self.end(current, &[key])?;
            }
        }
        Ok(None)
    }
}

fn teardown_thread(task: &Task) -> Option<ThreadIndex> {
    task.idle_thread()
        .filter(|_| !task.has_ended() && !task.is_leaving() && !task.is_stopped())
}

/// Moves a third process's data behind the unread data, which may start in the middle of a line.
fn append_foreign_data(current: &mut Current, handle: Fd, unread: &mut Unread) -> io::Result<()> {
    let Some(data) = [&mut unread.outgoing, &mut unread.incoming]
        .into_iter()
        .find(|data| !data.is_empty())
    else {
        return Ok(());
    };
    let mut left = u64::from(queued_at_home(current, handle, abi::FIONREAD)?);
    while left > 0 {
        let len = left.min(WRITE_SIZE as u64);
        let (count @ 1.., bytes) =
            current
                .deputy()
                .call_out(abi::SYS_READ, padded([handle.arg(), 0, len]), 1, len)?
        else {
            break;
        };
        data.extend(bytes.into_iter().take(count as usize));
        left = left.saturating_sub(count as u64);
    }
    Ok(())
}

/// Executes `write`, `sendto` or `connect`, and retries after `EINTR`. The inner error is the
/// syscall's.
fn call_with_data(
    deputy: &mut Deputy,
    nr: u64,
    fd: Fd,
    data: &[u8],
    flags: u64,
) -> io::Result<io::Result<u64>> {
    let data = &data[..data.len().min(WRITE_SIZE)];
    let args = padded([fd.arg(), 0, data.len() as u64, flags]);
    loop {
        match checked(deputy.try_call_with(nr, args, 1, data)?) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return Ok(result),
        }
    }
}

/// There is space for the data unless a third process has used it.
fn write_at_home(deputy: &mut Deputy, fd: Fd, end: End, mut data: &[u8]) -> io::Result<()> {
    // Time spent waiting for the network does not count.
    let mut waited = Duration::ZERO;
    let (nr, flags) = match end {
        End::Socket => (abi::SYS_SENDTO, abi::MSG_NOSIGNAL | abi::MSG_DONTWAIT),
        _ => (abi::SYS_WRITE, 0),
    };
    while !data.is_empty() {
        match call_with_data(deputy, nr, fd, data, flags)? {
            Ok(len) => data = &data[len as usize..],
            // No reader is left.
            Err(error) if error.raw_os_error() != Some(EAGAIN) => break,
            Err(_) if waited < WRITE_TIMEOUT => {
                deputy.raw_call(
                    abi::SYS_FCNTL,
                    padded([fd.arg(), abi::F_SETPIPE_SZ, MOST_ROOM]),
                )?;
                std::thread::sleep(RETRY_INTERVAL);
                waited += RETRY_INTERVAL;
            }
            Err(_) => {
                return Err(io::Error::other(
                    "no buffer space on the home node for the data that it wrote",
                ));
            }
        }
    }
    Ok(())
}

fn send_on_bridge(deputy: &mut Deputy, bridge: Fd, data: &[u8]) -> io::Result<Delivery> {
    let mut rest = &to_frame(data)[..];
    while !rest.is_empty() {
        match call_with_data(deputy, abi::SYS_SENDTO, bridge, rest, abi::MSG_NOSIGNAL)? {
            Ok(len) => rest = &rest[len as usize..],
            Err(_) => return Ok(Delivery::Failed),
        }
    }
    loop {
        let (len, _) = deputy.call_out(abi::SYS_READ, padded([bridge.arg(), 0, 1]), 1, 1)?;
        match checked(len).map_err(|error| error.kind()) {
            Ok(1) => return Ok(Delivery::Done),
            Err(io::ErrorKind::Interrupted) => {}
            // The other end was closed with the data unread.
            Err(io::ErrorKind::ConnectionReset) => return Ok(Delivery::Failed),
            _ => return Ok(Delivery::Unknown),
        }
    }
}

/// Connects to `AF_UNSPEC`, so that both programs get an error rather than a gap in the data.
fn reset(deputy: &mut Deputy, fd: Fd) -> io::Result<()> {
    call_with_data(deputy, abi::SYS_CONNECT, fd, &[0; 16], 0).map(drop)
}
