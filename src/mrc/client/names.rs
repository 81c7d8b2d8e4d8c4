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
        let previous = state.lookups.take(tid);
        let cached = (state.cache.lookup(&name))
            .filter(|attr| state.inodes.other_name(attr.ino, &name).is_none());
        if let Some(attr) = retried.or(cached) {
            state.lookups.record(tid, name.clone(), attr.ino);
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
        match attr.kind() {
            libc::S_IFDIR => self.detach_old_directory(&name, attr.ino),
            _ => self.record_lookup(tid, &name, attr.ino, previous)?,
        }
        let mut state = self.state();
        state.cache.insert(name.clone(), attr, requested);
        Ok((attr, state.inodes.reference(name, attr).generation))
    }

    /// If both names of a rename have the same inode, the kernel reports success without a request.
    /// If the first name is out of date, `ESTALE` makes it repeat the syscall instead.
    fn record_lookup(
        &self,
        tid: u32,
        name: &Name,
        ino: Ino,
        previous: Option<(Name, Ino)>,
    ) -> Result<()> {
        let lost =
            previous.filter(|(old, found)| *found == ino && old != name && self.has_lost(ino, old));
        let mut state = self.state();
        match lost {
            None => state.lookups.record(tid, name.clone(), ino),
            // The kernel is revalidating `name`. It would ignore an error, and will ask again.
            Some((old, _)) if state.inodes.find(name).is_some_and(|known| known != ino) => {
                state.lookups.record(tid, old, ino);
            }
            Some(_) => {
                state.cache.clear();
                return Err(Errno::ESTALE);
            }
        }
        Ok(())
    }

    /// Another machine may have renamed or removed the directory that had this number. The kernel
    /// must not take `name` for it, or processes in it would continue in an unrelated directory.
    fn detach_old_directory(&self, name: &Name, ino: Ino) {
        let old = self.state().inodes.other_name(ino, name);
        if let Some(old) = old.filter(|old| self.has_lost(ino, old)) {
            let inodes = &mut self.state().inodes;
            if inodes.find(&old) == Some(ino) {
                inodes.unbind(&old);
            }
        }
    }

    /// Whether the inode has this name here, but no longer on the server.
    fn has_lost(&self, ino: Ino, name: &Name) -> bool {
        if self.state().inodes.find(name) != Some(ino) {
            return false;
        }
        let entry = self.state().inodes.entry(name);
        let attr = entry.and_then(|entry| self.call(Request::Lookup(entry)).attr());
        !attr.is_ok_and(|attr| attr.ino == ino)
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

    pub fn getattr(&self, tid: u32, ino: Ino) -> Result<Attr> {
        let mut state = self.state();
        // The lookup was for a `stat`, which ends here.
        state.lookups.take(tid);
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
        if attr.kind() == libc::S_IFDIR {
            self.detach_old_directory(&name, attr.ino);
        }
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
            && let Some(ino) = state.inodes.unbind(name)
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
            0 => state.inodes.unbind(&to),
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
