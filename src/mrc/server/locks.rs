//! Record locks. Each lock owner on the target has its own open file description here, so that the
//! launcher's kernel arbitrates between all jobs and local processes.
//!
//! SQLite in WAL mode shares memory through a mapped `-shm` file, which is not coherent between
//! machines. To prevent corruption, a job that locks any part of such a file reserves all of it. Its
//! processes then lock a private substitute among themselves.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;

use crate::mrc::protocol::Handle;
use crate::mrc::{Access, identity};
use crate::sys::file_ops::{RecordLock, reopen};
use crate::sys::openers::own_path;
use crate::sys::unix;

const WHOLE_FILE: RecordLock = RecordLock {
    kind: libc::F_WRLCK,
    start: 0,
    len: 0,
};

pub struct Locks {
    access: Access,
    /// By device and inode number.
    files: HashMap<(u64, u64), LockedFile>,
}

struct LockedFile {
    owners: Vec<Owner>,
    reservation: Option<Reservation>,
}

struct Owner {
    id: u64,
    /// The handle of its first request.
    handle: Handle,
    description: File,
}

struct Reservation {
    _lock: File,
    substitute: File,
}

impl Locks {
    pub fn new(access: Access) -> Locks {
        let files = HashMap::new();
        Locks { access, files }
    }

    pub fn set(
        &mut self,
        handle: Handle,
        file: &File,
        owner: u64,
        lock: RecordLock,
    ) -> io::Result<()> {
        lock.set(self.description(handle, file, owner)?)
    }

    pub fn test(
        &mut self,
        handle: Handle,
        file: &File,
        owner: u64,
        lock: RecordLock,
    ) -> io::Result<RecordLock> {
        match self.description(handle, file, owner) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(WHOLE_FILE),
            description => lock.test(description?),
        }
    }

    pub fn release_owner(&mut self, file: &File, id: u64) -> io::Result<()> {
        if let Entry::Occupied(mut locked) = self.files.entry(identity(file)?) {
            locked.get_mut().owners.retain(|owner| owner.id != id);
            if locked.get().owners.is_empty() {
                locked.remove();
            }
        }
        Ok(())
    }

    /// Releases the job's open file description locks, for which FUSE sends no flush.
    pub fn release_handle(&mut self, handle: Handle) {
        self.files.retain(|_, locked| {
            locked.owners.retain(|owner| owner.handle != handle);
            !locked.owners.is_empty()
        });
    }

    fn description(&mut self, handle: Handle, file: &File, id: u64) -> io::Result<&File> {
        let locked = match self.files.entry(identity(file)?) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(LockedFile {
                owners: Vec::new(),
                reservation: reserve(file, self.access)?,
            }),
        };
        if let Some(at) = locked.owners.iter().position(|owner| owner.id == id) {
            return Ok(&locked.owners[at].description);
        }
        let description = match &locked.reservation {
            Some(reservation) => reopen(&reservation.substitute, libc::O_RDWR),
            // The owner may go on to take a write lock through another fd.
            None if self.access == Access::ReadWrite => reopen(file, libc::O_RDWR).or_else(|_| {
                // The mode may forbid the access that the handle has. One owner can use the handle's.
                match locked.owners.iter().any(|owner| owner.handle == handle) {
                    true => reopen(file, libc::O_RDONLY),
                    false => file.try_clone(),
                }
            }),
            None => reopen(file, libc::O_RDONLY),
        }?;
        locked.owners.push(Owner {
            id,
            handle,
            description,
        });
        Ok(&locked.owners[locked.owners.len() - 1].description)
    }
}

impl Drop for Owner {
    /// Closing is not enough if the description is shared with the handle.
    fn drop(&mut self) {
        let kind = libc::F_UNLCK;
        let _ = RecordLock { kind, ..WHOLE_FILE }.set(&self.description);
    }
}

/// Fails with `WouldBlock` if the file needs a reservation and is in use elsewhere.
fn reserve(file: &File, access: Access) -> io::Result<Option<Reservation>> {
    let path = fs::read_link(own_path(file))?;
    if !path.as_os_str().as_bytes().ends_with(b"-shm") {
        return Ok(None);
    }
    let (flags, kind) = match access {
        Access::ReadWrite => (libc::O_RDWR, libc::F_WRLCK),
        Access::ReadOnly => (libc::O_RDONLY, libc::F_RDLCK),
    };
    let lock = reopen(file, flags)?;
    RecordLock { kind, ..WHOLE_FILE }.set(&lock)?;
    Ok(Some(Reservation {
        _lock: lock,
        substitute: unix::memfd(c"mrc-locks")?,
    }))
}
