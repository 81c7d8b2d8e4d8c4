//! Sets up a stream: a busy writer's host invites the reader's, and both stop using the kernel
//! object.

use std::io;
use std::time::{Duration, Instant};

use super::{forwarded_on, queued_at_home};
use crate::config::Optimization;
use crate::guest::host::Syscall;
use crate::guest::ipc::connection::Connection;
use crate::guest::ipc::mailbox::lookup::connect_to_host;
use crate::guest::ipc::stream::Streams;
use crate::guest::ipc::stream::link::DirectStream;
use crate::guest::task::{Current, FdKind, Medium, Opened, Task, padded};
use crate::sys::errno::is_cut;
use crate::sys::ids::{Fd, Pid};
use crate::sys::{abi, unix};
use crate::syscall::streams::Transfer;
use crate::syscall::{Fds, PAST_WARDEN, epoll, readiness};
use crate::wire::bridge::is_far;
use crate::wire::codec;
use crate::wire::mail::Doorway;
use crate::wire::shortcut::{End, Ends, Key, Note, Promise, Says};
use crate::wire::warden;

/// The guest is blocked meanwhile. If the nodes cannot connect, data keeps going through home.
/// Connecting takes three round trips and the attention of both mosds.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// An invitation is extended by this multiple of the warden's scan time, since the peer scans too.
const SCAN_FACTOR: u32 = 4;

impl Streams {
    /// Returns whether the kind of the fd may have changed.
    pub(super) fn set_up_if_busy(
        &self,
        current: &mut Current,
        transfer: Transfer,
    ) -> io::Result<bool> {
        if !Optimization::DirectStreams.is_enabled()
            || !current.may_bypass_gate()
            || current.control().has_unleased_copies()
        {
            return Ok(false);
        }
        let fd = Fd(transfer.fd);
        let invitation = self.links().take_invitation(fd);
        if let Some(invitation) = invitation {
            return self.accept(current, fd, &invitation).map(|()| true);
        }
        let info = current.fds().get(fd);
        let is_candidate = info.is_at_home() && info.medium != Some(Medium::File);
        if transfer.reads || !is_candidate || !(0..Fds::END).contains(&fd.0) {
            return Ok(false);
        }
        let rate = &mut current.fds_mut().get_mut(fd).writes;
        if !rate.count(transfer.known_len())
            || self.links().all.iter().any(DirectStream::is_awaited)
        {
            return Ok(false);
        }
        rate.back_off();
        let start = Instant::now();
        let Some(ends) = find_ends(current, fd)? else {
            return Ok(false);
        };
        let key = unix::random_u64();
        let mut stream = DirectStream::new(key, current.home_pid(), ends, None);
        stream.last_check.0 += start.elapsed() * SCAN_FACTOR;
        self.add(current, stream);
        self.invite(current, key).map(|()| true)
    }

    fn invite(&self, current: &mut Current, key: Key) -> io::Result<()> {
        let token = current.control().listen_for_peers();
        let Ok(token) = token else {
            return self.end(current, &[key]);
        };
        let note = self.with(key, |stream| {
            stream.note(Says::Invites {
                doorway: Doorway {
                    node: current.host().node(),
                    door: token,
                },
                inode: stream.ends.inode,
                fds: stream.ends.other_fds.clone(),
            })
        })?;
        self.links().notes.push(note);
        current.control().send_notes();
        Ok(())
    }

    fn accept(&self, current: &mut Current, fd: Fd, note: &Note) -> io::Result<()> {
        let Says::Invites {
            doorway: peer,
            inode,
            ..
        } = &note.says
        else {
            return Ok(());
        };
        if let Some(own) = current.fds().get(fd).stream() {
            if !self.with(own, |stream| stream.is_awaited())? {
                return Ok(());
            }
            // Both sides have invited, and the lower pid wins. Its first invitation may have been
            // lost.
            if Pid(note.from) > current.home_pid() {
                return self.invite(current, own);
            }
            self.end(current, &[own])?;
        }
        // This process may have shared its end since the peer's scan.
        let Some(ends) =
            find_ends(current, fd)?.filter(|ends| (ends.other, ends.inode) == (note.from, *inode))
        else {
            return Ok(());
        };
        let here = (current.host().node(), current.host().port());
        match connect_to_host(peer, here, CONNECT_TIMEOUT).and_then(Connection::new) {
            Ok(link) => {
                let stream = DirectStream::new(note.key, current.home_pid(), ends, Some(link));
                self.add(current, stream);
            }
            Err(error) => log::debug!("no direct stream to node {}: {error}", peer.node),
        }
        Ok(())
    }

    fn add(&self, task: &mut Task, mut stream: DirectStream) {
        for fd in &stream.ends.fds {
            task.fds_mut().set_kind(Fd(*fd), FdKind::Stream(stream.key));
        }
        stream.flush();
        self.links().all.push(stream);
    }

    /// Advances the handshakes. Returns false if none has started, so that home can still wait for
    /// all.
    pub(super) fn advance_all(&self, current: &mut Current, keys: &[Key]) -> io::Result<bool> {
        self.links().read_reserved();
        let mut has_started = false;
        for &key in keys {
            has_started |= self.advance(current, key)?
                && self.with(key, |stream| stream.flow.promised() > Promise::Nothing)?;
        }
        Ok(has_started)
    }

    /// Advances the handshake as far as possible. Returns false if the stream has ended.
    pub(super) fn advance(&self, current: &mut Current, key: Key) -> io::Result<bool> {
        let next = |stream: &mut DirectStream| {
            let stage = stream
                .flow
                .next_promise()
                .filter(|_| !stream.is_awaited())?;
            Some((stage, stream.ends.clone()))
        };
        while let Some((stage, ends)) = self.with(key, next)? {
            let is_reached = match stage {
                Promise::Flushed if ends.own == End::Socket => {
                    queued_at_home(current, Fd(ends.fds[0]), abi::SIOCOUTQ)? == 0
                }
                Promise::Drained => {
                    is_drained(current, &ends)? && self.open_handle(current, key, &ends)?
                }
                _ => forwarded_on(current, &ends).is_empty(),
            };
            if !is_reached {
                break;
            }
            // The peer may have ended the stream while home was queried.
            self.with(key, |stream| {
                if !stream.must_end() {
                    stream.flow.promise(stage);
                }
            })?;
            self.links().has_events = true;
            if self.with(key, |stream| stream.must_end())? {
                break;
            }
        }
        current.collect_signals()?;
        let must_end = self.with(key, |stream| stream.must_end())?;
        if must_end {
            self.end(current, &[key])?;
        }
        Ok(!must_end)
    }

    /// Opens the hidden fd for writing data back. Without one the stream must end.
    fn open_handle(&self, current: &mut Current, key: Key, ends: &Ends) -> io::Result<bool> {
        let opened = current.open_high(current.high_fds(), |deputy, _| match ends.own {
            End::Socket => {
                let reply = match is_far(ends.other) {
                    true => deputy.call_warden(warden::OpenBridge(key >> 32, Fd(ends.fds[0])))?,
                    false => deputy
                        .call_warden(warden::OpenPeer(ends.other.into(), Fd(ends.other_fds[0])))?,
                };
                let fd = reply.map_err(io::Error::from_raw_os_error)?;
                Ok(Opened::Low(fd.arg()))
            }
            // With `O_RDWR`, a write never raises `SIGPIPE`.
            _ => {
                let path = format!("/proc/self/fd/{}\0", ends.fds[0]);
                let flags = abi::O_RDWR | abi::O_NONBLOCK | abi::O_CLOEXEC | PAST_WARDEN;
                let fd = deputy.call_with(abi::SYS_OPEN, padded([0, flags]), 0, path.as_bytes())?;
                Ok(Opened::Low(fd))
            }
        });
        match opened {
            Err(error) if is_cut(&error) => Err(error),
            Ok(Some(handle)) => {
                current.fds_mut().hide(handle);
                self.with(key, |stream| stream.handle = Some(handle))?;
                log::info!(
                    "process {} has a direct stream to {}",
                    current.home_pid(),
                    ends.other
                );
                Ok(true)
            }
            _ => self.with(key, |stream| stream.flow.end()).map(|()| false),
        }
    }
}

fn is_drained(current: &mut Current, ends: &Ends) -> io::Result<bool> {
    Ok(forwarded_on(current, ends).is_empty()
        && (ends.own == End::PipeToWrite
            || queued_at_home(current, Fd(ends.fds[0]), abi::FIONREAD)? == 0))
}

/// Asks the warden who holds both ends. Returns `None` if the fd is not eligible.
fn find_ends(current: &mut Current, fd: Fd) -> io::Result<Option<Ends>> {
    let mut reply = None;
    if !current.fds().has_sent()
        && !current.is_regular_file(fd)?
        && let Ok(file) = current.deputy().call_warden(warden::StreamEnds(fd))?
    {
        reply = current.deputy().read_all(file.0)?.ok();
        current.close_at_home(file)?;
    }
    current.collect_signals()?;
    let is_plain =
        |fd: &i32| current.fds().get(Fd(*fd)).is_at_home() && !current.fds().is_hidden(Fd(*fd));
    // The handshake waits for I/O in progress, but another syscall might close or duplicate the fd.
    let is_io = |call: &Syscall| {
        readiness::waits(call.nr)
            || epoll::waits(call.nr)
            || Transfer::of(call.nr, &call.args, &current.memory_of(call.tid())).is_some()
    };
    let ends = reply.and_then(|bytes| codec::decode::<Ends>(&bytes).ok());
    Ok(ends.filter(|ends| {
        ends.fds.iter().all(is_plain) && forwarded_on(current, ends).iter().all(is_io)
    }))
}
