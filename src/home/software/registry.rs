//! Watches every entry of the manifest, and records when it stops being true.
//!
//! A file has a watch of its own, because that of its directory misses changes through other hard
//! links. inotify does not report stores through a mapping, but it reports the open that precedes
//! them. A file that has been opened is therefore checked for writers. Entries on shared storage are
//! also polled.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::inotify::WatchFlags;

use super::polling::{Outdated, Polling};
use super::watches::{ON_NAMES, Subscriber, Watch};
use super::writers::WriterCheck;
use crate::cache::software::{Change, EntryId, ServiceFd};
use crate::sys::file_status::{encode_stat, have_mounts_changed};
use crate::sys::openers::own_path;
use crate::sys::{filesystems, limits};

const MOUNTS: &str = "/proc/self/mountinfo";
/// A new host receives all changes in one frame.
const MAX_ENTRIES: u32 = 200_000;
const MAX_TOUCHES: usize = 20_000;
const FREE_RENEWALS: u32 = 8;
const RENEWAL_DELAY: Duration = Duration::from_millis(100);

const ON_ITSELF: WatchFlags = WatchFlags::ATTRIB
    .union(WatchFlags::MOVE_SELF)
    .union(WatchFlags::DELETE_SELF);
const ON_WRITES: WatchFlags = WatchFlags::MODIFY.union(WatchFlags::CLOSE_WRITE);
const ON_DATA: WatchFlags = ON_WRITES.union(WatchFlags::OPEN).union(WatchFlags::ACCESS);

struct Watched {
    id: EntryId,
    watch: Watch,
    state: State,
}

enum State {
    /// With the ID of its listing, and whether that has been touched.
    Directory(Option<(EntryId, bool)>),
    Local(LocalFile),
    /// A file on shared storage whose contents were sent.
    Sent,
    /// A link, or a file on shared storage of which only the status was sent.
    Closed,
}

/// What lets the entry of a local file outlast opens for reading.
pub(super) struct LocalFile {
    /// The file stays open only if its contents were sent.
    pub opened: Option<Arc<File>>,
    /// The `struct stat` that was sent.
    pub stat: Vec<u8>,
    pub writers: WriterCheck,
}

pub(super) struct Registry {
    watches: Subscriber,
    mounts: File,
    /// The contents of `mounts` at the last check.
    mount_table: Vec<u8>,
    /// By normalized path. Strings compare much faster than paths.
    entries: BTreeMap<OsString, Watched>,
    paths: HashMap<Watch, Vec<PathBuf>>,
    /// How many entries each path has had, and when the last was made.
    added: HashMap<OsString, (u32, Instant)>,
    /// The watches of files that have been opened or read since they were last checked.
    used: BTreeSet<Watch>,
    /// The files behind all [`ServiceFd`]s.
    kept: Vec<Arc<File>>,
    polling: Polling,
    changes: Vec<Change>,
    touches: usize,
    next_id: u32,
}

impl Registry {
    pub(super) fn new(watches: Subscriber) -> io::Result<Registry> {
        Ok(Registry {
            watches,
            mounts: File::open(MOUNTS)?,
            mount_table: fs::read(MOUNTS)?,
            entries: BTreeMap::new(),
            paths: HashMap::new(),
            added: HashMap::new(),
            used: BTreeSet::new(),
            kept: Vec::new(),
            polling: Polling::default(),
            changes: Vec::new(),
            touches: 0,
            next_id: 0,
        })
    }

    pub(super) fn changes(&self) -> &[Change] {
        &self.changes
    }

    pub(super) fn has(&self, path: &Path) -> bool {
        self.entries.contains_key(path.as_os_str())
    }

    pub(super) fn has_contents(&self, path: &Path) -> bool {
        match self.state(path) {
            Some(State::Local(file)) => file.opened.is_some(),
            state => matches!(state, Some(State::Sent)),
        }
    }

    pub(super) fn has_listing(&self, path: &Path) -> bool {
        matches!(self.state(path), Some(State::Directory(Some((_, false)))))
    }

    pub(super) fn has_directory(&self, path: &Path) -> bool {
        matches!(self.state(path), Some(State::Directory(_)))
    }

    fn state(&self, path: &Path) -> Option<&State> {
        Some(&self.entries.get(path.as_os_str())?.state)
    }

    /// The `add` functions start to watch. What the caller reads afterwards holds until it is revoked.
    pub(super) fn add_directory(&mut self, path: &Path, opened: &File) -> Option<EntryId> {
        self.add(path, &own_path(opened), ON_NAMES, State::Directory(None))
    }

    pub(super) fn add_link(&mut self, path: &Path) -> Option<EntryId> {
        let flags = WatchFlags::DONT_FOLLOW | WatchFlags::MODIFY;
        self.add(path, path, flags, State::Closed)
    }

    /// On shared storage, no lease shows whether an open was that of a writer.
    pub(super) fn add_file(
        &mut self,
        path: &Path,
        opened: &File,
        is_shared: bool,
    ) -> Option<EntryId> {
        let events = if is_shared { ON_WRITES } else { ON_DATA };
        self.add(path, &own_path(opened), events, State::Closed)
    }

    pub(super) fn add_listing(&mut self, path: &Path, opened: &File) -> Option<EntryId> {
        // A new modification time alone is reported like a write.
        let flags = WatchFlags::MODIFY | ON_ITSELF;
        let watch = self.watches.add(&own_path(opened), flags)?;
        let id = self.new_id(&path.join(".listing"))?;
        let entry = self
            .entries
            .get_mut(path.as_os_str())
            .filter(|it| it.watch == watch)?;
        let old = std::mem::replace(&mut entry.state, State::Directory(Some((id, false))));
        if let State::Directory(Some((old, _))) = old {
            self.changes.push(Change::Revoked(old));
        }
        Some(id)
    }

    fn add(&mut self, path: &Path, via: &Path, on: WatchFlags, state: State) -> Option<EntryId> {
        self.revoke(path);
        if path.parent().is_some_and(|it| !self.has_directory(it)) {
            return None;
        }
        let id = self.new_id(path)?;
        let watch = self.watches.add(via, on | ON_ITSELF)?;
        self.paths.entry(watch).or_default().push(path.to_owned());
        self.entries
            .insert(path.into(), Watched { id, watch, state });
        Some(id)
    }

    /// A path that keeps changing gets a new entry ever more rarely.
    fn new_id(&mut self, path: &Path) -> Option<EntryId> {
        let now = Instant::now();
        let (count, last) = self.added.entry(path.into()).or_insert((0, now));
        let delay = count.checked_sub(FREE_RENEWALS);
        let is_due = delay.is_none_or(|it| now >= *last + RENEWAL_DELAY * (1 << it.min(16)));
        (is_due && self.next_id < MAX_ENTRIES).then(|| {
            (*count, *last) = (*count + 1, now);
            self.next_id += 1;
            EntryId(self.next_id)
        })
    }

    /// Keeps a file open until the job ends, unless the service has used half of its fds.
    pub(super) fn keep(&mut self, file: &Arc<File>) -> Option<ServiceFd> {
        ((file.as_raw_fd() as usize) < limits::max_fds() / 2).then(|| {
            self.kept.push(Arc::clone(file));
            ServiceFd(file.as_raw_fd())
        })
    }

    pub(super) fn set_local(&mut self, path: &Path, file: LocalFile) {
        if let Some(entry) = self.entries.get_mut(path.as_os_str()) {
            entry.state = State::Local(file);
        }
    }

    pub(super) fn set_sent(&mut self, path: &Path) {
        if let Some(entry) = self.entries.get_mut(path.as_os_str()) {
            entry.state = State::Sent;
        }
    }

    /// See [`Polling::add`].
    pub(super) fn poll(&mut self, path: &Path, status: &Metadata, has_version: bool) {
        self.polling.add(path, status, has_version);
    }

    /// See [`Polling::is_full`].
    pub(super) fn polls_many(&self) -> bool {
        self.polling.is_full()
    }

    /// See [`Polling::is_blocked`].
    pub(super) fn is_storage_blocked(&self) -> bool {
        self.polling.is_blocked()
    }

    fn revoke_listing(&mut self, directory: &Path) {
        if let Some(State::Directory(listing)) = self
            .entries
            .get_mut(directory.as_os_str())
            .map(|it| &mut it.state)
        {
            (self.changes).extend(listing.take().map(|(id, _)| Change::Revoked(id)));
        }
    }

    /// Revokes a path and everything below it.
    pub(super) fn revoke(&mut self, root: &Path) {
        let below = root.join("").into_os_string();
        let later = self.entries.range(below.clone()..).map(|it| it.0);
        let inside = later.take_while(|it| it.as_bytes().starts_with(below.as_bytes()));
        for path in Vec::from_iter(
            [root]
                .into_iter()
                .chain(inside.map(Path::new))
                .map(Path::to_owned),
        ) {
            let Some(Watched { id, watch, state }) = self.entries.remove(path.as_os_str()) else {
                continue;
            };
            self.changes.push(Change::Revoked(id));
            self.polling.remove(&path);
            if let State::Directory(Some((listing, _))) = state {
                self.changes.push(Change::Revoked(listing));
            }
            let others = self.paths.entry(watch).or_default();
            others.retain(|it| *it != path);
            if others.is_empty() {
                self.paths.remove(&watch);
                self.watches.remove(watch);
            }
        }
    }

    /// Call after adding entries. A mount may have come and gone meanwhile.
    pub(super) fn end_survey(&mut self) {
        if have_mounts_changed(&self.mounts) {
            self.on_mount_change();
            self.revoke("/".as_ref());
        }
    }

    fn on_mount_change(&mut self) {
        let table = fs::read(MOUNTS).unwrap_or_default();
        if table.is_empty() || self.mount_table.is_empty() {
            self.revoke("/".as_ref());
        }
        let old = std::mem::replace(&mut self.mount_table, table);
        for point in filesystems::changed_mount_points(&old, &self.mount_table) {
            self.revoke(&PathBuf::from_iter(point.components()));
        }
    }

    /// Records every change that was complete when this was called.
    pub(super) fn synchronize(&mut self) {
        if have_mounts_changed(&self.mounts) {
            self.on_mount_change();
        }
        for outdated in self.polling.compare() {
            match outdated {
                Outdated::Entry(path) => self.revoke(&path),
                Outdated::Listing(path) => self.revoke_listing(&path),
            }
        }
        self.read_events();
        for watch in std::mem::take(&mut self.used) {
            for path in self.paths.get(&watch).cloned().unwrap_or_default() {
                if !self.is_unchanged(&path, watch) {
                    self.revoke(&path);
                }
            }
        }
        // A writer may have closed its file just before the check.
        self.read_events();
    }

    /// Whether the entry of a file that has been opened or read is still true.
    fn is_unchanged(&self, path: &Path, watch: Watch) -> bool {
        let Some(State::Local(known)) = self.state(path) else {
            return false;
        };
        let is_same = |it: io::Result<Metadata>| it.is_ok_and(|it| encode_stat(&it) == known.stat);
        if let Some(file) = &known.opened {
            return known.writers.passes(file) && is_same(file.metadata());
        }
        // The path may lead to another file by now, even to a FIFO.
        let reopen = || {
            let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
            let file = File::options().read(true).custom_flags(flags).open(path);
            file.ok().filter(|it| is_same(it.metadata()))
        };
        (known.writers == WriterCheck::Unwritable || self.watches.has_no_writer(watch, reopen))
            && is_same(path.symlink_metadata())
    }

    pub(super) fn read_events(&mut self) {
        let events = self.watches.take_events();
        if events.are_incomplete {
            log::info!("inotify has lost events");
            self.revoke("/".as_ref());
        }
        self.used.extend(events.used);
        for (watch, name) in events.changes {
            self.on_change(watch, name.as_deref());
        }
    }

    fn on_change(&mut self, watch: Watch, name: Option<&[u8]>) {
        for path in self.paths.get(&watch).cloned().unwrap_or_default() {
            match name {
                Some(name) => {
                    self.revoke(&path.join(OsStr::from_bytes(name)));
                    self.touch(&path, name);
                }
                None => self.revoke(&path),
            }
        }
    }

    fn touch(&mut self, directory: &Path, name: &[u8]) {
        let state = self
            .entries
            .get_mut(directory.as_os_str())
            .map(|it| &mut it.state);
        let Some(State::Directory(listing)) = state else {
            return;
        };
        let Some((id, _)) = listing.take() else {
            return;
        };
        self.touches += 1;
        if self.touches > MAX_TOUCHES {
            self.changes.push(Change::Revoked(id));
        } else {
            *listing = Some((id, true));
            self.changes.push(Change::Touched(id, name.to_vec()));
        }
    }
}
