//! Answers the requests of one local process (`cache::service`).
//!
//! Its digests are not checked, because they affect only its own user.

use std::collections::HashSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Instant;

use crate::cache::content::{self, Content, Kind};
use crate::cache::protocol::MAX_FILES;
use crate::cache::service::{self, Reply, Request};
use crate::cache::software;
use crate::cache::{Error, STALL_TIMEOUT};
use crate::node::clients::ClientId;
use crate::node::files::cache::{Shared, State, max_entries};
use crate::node::files::claims::{Download, Work};
use crate::node::files::directory::Version;
use crate::node::files::store::{Class, Entry, Name};
use crate::sys::backing::Backing;
use crate::sys::filesystems::Filesystem;
use crate::sys::writers;

type Answer = (Reply, Option<Arc<File>>);

fn found(file: Option<Arc<File>>) -> Answer {
    (file.as_ref().map_or(Reply::Missing, |_| Reply::Found), file)
}

pub(super) fn serve(
    shared: &Shared,
    id: ClientId,
    uid: u32,
    stream: &UnixStream,
) -> Result<(), Error> {
    let mut session = Session {
        shared,
        id,
        uid,
        hashing: None,
        to_save: Vec::new(),
    };
    stream.set_write_timeout(Some(STALL_TIMEOUT))?;
    let result = session.run(stream);
    shared.update(|state| state.claims.release(id));
    if let Err(error) = shared.disk.save(uid, &session.to_save) {
        log::info!("cannot keep libraries on disk: {error}");
    }
    result
}

struct Session<'a> {
    shared: &'a Shared,
    id: ClientId,
    uid: u32,
    /// The file whose digest the process is computing.
    hashing: Option<Version>,
    /// Written to disk at the end, so that no process waits for that.
    to_save: Vec<(Content, Weak<File>)>,
}

impl<'a> Session<'a> {
    fn run(&mut self, stream: &UnixStream) -> Result<(), Error> {
        while let Ok((request, file)) = service::receive(stream) {
            for (reply, file) in self.handle(request, file)? {
                service::send(stream, &reply, file.as_deref())?;
            }
        }
        Ok(())
    }

    fn handle(&mut self, request: Request, attached: Option<File>) -> Result<Vec<Answer>, Error> {
        let (shared, id, uid) = (self.shared, self.id, self.uid);
        let attached = attached.ok_or(Error::UnexpectedMessage);
        let reply = |reply| Ok(vec![(reply, None)]);
        match request {
            Request::Digest(file, kind, len) => {
                return reply(self.digest((uid, file), kind, len, &attached?));
            }
            Request::Computed(digest) => shared.update(|state| {
                state.claims.release(id);
                if let Some(version) = self.hashing.take() {
                    state.directory.set_digest(version, digest);
                }
            }),
            Request::Claim(all) if all.len() > MAX_FILES => return Err(Error::UnexpectedMessage),
            Request::Claim(all) => return Ok(self.claim_all(&all)),
            Request::Lock(file) => {
                let work = Work::Fetch((uid, file));
                return reply(self.lock(&mut self.wait_for(&work), work));
            }
            Request::Reserve(bytes) => return reply(self.reserve(bytes)),
            Request::Fits(bytes) => {
                let room = shared.state().room_after(bytes);
                return reply(room.map_or(Reply::NoRoom, |_| Reply::Granted));
            }
            Request::Renew => shared.state().claims.renew(id, Instant::now()),
            Request::Release => shared.update(|state| state.claims.release(id)),
            Request::Find(digest) => return Ok(vec![found(shared.find(uid, digest))]),
            Request::Get(file) => {
                let mut state = shared.state();
                let entry = state.store.get(&(uid, file), Instant::now());
                return Ok(vec![found(entry.map(|it| Arc::clone(&it.file)))]);
            }
            Request::Insert {
                content,
                is_downloaded,
            } => self.insert(content, attached?, is_downloaded)?,
            Request::Renewals => return Ok(vec![found(shared.state().renewal_table(uid))]),
            Request::Identify(inode) => return Ok(vec![self.identify(inode)]),
            Request::Route(node, digests) => {
                let route = |it| shared.state().directory.route((uid, it), node);
                return reply(Reply::Peers(digests.into_iter().map(route).collect()));
            }
            Request::Forget(node, digests) => {
                for digest in digests {
                    shared.state().directory.forget((uid, digest), node);
                }
            }
        }
        Ok(Vec::new())
    }

    fn wait_for(&self, work: &Work) -> MutexGuard<'a, State> {
        self.shared
            .wait_while(|state| state.claims.is_busy(work, self.id, Instant::now()))
    }

    fn lock(&self, state: &mut State, work: Work) -> Reply {
        if state.claims.is_busy(&work, self.id, Instant::now()) {
            return Reply::Busy;
        }
        if state.claims.count() < max_entries() {
            state.claims.grant(work, self.id, None);
        }
        Reply::Granted
    }

    fn digest(&mut self, name: Name, kind: Kind, len: u64, file: &File) -> Reply {
        self.hashing = None;
        let (work, mut watch) = (Work::Hash(name.clone()), None);
        if kind == Kind::Data {
            let watches = self.shared.state().directory.watches(Instant::now());
            watch = watches
                .filter(|_| self.shows_changes(file))
                .and_then(|it| it.add(file));
            if watch.is_none() {
                return Reply::Granted;
            }
        }
        let (version, mut state) = (Version { name, len, watch }, self.wait_for(&work));
        if let Some(digest) = state.directory.digest(&version) {
            return Reply::Digest(digest);
        }
        self.hashing = Some(version);
        self.lock(&mut state, work)
    }

    /// Whether each change to a data file will end its watch or alter its change time. Without a lease,
    /// or on another machine, it may have a writer that inotify does not report.
    fn shows_changes(&self, file: &File) -> bool {
        file.metadata().is_ok_and(|status| {
            let is_leased = (self.uid == 0 || status.uid() == self.uid)
                && Filesystem::of(file).is_ok_and(Filesystem::is_local);
            is_leased
                || writers::is_settled(&status)
                    && writers::stores_update_ctime(file)
                    && !writers::may_change_unseen(file)
        })
    }

    /// Claims all files at once, so that one process receives them in one batch.
    fn claim_all(&self, all: &[Content]) -> Vec<Answer> {
        let Some(last) = all.last() else {
            return Vec::new();
        };
        let mut state = self.wait_for(&Work::Fetch((self.uid, last.file.clone())));
        let (mut room, mut seen) = (None, HashSet::new());
        all.iter()
            .map(|it| match seen.insert(&it.file) {
                true => self.claim(&mut state, it, &mut room),
                false => (Reply::NoRoom, None),
            })
            .collect()
    }

    /// `room` is the free memory, once it has been measured.
    fn claim(&self, state: &mut State, content: &Content, room: &mut Option<u64>) -> Answer {
        let (name, now) = ((self.uid, content.file.clone()), Instant::now());
        let (digest, len) = (content.digest, content.len);
        if let Some(entry) = state
            .store
            .get(&name, now)
            .filter(|it| it.digest == Some(digest))
        {
            return (Reply::Found, Some(Arc::clone(&entry.file)));
        }
        let work = Work::Fetch(name);
        if state.claims.is_busy(&work, self.id, now) {
            return (Reply::Busy, None);
        }
        *room = room
            .and_then(|it| it.checked_sub(len))
            .or_else(|| state.room_after(len));
        match Backing::new().and_then(|it| it.file()).map(Arc::new) {
            Ok(file) if room.is_some() && state.claims.count() < max_entries() => {
                let download = Download {
                    digest,
                    file: Arc::clone(&file),
                };
                state.claims.grant(work, self.id, Some((download, len)));
                (Reply::Granted, Some(file))
            }
            _ => (Reply::NoRoom, None),
        }
    }

    fn reserve(&self, bytes: u64) -> Reply {
        let mut state = self.shared.state();
        if state.room_after(bytes).is_none() {
            return Reply::NoRoom;
        }
        state.claims.reserve(self.id, bytes);
        Reply::Granted
    }

    fn insert(&mut self, content: Content, file: File, is_downloaded: bool) -> Result<(), Error> {
        if content.len > file.metadata()?.len() {
            return Err(Error::UnexpectedMessage);
        }
        let (name, file) = ((self.uid, content.file.clone()), Arc::new(file));
        let entry = Entry::sealed(Arc::clone(&file), content.kind, Some(content.digest))?;
        self.shared.update(|state| {
            state.claims.finish(&Work::Fetch(name.clone()));
            state.insert(name, entry);
        });
        let is_code = content.kind == Kind::Program
            && (content::loadable_len(&file).is_some() || software::is_pack(&file));
        if is_downloaded && is_code && self.to_save.len() < MAX_FILES {
            self.to_save.push((content, Arc::downgrade(&file)));
        }
        Ok(())
    }

    fn identify(&self, inode: u64) -> Answer {
        let state = self.shared.state();
        if let Some((name, entry)) = state.store.find(self.uid, |it| it.inode == inode)
            && let Class::Mapped(kind) = entry.class
        {
            let reply = Reply::Entry(name.1.clone(), kind, entry.digest);
            return (reply, Some(Arc::clone(&entry.file)));
        }
        (Reply::Missing, None)
    }
}
