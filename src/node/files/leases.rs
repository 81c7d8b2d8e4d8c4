//! Wardens hold leases on files that remote processes use. A writer's open waits for the lease to be
//! released, but with `O_NONBLOCK` it would fail. A mosd that runs as root makes that open wait too.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mio::{Registry, Token, Waker};

use crate::node::clients::{ClientId, Message};
use crate::sys::ids::Fd;
use crate::sys::openers::{self, Desk, FileOpener, is_of_system, own_path};
use crate::sys::socket::Peer;
use crate::sys::{procfs, turn};
use crate::wire::control::{FileName, FromMosd};

/// The default of `fs.lease-break-time`.
const LEASE_BREAK_TIME: Duration = Duration::from_secs(45);

/// The monitor is created for the first lease. It is `None` if fanotify is unavailable.
#[derive(Default)]
pub struct Leases(OnceCell<Option<Arc<Monitor>>>);

impl Leases {
    fn monitor(&self) -> Option<&Arc<Monitor>> {
        self.0.get()?.as_ref()
    }

    /// Monitors the file that a client has open as `fd`. A blocked open wakes the poller.
    pub fn add(&mut self, client: ClientId, peer: Peer, fd: Fd, poller: (&Registry, Token)) {
        let holder = Holder {
            client,
            pid: peer.pid,
            fd,
        };
        if let Some(monitor) = self.0.get_or_init(|| Monitor::new(poller.0, poller.1).ok())
            && let Err(error) = monitor.add(holder, peer.uid)
        {
            log::debug!("non-blocking opens of a leased file will fail: {error}");
        }
    }

    pub fn remove(&mut self, client: ClientId, name: FileName) {
        if let Some(monitor) = self.monitor() {
            monitor.remove(name, client, false);
        }
    }

    pub fn on_disconnect(&mut self, client: ClientId) {
        if let Some(monitor) = self.monitor() {
            let names: Vec<FileName> = monitor.state().files.keys().copied().collect();
            for name in names {
                monitor.remove(name, client, true);
            }
        }
    }

    /// Notifies the lease holders of newly blocked opens.
    pub fn break_requests(&mut self) -> Vec<Message> {
        let breaks = self.monitor().into_iter().flat_map(|it| it.take_breaks());
        let messages = breaks.flat_map(|(file, holders)| {
            let request = move |to: Holder| Message::new(to.client, FromMosd::Wanted { file });
            holders.into_iter().map(request)
        });
        messages.collect()
    }

    pub fn expire(&mut self, now: Instant) {
        if let Some(monitor) = self.monitor() {
            monitor.release(|blocked| blocked.deadline <= now);
        }
    }
}

struct Monitor {
    fanotify: Desk,
    state: Mutex<State>,
    waker: Waker,
}

#[derive(Default)]
struct State {
    files: HashMap<FileName, Lease>,
    blocked: Vec<BlockedOpen>,
}

struct Lease {
    /// An `O_PATH` reference.
    file: File,
    /// A client may appear more than once. At least one of its entries is current.
    holders: Vec<Holder>,
}

/// A warden's lease, or the `O_PATH` reference of a mover that is about to ask for one.
#[derive(Clone, Copy, PartialEq)]
struct Holder {
    client: ClientId,
    pid: i32,
    fd: Fd,
}

impl Holder {
    fn path(self) -> String {
        format!("/proc/{}/fd/{}", self.pid, self.fd)
    }

    /// A warden does not wait for mosd, and may have reused the fd.
    fn holds(self, name: FileName) -> bool {
        let is_reference = |info: &str| {
            procfs::how_open(info).is_ok_and(|it| it.0 & rustix::fs::OFlags::PATH.bits() != 0)
        };
        procfs::facts(self.pid, self.fd.0)
            .is_ok_and(|it| it.contains(" LEASE ") || is_reference(&it))
            && fs::metadata(self.path()).is_ok_and(|it| (it.dev(), it.ino()) == name)
    }
}

struct BlockedOpen {
    name: FileName,
    opener: FileOpener,
    deadline: Instant,
    notified: bool,
}

impl Monitor {
    fn new(registry: &Registry, token: Token) -> io::Result<Arc<Monitor>> {
        let monitor = Arc::new(Monitor {
            fanotify: Desk::new()?,
            state: Mutex::default(),
            waker: Waker::new(registry, token)?,
        });
        let served = Arc::clone(&monitor);
        // A separate thread, because the event loop may itself open a monitored file.
        let thread = std::thread::Builder::new().name("openers".to_owned());
        thread.spawn(move || served.serve())?;
        Ok(monitor)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, holder: Holder, uid: u32) -> io::Result<()> {
        let file = openers::reference(holder.path().as_ref())?;
        let metadata = file.metadata()?;
        let name = (metadata.dev(), metadata.ino());
        // As with leases, only the owner of a file may block others.
        let permitted = uid == 0 || uid == metadata.uid();
        if !permitted
            || !holder.holds(name)
            || !metadata.is_file()
            || is_of_system(&fs::read_link(own_path(&file))?)
        {
            return Ok(());
        }
        let mut state = self.state();
        let lease = state.files.entry(name);
        let lease = lease.or_insert_with(|| Lease {
            file,
            holders: Vec::new(),
        });
        if !lease.holders.contains(&holder) {
            lease.holders.push(holder);
        }
        self.fanotify.mark(&own_path(&lease.file))?;
        // The new holder must also be notified of blocked opens.
        let mut waiting = state.blocked.iter_mut().filter(|it| it.name == name);
        if waiting.any(|blocked| std::mem::take(&mut blocked.notified)) {
            self.waker.wake()?;
        }
        Ok(())
    }

    /// Removes the released leases of a client, or `all` of them.
    fn remove(&self, name: FileName, client: ClientId, all: bool) {
        let mut state = self.state();
        let Some(lease) = state.files.get_mut(&name) else {
            return;
        };
        while let Some(at) = lease.holders.iter().position(|it| it.client == client)
            && (all || !lease.holders[at].holds(name))
        {
            lease.holders.swap_remove(at);
        }
        if lease.holders.is_empty()
            && let Some(lease) = state.files.remove(&name)
        {
            if let Err(error) = self.fanotify.unmark(&own_path(&lease.file)) {
                log::debug!("cannot stop monitoring a file: {error}");
            }
            drop(state);
            self.release(|it| it.name == name);
        }
    }

    fn release(&self, which: impl Fn(&BlockedOpen) -> bool) {
        let mut state = self.state();
        for blocked in state.blocked.extract_if(.., |blocked| which(blocked)) {
            self.fanotify.answer(&blocked.opener, true);
        }
    }

    fn take_breaks(&self) -> Vec<(FileName, Vec<Holder>)> {
        let mut state = self.state();
        let State { files, blocked } = &mut *state;
        let new = blocked.iter_mut().filter(|blocked| !blocked.notified);
        let wanted = new.filter_map(|blocked| {
            blocked.notified = true;
            Some((blocked.name, files.get(&blocked.name)?.holders.clone()))
        });
        wanted.collect()
    }

    fn serve(&self) {
        turn::keep_first();
        loop {
            match self.fanotify.asked() {
                Ok(opener) => self.on_open(opener),
                Err(error) => log::debug!("a file cannot be opened: {error}"),
            }
        }
    }

    fn on_open(&self, opener: FileOpener) {
        let metadata = opener.file.metadata().ok();
        let name = metadata.map(|metadata| (metadata.dev(), metadata.ino()));
        let name = name.filter(|_| opener.writes_impatiently());
        let mut state = self.state();
        match name.filter(|name| state.files.contains_key(name)) {
            None => self.fanotify.answer(&opener, true),
            Some(name) => {
                state.blocked.push(BlockedOpen {
                    name,
                    opener,
                    deadline: Instant::now() + LEASE_BREAK_TIME,
                    notified: false,
                });
                if let Err(error) = self.waker.wake() {
                    log::warn!("cannot wake the event loop for a file request: {error}");
                }
            }
        }
    }
}
