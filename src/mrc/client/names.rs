//! Operations on names and attributes.

use std::sync::PoisonError;
use std::time::Instant;

use fuser::Errno;

use super::inodes::Name;
use super::rpc::Pending;
use super::{Client, Result};
use crate::mrc::protocol::{Attr, Changes, Entry, FileRef, Handle, Ino, NewFile, ROOT, Request};

/// Attributes and generation of an inode, with a reference counted for the kernel.
pub type Found = (Attr, u64);

impl Client {
    pub fn lookup(&self, tid: u32, name: Name) -> Result<Found> {
        let _paths = self.hold_paths();
        let mut state = self.state();
        let retried = state.retries.lookup(tid, &name);
        if let Some(attr) = retried.or_else(|| state.cache.lookup(&name)) {
            let inode = state.inodes.reference(name, attr);
            inode.unverified = true;
            return Ok((attr, inode.generation));
        }
        let entry = state.inodes.entry(&name)?;
        drop(state);

        let requested = Instant::now();
        let attr = self.call(Request::Lookup(entry)).attr()?;
        if attr.kind() == libc::S_IFREG && self.state().cache.count_miss(name.0) {
            self.prefetch(name.0);
        }
        let mut state = self.state();
        state.cache.insert(name.clone(), attr, requested);
        Ok((attr, state.inodes.reference(name, attr).generation))
    }

    /// Makes a request about an inode. An open file is found even if it has lost its name.
    pub fn call_on(&self, ino: Ino, request: impl FnOnce(FileRef) -> Request) -> Result<Pending> {
        let _paths = self.hold_paths();
        let open = self.any_file(ino);
        let file = match &open {
            Some(file) => FileRef::Open(file.handle),
            None => self.state().inodes.path(ino)?,
        };
        Ok(self.call(request(file)))
    }

    pub fn getattr(&self, ino: Ino) -> Result<Attr> {
        let mut state = self.state();
        let cached = state.cache.attr(ino);
        let inode = state.inodes.get(ino)?;
        if let Some(attr) = cached {
            inode.report(attr);
            return Ok(attr);
        }
        // A removed directory or FIFO can still be open.
        if ino != ROOT && inode.name().is_none() && inode.handles.is_empty() {
            return Ok(Attr {
                nlink: 0,
                ..inode.attr
            });
        }
        drop(state);
        let requested = Instant::now();
        let attr = self.call_on(ino, Request::GetAttr)?.attr()?;
        let mut state = self.state();
        let inode = state.inodes.get(ino)?;
        // The number was reused. The kernel would answer a change of type with `EIO`.
        if ino != ROOT && attr.kind() != inode.attr.kind() {
            return Err(Errno::ESTALE);
        }
        inode.report(attr);
        state.cache.insert_attr(attr, requested);
        Ok(attr)
    }

    pub fn setattr(&self, ino: Ino, handle: Option<Handle>, changes: Changes) -> Result<Attr> {
        let reply = match handle.filter(|_| changes.size.is_some()) {
            Some(handle) => self.call(Request::SetAttr(FileRef::Open(handle), changes)),
            None => self.call_on(ino, |file| Request::SetAttr(file, changes))?,
        };
        self.note_change(ino);
        let attr = reply.attr()?;
        self.state().inodes.get(ino)?.report(attr);
        Ok(attr)
    }

    pub fn make(&self, name: Name, new: NewFile) -> Result<Found> {
        let _paths = self.hold_paths();
        self.add_name(name, new)
    }

    pub fn link(&self, ino: Ino, name: Name) -> Result<Found> {
        let _paths = self.hold_paths();
        let file = self.state().inodes.path(ino)?;
        self.add_name(name, NewFile::HardLink(file))
    }

    fn add_name(&self, name: Name, new: NewFile) -> Result<Found> {
        let entry = self.state().inodes.entry(&name)?;
        let attr = self.call(Request::Make(entry, new)).attr()?;
        let mut state = self.state();
        state.cache.invalidate(name.0);
        state.cache.invalidate(attr.ino);
        Ok((attr, state.inodes.reference(name, attr).generation))
    }

    pub fn remove(&self, name: &Name, request: fn(Entry) -> Request) -> Result<()> {
        let _paths = self.hold_paths();
        let entry = self.state().inodes.entry(name)?;
        let result = self.call(request(entry)).done();
        let mut state = self.state();
        state.cache.invalidate(name.0);
        if result.is_ok()
            && let Some(ino) = state.inodes.remove(name)
        {
            state.cache.invalidate(ino);
        }
        result
    }

    pub fn rename(&self, from: Name, to: Name, flags: u32) -> Result<()> {
        let _paths = self.paths.write().unwrap_or_else(PoisonError::into_inner);
        let old = self.state().inodes.entry(&from)?;
        let new = self.state().inodes.entry(&to)?;
        let result = self.call(Request::Rename(old, new, flags)).done();
        let mut state = self.state();
        state.cache.invalidate(from.0);
        state.cache.invalidate(to.0);
        result?;
        let moved = state.inodes.unbind(&from);
        let replaced = match flags & libc::RENAME_EXCHANGE {
            0 => state.inodes.remove(&to),
            _ => (state.inodes.unbind(&to)).inspect(|ino| state.inodes.bind(from, *ino)),
        };
        if let Some(ino) = moved {
            state.inodes.bind(to, ino);
        }
        for ino in moved.into_iter().chain(replaced) {
            state.cache.invalidate(ino);
        }
        Ok(())
    }
}
