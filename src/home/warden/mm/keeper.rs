//! Keeps leases alive when a warden dies: the supervisor holds a second fd of each file. A message to the
//! supervisor has three words: lease ID, pid and start time. With an fd attached it adds the lease; without
//! one it removes it.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::rc::Rc;

use super::unleased::Status;
use super::watches::{Watch, Watches};
use crate::sys::filesystems::Filesystem;
use crate::sys::ids::Pid;
use crate::sys::{lease, socket};
use crate::wire::control::{FileName, ToMosd};

const MESSAGE_LEN: usize = 24;

fn message(id: u64, pid: Pid, start_time: u64) -> [u8; MESSAGE_LEN] {
    let mut bytes = [0; MESSAGE_LEN];
    for (chunk, word) in bytes
        .as_chunks_mut::<8>()
        .0
        .iter_mut()
        .zip([id, pid.arg(), start_time])
    {
        *chunk = word.to_le_bytes();
    }
    bytes
}

/// A leased file, for a process.
pub struct LeasedFile {
    pub pid: Pid,
    /// Its start time, as in `/proc/PID/stat`.
    pub start_time: u64,
    pub file: File,
}

/// The supervisor's leases, by ID.
#[derive(Default)]
pub struct LeaseKeeper(HashMap<u64, LeasedFile>);

impl LeaseKeeper {
    /// Serves a warden until it exits.
    pub fn serve(&mut self, warden: &UnixStream) {
        let mut bytes = [0; MESSAGE_LEN];
        loop {
            match socket::recv_with_fd(warden, &mut bytes) {
                Ok((MESSAGE_LEN, file)) => self.apply(bytes, file.map(File::from)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(_) | Err(_) => return,
            }
        }
    }

    fn apply(&mut self, bytes: [u8; MESSAGE_LEN], file: Option<File>) {
        let word = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight"));
        let (id, pid, start_time) = (word(0), Pid::from_arg(word(8)), word(16));
        match file {
            Some(file) => self.0.insert(
                id,
                LeasedFile {
                    pid,
                    start_time,
                    file,
                },
            ),
            None => self.0.remove(&id),
        };
    }
}

/// Changes not yet reported to mosd.
type Changes = Rc<RefCell<Vec<ToMosd>>>;

/// The warden's end, which reports each lease to the supervisor and to mosd.
pub struct LeaseRegistry {
    supervisor: Rc<UnixStream>,
    changes: Changes,
    /// The leases of previous wardens.
    inherited: LeaseKeeper,
    next_id: u64,
}

impl LeaseRegistry {
    /// `inherited` is the supervisor's table, inherited by fork(2).
    pub fn new(supervisor: UnixStream, inherited: LeaseKeeper) -> LeaseRegistry {
        let next_id = inherited.0.keys().max().map_or(0, |last| last + 1);
        LeaseRegistry {
            supervisor: Rc::new(supervisor),
            changes: Changes::default(),
            inherited,
            next_id,
        }
    }

    /// Registers a lease that has just been taken.
    pub fn register(&mut self, leased: LeasedFile) -> Lease {
        let lease = self.lease(self.next_id, leased.file);
        self.next_id += 1;
        let bytes = message(lease.id, leased.pid, leased.start_time);
        lease.send(&bytes, true);
        lease
    }

    /// Takes over the leases of previous wardens, and their break signals.
    pub fn inherit(&mut self) -> Vec<(Pid, u64, Lease)> {
        let inherited = std::mem::take(&mut self.inherited.0).into_iter();
        let leases = inherited.map(|(id, leased)| {
            if let Err(error) = lease::hear(&leased.file) {
                log::warn!("file lease for {}: {error}", leased.pid);
            }
            (leased.pid, leased.start_time, self.lease(id, leased.file))
        });
        leases.collect()
    }

    /// The number of leases that exist.
    pub(crate) fn count(&self) -> usize {
        Rc::strong_count(&self.supervisor) - 1
    }

    /// Takes the unreported changes.
    pub fn take_changes(&self) -> Vec<ToMosd> {
        self.changes.take()
    }

    fn lease(&self, id: u64, file: File) -> Lease {
        let is_shared = Filesystem::of(&file).is_ok_and(Filesystem::is_shared);
        let lease = Lease {
            shared_status: is_shared.then(|| Status::of(&file).ok()).flatten(),
            unleased: None,
            open_blocked: false,
            watch: None,
            file,
            id,
            supervisor: Rc::clone(&self.supervisor),
            changes: Rc::clone(&self.changes),
        };
        self.changes.borrow_mut().push(lease.report());
        lease
    }
}

/// A lease that the supervisor also holds. Dropping it releases it.
pub struct Lease {
    /// mosd has blocked an open of the file, or a watch has found a writer.
    open_blocked: bool,
    /// It replaces the kernel's lease.
    watch: Option<Watch>,
    /// For a file that the kernel does not lease: a watch, and the status when that began.
    unleased: Option<(Watch, Status)>,
    /// On shared storage, only the status shows the writes of other machines.
    shared_status: Option<Status>,
    file: File,
    id: u64,
    supervisor: Rc<UnixStream>,
    changes: Changes,
}

impl Lease {
    /// Whether a writer is waiting, or may have written to a watched file.
    pub fn has_writer(&self) -> bool {
        if let Some((watch, status)) = &self.unleased {
            return watch.has_had_closed_writer() || Status::of(&self.file).ok() != Some(*status);
        }
        let is_current = |then| Status::of(&self.file).is_ok_and(|it| it.has_data_of(&then));
        self.open_blocked
            || !self.shared_status.is_none_or(is_current)
            || match &self.watch {
                Some(watch) => watch.has_had_writer(&self.file),
                None => lease::is_wanted(&self.file),
            }
    }

    pub(super) fn is_watched(&self) -> bool {
        self.watch.is_some() || self.is_unleased()
    }

    pub(super) fn is_unleased(&self) -> bool {
        self.unleased.is_some()
    }

    /// Records that the kernel has granted no lease, and what stands in for one.
    pub(super) fn set_unleased(&mut self, watch: Watch, status: Status) {
        self.unleased = Some((watch, status));
    }

    /// Lets writers proceed from now on, unless one is waiting.
    pub(super) fn start_watching(&mut self, watches: &mut Watches) -> io::Result<()> {
        let watch = watches.add(&self.file)?;
        if !self.has_writer() {
            lease::give_back(&self.file)?;
            self.watch = Some(watch);
        }
        Ok(())
    }

    /// Blocks writers again. If it is too late for that, [`Lease::has_writer`] stays true.
    pub(super) fn stop_watching(&mut self) {
        if let Some(watch) = self.watch.take() {
            self.open_blocked |= lease::take(&self.file).is_err() || watch.has_had_closed_writer();
        }
    }

    /// Records that a writer waits for `file`.
    pub fn on_blocked_open(&mut self, file: FileName) {
        self.open_blocked |= self.name().is_ok_and(|name| name == file);
    }

    /// The message that reports this lease to mosd.
    pub fn report(&self) -> ToMosd {
        let fd = self.file.as_raw_fd();
        ToMosd::Lends { fd }
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    pub(super) fn name(&self) -> io::Result<FileName> {
        let metadata = self.file.metadata()?;
        Ok((metadata.dev(), metadata.ino()))
    }

    fn send(&self, bytes: &[u8; MESSAGE_LEN], with_fd: bool) {
        let file = with_fd.then(|| self.file.as_fd());
        if let Err(error) = socket::send_with_fd(&*self.supervisor, bytes, file) {
            log::debug!("cannot send a lease to the supervisor: {error}");
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // Release explicitly, so that writers need not wait for the supervisor.
        if let Err(error) = lease::give_back(&self.file) {
            log::debug!("cannot release a lease: {error}");
        }
        if let Ok(file) = self.name() {
            self.changes.borrow_mut().push(ToMosd::HasBack { file });
        }
        self.send(&message(self.id, Pid(0), 0), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some_file() -> File {
        File::open("/proc/self/exe").unwrap()
    }

    #[test]
    fn unreleased_leases_survive_a_warden_restart() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut registry = LeaseRegistry::new(theirs, LeaseKeeper::default());
        let leased = |pid: i32| LeasedFile {
            pid: Pid(pid),
            start_time: 70,
            file: some_file(),
        };
        let (first, second) = (registry.register(leased(7)), registry.register(leased(8)));
        drop(first);
        // Simulate a killed warden, which releases nothing.
        registry
            .supervisor
            .shutdown(std::net::Shutdown::Both)
            .unwrap();
        drop((registry, second));
        let mut keeper = LeaseKeeper::default();
        keeper.serve(&ours);
        assert_eq!(keeper.0.len(), 1);

        let (ours, theirs) = UnixStream::pair().unwrap();
        let ids: Vec<u64> = keeper.0.keys().copied().collect();
        let mut registry = LeaseRegistry::new(theirs, keeper);
        let mut inherited = registry.inherit();
        let (pid, start_time, lease) = inherited.pop().unwrap();
        assert!((pid, start_time) == (Pid(8), 70) && inherited.is_empty());
        let third = registry.register(leased(9));
        assert!(!ids.contains(&third.id));
        let mut keeper = LeaseKeeper(HashMap::from([(lease.id, leased(8))]));
        drop((lease, third, registry));
        keeper.serve(&ours);
        assert!(keeper.0.is_empty());
    }
}
