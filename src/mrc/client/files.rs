//! I/O on open files.
//!
//! A write is sent at once, but returns without waiting for the reply. If it fails, so do later
//! writes, `fsync` and `close`. On a filesystem that was nearly full at the open, it does wait.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use fuser::{Errno, INodeNo};

use super::originals::{self, PAGE};
use super::readahead::ReadAhead;
use super::rpc::{Pending, Remote};
use super::{Client, Result, State};
use crate::mrc::lock;
use crate::mrc::protocol::{Attr, Changes, FileRef, Handle, Ino, Patch, Reply, Request};

/// Dropping it closes the file on the server.
pub struct OpenFile {
    remote: Remote,
    pub handle: Handle,
    pub flags: i32,
    /// A thread ID.
    pub opener: u32,
    /// For a new file, the file that its creator was reading, or else the new file itself.
    pub input: Option<Attr>,
    /// At the time of the open.
    pub attr: Attr,
    pub requested: Instant,
    settled: bool,
    nearly_full: bool,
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
            nearly_full: opened.nearly_full,
            opener: 0,
            input: None,
            ahead: Mutex::new(ReadAhead::new(head, requested)),
            watched_write: Mutex::new(None),
        })
    }

    /// Only the server knows the offset of appended data, and the page cache would split writes.
    pub fn bypasses_page_cache(&self) -> bool {
        self.flags & libc::O_APPEND != 0
    }

    fn send_write(&self, request: Request) -> Result<Pending> {
        let mut watched = lock(&self.watched_write);
        if let Some(write) = watched.as_ref().filter(|write| write.has_arrived()) {
            write.done()?;
            *watched = None;
        }
        let reply = self.remote.send(request);
        watched.get_or_insert_with(|| reply.clone());
        Ok(reply)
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

    /// Reads into the page cache.
    pub fn read_pages(&self, handle: Handle, offset: u64, len: u32) -> Result<Vec<u8>> {
        let ino = self.file(handle)?.attr.ino;
        let data = self.read(handle, offset, len)?;
        let originals = &mut self.state().originals;
        originals.fill(ino, offset, len as usize, &data);
        originals.trim();
        Ok(data)
    }

    /// Writes back pages of a shared mapping.
    pub fn write_pages(&self, handle: Handle, offset: u64, data: &[u8]) -> Result<()> {
        let file = self.file(handle)?;
        let ino = file.attr.ino;
        let pages: Vec<u64> = originals::split(offset, data).map(|it| it.0).collect();
        let mut state = self.restore_originals(ino, &pages);
        let mask = state.originals.changes(ino, offset, data);
        state.originals.update(ino, offset, data);
        state.originals.trim();
        drop(state);
        let Some(mask) = mask else {
            return file.send_write(Request::Conflict(handle))?.done();
        };
        let data = data.to_vec();
        file.send_write(Request::Patch(handle, Patch { offset, data, mask }))?;
        self.note_change(ino);
        Ok(())
    }

    /// Fetches the originals of these pages where only a digest is left.
    fn restore_originals(&self, ino: Ino, pages: &[u64]) -> MutexGuard<'_, State> {
        let mut state = self.state();
        loop {
            let source = |at| state.files.get(&state.originals.missing(ino, at)?).cloned();
            let missing: Vec<_> = pages
                .iter()
                .filter_map(|at| Some((*at, source(*at)?)))
                .collect();
            if missing.is_empty() {
                return state;
            }
            drop(state);
            let mut replies = Vec::new();
            for (offset, file) in missing {
                let (handle, len) = (file.handle, PAGE as u32);
                replies.push((
                    offset,
                    self.remote.send(Request::Read {
                        handle,
                        offset,
                        len,
                    }),
                ));
            }
            // After a failed read, the digest does not match.
            let current: Vec<_> = (replies.iter())
                .map(|(at, reply)| (*at, reply.data().unwrap_or_default()))
                .collect();
            state = self.state();
            for (at, page) in current {
                state.originals.restore(ino, at, page);
            }
        }
    }

    /// Records data that the kernel has put in the page cache. Call it before sending that data.
    fn update_originals(&self, ino: Ino, offset: u64, data: &[u8]) {
        let partial = originals::split(offset, data).filter(|(.., part)| part.len() < PAGE);
        let pages: Vec<u64> = partial.map(|it| it.0).collect();
        let originals = &mut self.restore_originals(ino, &pages).originals;
        originals.update(ino, offset, data);
        originals.trim();
    }

    pub fn allocate(&self, handle: Handle, mode: i32, offset: u64, len: u64) -> Result<()> {
        let ino = self.file(handle)?.attr.ino;
        // The kernel drops the pages within a hole, but clears parts of those at its ends.
        let edge = len.min(PAGE as u64);
        let ends = match mode & (libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE) {
            0 => Vec::new(),
            _ => vec![offset, offset + len - edge],
        };
        if !ends.is_empty() {
            let pages = [offset, offset + len].map(|at| at - at % PAGE as u64);
            drop(self.restore_originals(ino, &pages));
        }
        let answer = self.call(Request::Allocate {
            handle,
            mode,
            offset,
            len,
        });
        self.note_change(ino);
        answer.done()?;
        for at in ends {
            self.update_originals(ino, at, &[0; PAGE][..edge as usize]);
        }
        Ok(())
    }

    /// `flags` are the file status flags that apply to this write.
    pub fn write(&self, handle: Handle, offset: u64, data: &[u8], flags: i32) -> Result<()> {
        let file = self.file(handle)?;
        let ino = file.attr.ino;
        if !file.bypasses_page_cache() && flags & libc::O_DIRECT == 0 {
            self.update_originals(ino, offset, data);
        }
        let reply = file.send_write(Request::Write {
            handle,
            offset: (flags & libc::O_APPEND == 0).then_some(offset),
            data: data.to_vec(),
            awaited: file.nearly_full,
        })?;
        self.note_change(ino);
        if file.nearly_full {
            reply.done()?;
        }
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
        state.originals.close(file.attr.ino, handle);
        let inode = state.inodes.get(file.attr.ino)?;
        inode.handles.retain(|other| *other != handle);
        // Not at the open: the kernel drops older pages only after it has the reply.
        inode.cached = file.settled.then(|| file.attr.version());
        Ok(())
    }
}
