//! One inotify instance for all the jobs of a service, so that a file takes one watch however many use it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::writers::WriterCheck;

/// The share of the user's inotify watches that a service may take.
const WATCH_DIVISOR: usize = 4;
/// The changes that are kept for a job that is busy.
const MAX_PENDING: usize = 16_384;

pub(super) const ON_NAMES: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVE);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Watch(i32);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct SubscriberId(u64);

/// What has happened to a subscriber's watches.
#[derive(Default)]
pub(super) struct Events {
    /// With the name that was added or removed, unless the watched file itself has changed.
    pub changes: Vec<(Watch, Option<Vec<u8>>)>,
    /// The files that have been opened or read.
    pub used: BTreeSet<Watch>,
    pub are_incomplete: bool,
}

#[derive(Default)]
struct State {
    subscribers: HashMap<Watch, Vec<SubscriberId>>,
    pending: HashMap<SubscriberId, Events>,
    /// The files in which a job has found no writer, and which nobody has opened since.
    without_writer: HashSet<Watch>,
    last_id: u64,
    /// The calls of inotify_add_watch(2) in progress. Each may return one of `unused`, which must
    /// therefore stay until then.
    additions: usize,
    unused: Vec<Watch>,
}

pub(super) struct Watches {
    inotify: OwnedFd,
    limit: usize,
    state: Mutex<State>,
}

impl Watches {
    pub(super) fn new() -> io::Result<Watches> {
        let limit = fs::read_to_string("/proc/sys/fs/inotify/max_user_watches")?;
        Ok(Watches {
            inotify: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?,
            limit: limit.trim().parse().unwrap_or(0) / WATCH_DIVISOR,
            state: Mutex::default(),
        })
    }

    pub(super) fn events_fd(&self) -> RawFd {
        self.inotify.as_raw_fd()
    }

    pub(super) fn subscribe(self: &Arc<Self>) -> Subscriber {
        let mut state = self.state();
        state.last_id += 1;
        let id = SubscriberId(state.last_id);
        state.pending.insert(id, Events::default());
        Subscriber {
            watches: Arc::clone(self),
            id,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the events that the kernel has queued so far to their subscribers.
    fn distribute(&self, state: &mut State) {
        let (mut buffer, mut count) = ([MaybeUninit::uninit(); 16 << 10], 0);
        // Files may be used faster than this loop runs.
        let queued = rustix::io::ioctl_fionread(&self.inotify).unwrap_or(u64::MAX);
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        while count < queued / size_of::<libc::inotify_event>() as u64 || !reader.is_buffer_empty()
        {
            count += 1;
            match reader.next() {
                Ok(event) if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                    state.on_lost_events()
                }
                Ok(event) => state.on_event(&event),
                Err(Errno::AGAIN) => break,
                Err(_) => return state.on_lost_events(),
            }
        }
    }

    fn remove_unused(&self, state: &mut State) {
        if state.additions > 0 {
            return;
        }
        for watch in std::mem::take(&mut state.unused) {
            if !state.subscribers.contains_key(&watch) {
                // It has ended if the file is gone.
                let _ = inotify::remove_watch(&self.inotify, watch.0);
            }
        }
    }
}

impl State {
    fn on_lost_events(&mut self) {
        self.without_writer.clear();
        for events in self.pending.values_mut() {
            events.are_incomplete = true;
        }
    }

    fn on_event(&mut self, event: &inotify::Event) {
        let (watch, flags, name) = (Watch(event.wd()), event.events(), event.file_name());
        if name.is_some() && flags.bits() & ON_NAMES.bits() == 0 {
            // If that file matters, it has its own watch.
            return;
        }
        if flags.contains(ReadFlags::OPEN) {
            self.without_writer.remove(&watch);
        }
        for id in self.subscribers.get(&watch).into_iter().flatten() {
            let events = self.pending.entry(*id).or_default();
            if (ReadFlags::OPEN | ReadFlags::ACCESS).contains(flags) {
                events.used.insert(watch);
            } else if events.changes.len() < MAX_PENDING {
                let name = name.map(|it| it.to_bytes().to_vec());
                events.changes.push((watch, name));
            } else {
                events.are_incomplete = true;
            }
        }
    }

    fn unsubscribe(&mut self, id: SubscriberId, watch: Watch) {
        let others = self.subscribers.entry(watch).or_default();
        others.retain(|it| *it != id);
        if others.is_empty() {
            self.subscribers.remove(&watch);
            self.without_writer.remove(&watch);
            self.unused.push(watch);
        }
    }
}

/// One job's watches.
pub(super) struct Subscriber {
    watches: Arc<Watches>,
    id: SubscriberId,
}

impl Subscriber {
    /// Reports these events from now on, and any others that another job wants for the same file.
    pub(super) fn add(&self, path: &Path, flags: WatchFlags) -> Option<Watch> {
        let watches = &self.watches;
        watches.state().additions += 1;
        // A dead file server must not block the other jobs, so the state is not locked.
        let added = inotify::add_watch(&watches.inotify, path, flags | WatchFlags::MASK_ADD);
        let mut state = watches.state();
        state.additions -= 1;
        let watch = added.ok().map(Watch).filter(|watch| {
            match state.subscribers.get(watch) {
                Some(ids) if ids.contains(&self.id) => return true,
                // The caller's own open of the file is no event for it.
                Some(_) => watches.distribute(&mut state),
                None if state.subscribers.len() < watches.limit => {}
                None => {
                    state.unused.push(*watch);
                    return false;
                }
            }
            state.subscribers.entry(*watch).or_default().push(self.id);
            true
        });
        watches.remove_unused(&mut state);
        watch
    }

    pub(super) fn remove(&self, watch: Watch) {
        let mut state = self.watches.state();
        state.unsubscribe(self.id, watch);
        self.watches.remove_unused(&mut state);
    }

    /// Whether a watched local file has no writer from the opens that [`Subscriber::take_events`] has
    /// reported. The check needs an `open` of its own, which is an event for each job. The jobs share
    /// the result, since they would otherwise keep checking each other's checks.
    pub(super) fn has_no_writer(&self, watch: Watch, open: impl FnOnce() -> Option<File>) -> bool {
        if self.watches.state().without_writer.contains(&watch) {
            return true;
        }
        let Some(file) = open() else {
            return false;
        };
        let mut state = self.watches.state();
        self.watches.distribute(&mut state);
        let has_none = WriterCheck::Lease.passes(&file);
        if has_none {
            state.without_writer.insert(watch);
        }
        has_none
    }

    /// Has every change that was complete when this was called.
    pub(super) fn take_events(&self) -> Events {
        let mut state = self.watches.state();
        self.watches.distribute(&mut state);
        std::mem::take(state.pending.entry(self.id).or_default())
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut state = self.watches.state();
        for watch in Vec::from_iter(state.subscribers.keys().copied()) {
            state.unsubscribe(self.id, watch);
        }
        state.pending.remove(&self.id);
        self.watches.remove_unused(&mut state);
    }
}
