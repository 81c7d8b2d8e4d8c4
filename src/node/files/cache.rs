//! The cache as the event loop sees it, and the state that it shares with the threads.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::cache::content::{Digest, Kind};
use crate::cache::renewals;
use crate::cache::service::SERVICE;
use crate::config::Paths;
use crate::node::clients::{ClientId, Clients, Message};
use crate::node::files::claims::Claims;
use crate::node::files::directory::Directory;
use crate::node::files::disk::Disk;
use crate::node::files::store::{Budget, Class, Entry, Name, Store};
use crate::node::files::{peer, session};
use crate::sys::ids::Fd;
use crate::sys::socket::Peer;
use crate::sys::{limits, room, unseen};
use crate::wire::control::{FromMosd, HomeFile};

/// A file is worth fetching whole once this many hosts have missed it.
const POPULAR: usize = 3;
/// Hosts that start this close together probably run one program, so their first miss suffices.
const SIBLING_WINDOW: Duration = Duration::from_secs(1);
const MAX_MISSES: usize = 1024;
const MAX_RENEWAL_TABLES: usize = 16;
const MAX_THREADS_PER_USER: usize = 512;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// A host does not serve its other connections while it waits for a reply.
const MAX_WAIT: Duration = Duration::from_millis(100);

pub struct FileCache {
    shared: Arc<Shared>,
    /// The hosts that have missed each file.
    misses: HashMap<Name, Vec<ClientId>>,
    /// With the uid that each serves.
    threads: Vec<(u32, JoinHandle<()>)>,
    next_expiry: Instant,
}

impl FileCache {
    pub fn new(paths: &Paths) -> FileCache {
        FileCache {
            shared: Arc::new(Shared {
                state: Mutex::default(),
                changed: Condvar::new(),
                disk: Disk::new(paths.cache()),
            }),
            misses: HashMap::new(),
            threads: Vec::new(),
            next_expiry: Instant::now(),
        }
    }

    /// `memory_mb` is the node's total memory, or 0 just after a restart.
    pub fn tick(&mut self, memory_mb: u32, now: Instant) {
        if now < self.next_expiry {
            return;
        }
        self.next_expiry = now + EXPIRY_INTERVAL;
        self.threads.retain(|it| !it.1.is_finished());
        let state = &mut *self.shared.state();
        state.memory = match memory_mb {
            0 => room::available().unwrap_or(0),
            _ => u64::from(memory_mb) << 20,
        };
        state.directory.expire(now);
        state.store.expire(now);
        if state.store.bytes() > 0 {
            state.measure();
            state.store.trim(state.budget(), now);
        }
    }

    /// Answers a request for a program, a segment or a connection to the service.
    pub fn lookup(&mut self, clients: &Clients, host: ClientId, file: HomeFile) -> Vec<Message> {
        let Some(uid) = clients.uid(host) else {
            return Vec::new();
        };
        let (name, mut replies) = ((uid, file.clone()), Vec::new());
        let fd = if file == SERVICE {
            self.start_session(host, uid).ok()
        } else if let Some(len) = file.segment_len() {
            self.shared.state().segment(name, len)
        } else {
            let fd = self
                .shared
                .state()
                .open(&name, Class::Mapped(Kind::Program));
            if fd.is_none() && self.is_popular(clients, host, name) {
                replies.push(Message::new(host, FromMosd::Popular { file: file.clone() }));
            }
            fd
        };
        replies.push(Message::new(host, FromMosd::Contents { file }).with_fd(fd));
        replies
    }

    /// Caches a program that a host has read through its deputy, and has open as `fd`.
    pub fn store(&mut self, host: Peer, file: HomeFile, fd: Fd) {
        let opened = unseen::open_plainly(format!("/proc/{}/fd/{fd}", host.pid).as_ref());
        match opened.and_then(|it| Entry::sealed(Arc::new(it), Kind::Program, None)) {
            Ok(entry) => self.shared.state().insert((host.uid, file), entry),
            Err(error) => log::debug!("file not cached: {error}"),
        }
    }

    /// Serves a connection on which another node has authenticated `uid`.
    pub fn serve_peer(&mut self, uid: u32, conn: TcpStream) -> io::Result<()> {
        self.spawn(uid, move |shared| peer::serve(shared, uid, conn))
    }

    fn start_session(&mut self, id: ClientId, uid: u32) -> io::Result<OwnedFd> {
        let (ours, theirs) = UnixStream::pair()?;
        self.spawn(uid, move |shared| {
            Ok(session::serve(shared, id, uid, &ours)?)
        })?;
        Ok(theirs.into())
    }

    fn spawn(
        &mut self,
        uid: u32,
        serve: impl FnOnce(&Shared) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        self.threads.retain(|it| !it.1.is_finished());
        if self.threads.iter().filter(|it| it.0 == uid).count() >= MAX_THREADS_PER_USER {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new()
            .name("cache".to_owned())
            .spawn(move || {
                if let Err(error) = serve(&shared) {
                    log::debug!("a connection to the cache has failed: {error}");
                }
            })?;
        self.threads.push((uid, thread));
        Ok(())
    }

    /// Records a miss. Returns whether the host should fetch the whole file for the cache.
    fn is_popular(&mut self, clients: &Clients, host: ClientId, name: Name) -> bool {
        if clients.is_outdated(host) || name.1.size > self.shared.state().memory / 32 {
            return false;
        }
        if self.misses.len() == MAX_MISSES {
            self.misses.clear();
        }
        let hosts = self.misses.entry(name).or_default();
        if hosts.len() < POPULAR && !hosts.contains(&host) {
            hosts.push(host);
        }
        hosts.len() == POPULAR || clients.has_sibling(host, SIBLING_WINDOW)
    }
}

pub(super) struct Shared {
    state: Mutex<State>,
    /// Signals the end of a claim.
    changed: Condvar,
    pub disk: Disk,
}

impl Shared {
    /// The event loop needs this lock too, so it is never held while blocking.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    /// Waits for at most [`MAX_WAIT`].
    pub(super) fn wait_while(&self, is_busy: impl Fn(&mut State) -> bool) -> MutexGuard<'_, State> {
        let result = self
            .changed
            .wait_timeout_while(self.state(), MAX_WAIT, is_busy);
        result.unwrap_or_else(PoisonError::into_inner).0
    }

    /// A file of `uid` in memory or on disk.
    pub(super) fn find(&self, uid: u32, digest: Digest) -> Option<Arc<File>> {
        let is_it = |it: &Entry| it.digest == Some(digest);
        let in_memory = self
            .state()
            .store
            .find(uid, is_it)
            .map(|it| Arc::clone(&it.1.file));
        in_memory.or_else(|| self.disk.open(uid, digest).map(Arc::new))
    }
}

#[derive(Default)]
pub(super) struct State {
    pub store: Store,
    pub claims: Claims,
    pub directory: Directory,
    /// By uid.
    renewal_tables: HashMap<u32, Arc<File>>,
    /// The node's total memory in bytes.
    memory: u64,
    /// What would have been available without the cache, when that was last measured.
    spare: u64,
}

impl State {
    pub(super) fn renewal_table(&mut self, uid: u32) -> Option<Arc<File>> {
        if !self.renewal_tables.contains_key(&uid) {
            // Hosts keep the tables that they have.
            if self.renewal_tables.len() == MAX_RENEWAL_TABLES {
                self.renewal_tables.clear();
            }
            let table = renewals::new_table().ok()?;
            self.renewal_tables.insert(uid, Arc::new(table));
        }
        self.renewal_tables.get(&uid).cloned()
    }

    /// Returns the available memory.
    fn measure(&mut self) -> u64 {
        let available = room::available().unwrap_or(self.memory).min(self.memory);
        self.spare = available + self.store.bytes();
        available
    }

    fn budget(&self) -> Budget {
        Budget {
            bytes: (self.memory / 8).min(self.spare / 4),
            entries: max_entries(),
        }
    }

    pub(super) fn insert(&mut self, name: Name, entry: Entry) {
        if self.store.bytes() == 0 {
            self.measure();
        }
        if self.store.bytes().saturating_add(entry.len) <= self.memory {
            self.store
                .insert(name, entry, self.budget(), Instant::now());
        }
    }

    /// The memory that would be left for further copies after one of `bytes`, if that fits. A tenth
    /// of what is available stays free for the processes themselves.
    pub(super) fn room_after(&mut self, bytes: u64) -> Option<u64> {
        let needed = self.claims.reserved_bytes().checked_add(bytes)?;
        let left = |available: u64| (available - available / 10).checked_sub(needed);
        left(self.measure()).or_else(|| {
            left(self.spare)?;
            self.store.shed(Instant::now());
            left(self.measure())
        })
    }

    fn open(&mut self, name: &Name, class: Class) -> Option<OwnedFd> {
        let entry = self
            .store
            .get(name, Instant::now())
            .filter(|it| it.class == class)?;
        entry.file.try_clone().ok().map(OwnedFd::from)
    }

    /// Finds or creates a segment.
    fn segment(&mut self, name: Name, len: u64) -> Option<OwnedFd> {
        let class = if name.1.is_store() {
            Class::KeyValue
        } else {
            Class::Blocks
        };
        self.open(&name, class).or_else(|| {
            self.insert(name.clone(), Entry::segment(class, len).ok()?);
            self.open(&name, class)
        })
    }
}

/// The limit on entries, and separately on claims. Each holds an fd open, and guests may take half
/// of all fds.
pub(super) fn max_entries() -> usize {
    const OTHER_FDS: usize = 24;
    ((limits::max_fds() / 2).saturating_sub(OTHER_FDS) / 2).clamp(1, 4096)
}
