//! I/O on open files.
//!
//! A write is sent at once, but returns without waiting for the reply. If it fails, so do later
//! writes, `fsync` and `close`.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use fuser::{Errno, INodeNo};

use super::readahead::ReadAhead;
use super::rpc::{Pending, Remote};
use super::{Client, Result};
use crate::mrc::lock;
use crate::mrc::protocol::{Attr, Changes, FileRef, Handle, Ino, Reply, Request};

/// Dropping it closes the file on the server.
pub struct OpenFile {
    remote: Remote,
    pub handle: Handle,
    pub flags: i32,
    /// At the time of the open.
    pub attr: Attr,
    pub requested: Instant,
    settled: bool,
    ahead: Mutex<ReadAhead>,
    /// One write since the last flush. The server repeats an error, so a sample finds it.
    watched_write: Mutex<Option<Pending>>,
}

impl OpenFile {
    pub fn new(remote: Remote, reply: Pending, requested: Instant, flags: i32) -> Result<OpenFile> {
        let Reply::Opened(opened) = reply.wait()? else {
            return Err(Errno::EIO);
        };
        let head = (!opened.head.is_empty()).then(|| reply.clone());
        Ok(OpenFile {
            remote,
            handle: opened.handle,
            flags,
            attr: opened.attr,
            requested,
            settled: opened.settled,
            ahead: Mutex::new(ReadAhead::new(head, requested)),
            watched_write: Mutex::new(None),
        })
    }

    /// Only the server knows the offset of appended data, and the page cache would split writes.
    pub fn bypasses_page_cache(&self) -> bool {
        self.flags & libc::O_APPEND != 0
    }

    pub fn truncate(&mut self) -> Result<()> {
        let changes = Changes {
            size: Some(0),
            ..Changes::default()
        };
        let request = Request::SetAttr(FileRef::Open(self.handle), changes);
        (self.requested, self.settled) = (Instant::now(), false);
        self.attr = self.remote.send(request).attr()?;
        Ok(())
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.remote.send(Request::Close(self.handle));
    }
}

impl Client {
    fn file(&self, handle: Handle) -> Result<Arc<OpenFile>> {
        self.state().files.get(&handle).cloned().ok_or(Errno::EBADF)
    }

    pub fn any_file(&self, ino: Ino) -> Option<Arc<OpenFile>> {
        let mut state = self.state();
        let handle = *state.inodes.get(ino).ok()?.handles.first()?;
        state.files.get(&handle).cloned()
    }

    /// Invalidates attributes and read-ahead. Call it after sending the request that changes them.
    pub fn note_change(&self, ino: Ino) {
        let mut state = self.state();
        state.cache.invalidate(ino);
        if let Ok(inode) = state.inodes.get(ino) {
            inode.data_changed = Some(Instant::now());
        }
    }

    /// Writes back and drops the kernel's pages from `offset` on. It waits for reads in progress.
    pub fn drop_pages(&self, ino: Ino, offset: u64) {
        // This fails only if the kernel no longer has the inode.
        let _ = (self.kernel.wait()).inval_inode(INodeNo(ino), offset as i64, 0);
    }

    pub fn read(&self, handle: Handle, offset: u64, len: u32) -> Result<Vec<u8>> {
        let file = self.file(handle)?;
        let fetch = |offset, len| {
            self.remote.send(Request::Read {
                handle,
                offset,
                len,
            })
        };
        if file.bypasses_page_cache() {
            return fetch(offset, len).data().map(<[u8]>::to_vec);
        }
        let mut ahead = lock(&file.ahead);
        let mut state = self.state();
        let inode = state.inodes.get(file.attr.ino)?;
        ahead.discard_before(inode.data_changed);
        let size = inode.attr.size;
        drop(state);
        let read = ahead.start(offset..offset + u64::from(len), size, &fetch);
        drop(ahead);
        read.finish()
    }

    /// `flags` are the file status flags that apply to this write.
    pub fn write(&self, handle: Handle, offset: u64, data: &[u8], flags: i32) -> Result<()> {
        let file = self.file(handle)?;
        let ino = file.attr.ino;
        let mut watched = lock(&file.watched_write);
        if let Some(write) = watched.as_ref().filter(|write| write.has_arrived()) {
            write.done()?;
            *watched = None;
        }
        watched.get_or_insert(self.remote.send(Request::Write {
            handle,
            offset: (flags & libc::O_APPEND == 0).then_some(offset),
            data: data.to_vec(),
        }));
        drop(watched);
        self.note_change(ino);
        if file.bypasses_page_cache() {
            // For such a write, not all kernels update other readers or honor `O_SYNC`.
            if self.state().inodes.get(ino)?.handles.len() > 1 {
                self.drop_pages(ino, offset);
            }
            if flags & libc::O_DSYNC != 0 {
                self.call(Request::Sync(FileRef::Open(handle))).done()?;
            }
        }
        Ok(())
    }

    /// Handles a `close`. It needs the server only after a write or a lock.
    pub fn flush(&self, handle: Handle, owner: u64) -> Result<()> {
        let file = self.file(handle)?;
        let mut watched = lock(&file.watched_write);
        let mut state = self.state();
        let owners = &mut state.inodes.get(file.attr.ino)?.lock_owners;
        let has_locks = owners.contains(&owner);
        owners.retain(|other| *other != owner);
        drop(state);
        if has_locks || watched.is_some() {
            self.call(Request::Flush(handle, owner)).done()?;
            *watched = None;
        }
        Ok(())
    }

    pub fn release(&self, handle: Handle) -> Result<()> {
        let file = self.file(handle)?;
        let mut state = self.state();
        state.files.remove(&handle);
        let inode = state.inodes.get(file.attr.ino)?;
        inode.handles.retain(|other| *other != handle);
        // Not at the open: the kernel drops older pages only after it has the reply.
        inode.cached = file.settled.then(|| file.attr.version());
        Ok(())
    }
}
