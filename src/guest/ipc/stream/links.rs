//! All direct streams of a guest. The control endpoint serves them while the host is blocked.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::guest::control::Peers;
use crate::guest::fastpath::{ControlBlock, SocketState};
use crate::guest::host::lock;
use crate::guest::ipc::connection::Connection;
use crate::guest::ipc::stream::link::{DirectStream, IDLE_TIMEOUT, Link};
use crate::sys::ids::Fd;
use crate::sys::poll::Source;
use crate::wire::shortcut::{Key, Note, Remark, Says};

/// How long the data of a dead process is still sent.
const LINGER: Duration = Duration::from_secs(10);

const MAX_INVITATIONS: usize = 16;

#[derive(Default)]
pub struct Links {
    pub all: Vec<DirectStream>,
    pub invitations: Vec<(Instant, Note)>,
    /// Notes for delegated streams.
    deferred: Vec<Note>,
    /// To be routed through the home node.
    pub notes: Vec<Note>,
    /// Blocked syscalls must be retried.
    pub(super) has_events: bool,
}

impl Links {
    pub fn get(&mut self, key: Key) -> Option<&mut DirectStream> {
        self.all.iter_mut().find(|stream| stream.key == key)
    }

    pub fn move_to_back(&mut self, key: Key) {
        self.all.sort_by_key(|stream| stream.key == key);
    }

    /// Whether a peer has ended a stream.
    pub fn has_ended(&self) -> bool {
        self.all.iter().any(|stream| stream.flow.is_over()) || !self.deferred.is_empty()
    }

    pub fn read_reserved(&mut self) {
        for stream in self
            .all
            .iter_mut()
            .filter(|stream| stream.reserved_until.is_some())
        {
            if stream.flow.readable(1).is_empty() {
                stream.receive();
            }
        }
    }

    pub fn cancel_reservations(&mut self) {
        self.all
            .iter_mut()
            .for_each(|stream| stream.reserved_until = None);
    }

    pub fn sources(&self) -> impl Iterator<Item = Source> {
        self.all.iter().filter_map(DirectStream::source)
    }

    pub fn deadline(&self) -> Option<Instant> {
        let times = self
            .all
            .iter()
            .flat_map(|stream| [stream.send_at, stream.reserved_until]);
        times.flatten().min()
    }

    pub fn serve(&mut self, is_readable: bool) {
        for stream in &mut self.all {
            stream
                .reserved_until
                .take_if(|until| *until <= Instant::now());
            self.has_events |= is_readable && stream.source().is_some() && stream.receive();
            self.notes.extend(stream.send_due(Instant::now()));
        }
    }

    pub fn reclaim(&mut self, key: Key, returned: &SocketState, block: &ControlBlock) {
        let Some(stream) = self.get(key) else {
            return;
        };
        if let Link::Open(connection) = &mut stream.link {
            connection.reclaim(returned);
            stream.reserved_until = connection.reserved_until();
        }
        let (read, log) = ((returned.tally.text, returned.tally.heard), |range| {
            block.read(range).ok()
        });
        if stream
            .flow
            .program_has(read, returned.logged.clone(), log)
            .is_err()
        {
            stream.fail(&io::ErrorKind::InvalidData.into());
        }
        let must_read = !returned.unread.is_empty() || returned.has_only_sent();
        if must_read || returned.is_broken {
            stream.receive();
        }
        stream.flush();
        for note in std::mem::take(&mut self.deferred) {
            self.on_note(note);
        }
    }

    /// Only one invitation is outstanding at a time.
    pub fn accept(&mut self, fd: OwnedFd) {
        if let Some(stream) = self.all.iter_mut().find(|stream| stream.is_awaited()) {
            stream.link = Link::Awaited(Connection::new(fd).ok());
        }
    }

    pub fn on_note(&mut self, note: Note) {
        let Says::Remark(frame) = note.says else {
            self.invitations
                .retain(|(at, _)| at.elapsed() < IDLE_TIMEOUT);
            if self.invitations.len() < MAX_INVITATIONS {
                self.invitations.push((Instant::now(), note));
            }
            return;
        };
        self.has_events = true;
        match self
            .get(note.key)
            .filter(|stream| stream.ends.other == note.from)
        {
            Some(stream) if stream.is_delegated() => self.deferred.push(note),
            Some(stream) => {
                // Data still on the link must not count once this side has reported its total.
                stream.link = Link::Broken;
                if stream.flow.hear(frame, &[]).is_err() {
                    log::warn!(
                        "unexpected message from the host of process {}: {frame:?}",
                        note.from
                    );
                }
                stream.flush();
            }
            None if note.asks() => self.notes.push(note.answered(Remark::LONG_OVER)),
            None => {}
        }
    }

    pub fn take_invitation(&mut self, fd: impl Into<Fd>) -> Option<Note> {
        let fd = fd.into();
        let is_for = |(at, note): &(Instant, Note)| {
            matches!(&note.says, Says::Invites { fds, .. } if fds.contains(&fd.0))
                && at.elapsed() < IDLE_TIMEOUT
        };
        let at = self.invitations.iter().position(is_for)?;
        Some(self.invitations.remove(at).1)
    }

    /// Tells the peer that the unread data is back at home.
    pub fn remove(&mut self, key: Key) -> Option<DirectStream> {
        let at = self.all.iter().position(|stream| stream.key == key)?;
        let mut stream = self.all.remove(at);
        if let Some(frame) = stream.flow.over() {
            frame.encode(&mut stream.flow.out);
            stream.flush();
            if let Link::Broken = stream.link {
                self.notes.push(stream.note(Says::Remark(frame)));
            }
        }
        Some(stream)
    }

    /// Delivers what a dead guest has written.
    pub fn abandon(&mut self) {
        for mut stream in self.all.drain(..) {
            if let Link::Open(mut connection) = stream.link {
                Remark::Gone.encode(&mut stream.flow.out);
                connection.output().append(&mut stream.flow.out);
                if let Err(error) = connection.finish(LINGER) {
                    log::debug!("cannot flush a direct stream of {}: {error}", stream.pid);
                }
            }
        }
    }
}

impl Peers for Mutex<Links> {
    fn sources(&self) -> Vec<Source> {
        lock(self).sources().collect()
    }

    fn deadline(&self) -> Option<Instant> {
        lock(self).deadline()
    }

    fn serve(&self, is_ready: &dyn Fn(Source) -> bool) {
        let mut links = lock(self);
        let is_readable = links.sources().any(is_ready);
        links.serve(is_readable);
    }

    fn accept(&self, socket: OwnedFd) {
        lock(self).accept(socket);
    }

    fn on_note(&self, note: Note) {
        lock(self).on_note(note);
    }

    fn take_notes(&self) -> Vec<Note> {
        std::mem::take(&mut lock(self).notes)
    }
}
