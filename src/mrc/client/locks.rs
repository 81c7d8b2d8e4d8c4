//! Forwards file locks, and invalidates caches when one is acquired.
//!
//! The server never waits for a lock, so a blocking request polls. Each request has its own thread:
//! waiters must not use up the threads that the holder of the lock needs.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, ReplyEmpty, RequestId};

use super::{Client, Result, convert};
use crate::mrc::background;
use crate::mrc::protocol::{Handle, Ino, Reply, Request};
use crate::sys::file_ops::RecordLock;

const FIRST_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(100);

/// The lock requests in progress that no signal has interrupted.
#[derive(Default)]
pub struct Waiters(Vec<RequestId>);

impl Waiters {
    pub fn remove(&mut self, id: RequestId) {
        self.0.retain(|other| *other != id);
    }
}

pub struct LockRequest {
    pub id: RequestId,
    pub ino: Ino,
    pub handle: Handle,
    /// `None` for flock(2).
    pub owner: Option<u64>,
    pub lock: RecordLock,
    pub wait: bool,
}

impl Client {
    pub fn start_lock(self: &Arc<Self>, request: LockRequest, reply: ReplyEmpty) {
        self.state().waiters.0.push(request.id);
        let client = Arc::clone(self);
        // If there is no thread, dropping the reply reports `EIO`.
        let _ = background(Box::new(move || {
            let result = client.set_lock(&request);
            client.state().waiters.remove(request.id);
            convert::empty(reply, result);
        }));
    }

    pub fn test_lock(
        &self,
        ino: Ino,
        handle: Handle,
        owner: u64,
        lock: RecordLock,
    ) -> Result<RecordLock> {
        self.note_owner(ino, owner)?;
        match self.call(Request::TestLock(handle, owner, lock)).wait()? {
            Reply::Lock(lock) => Ok(*lock),
            _ => Err(Errno::EIO),
        }
    }

    fn set_lock(&self, request: &LockRequest) -> Result<()> {
        if request.lock.kind == libc::F_UNLCK {
            // The next holder must see what was written through a mapping.
            self.drop_pages(request.ino, 0);
            return self.try_lock(request);
        }
        let mut delay = FIRST_DELAY;
        loop {
            match self.try_lock(request) {
                Err(Errno::EAGAIN) if request.wait => std::thread::sleep(delay),
                result => return result.map(|()| self.revalidate(request.ino)),
            }
            if !self.state().waiters.0.contains(&request.id) {
                return Err(Errno::EINTR);
            }
            delay = MAX_DELAY.min(delay * 2);
        }
    }

    fn try_lock(&self, request: &LockRequest) -> Result<()> {
        let message = match request.owner {
            Some(owner) => {
                self.note_owner(request.ino, owner)?;
                Request::SetLock(request.handle, owner, request.lock)
            }
            None => Request::Flock(request.handle, request.lock.kind),
        };
        self.call(message).done()
    }

    fn note_owner(&self, ino: Ino, owner: u64) -> Result<()> {
        let mut state = self.state();
        let owners = &mut state.inodes.get(ino)?.lock_owners;
        if !owners.contains(&owner) {
            owners.push(owner);
        }
        Ok(())
    }

    /// Drops what the previous holder may have changed. A lock often protects other files as well.
    fn revalidate(&self, locked: Ino) {
        let mut state = self.state();
        state.cache.clear();
        let inodes: Vec<Ino> = (state.files.values())
            .filter(|file| file.flags & libc::O_ACCMODE == libc::O_RDWR && file.attr.ino != locked)
            .map(|file| file.attr.ino)
            .collect();
        drop(state);
        for ino in inodes.into_iter().chain([locked]) {
            self.note_change(ino);
            self.drop_pages(ino, 0);
        }
    }
}
