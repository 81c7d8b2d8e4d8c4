//! Opens files with close-to-open consistency.
//!
//! The kernel asks to open an inode, but the server opens whatever has the name now. If that is not
//! what the kernel expects, the open fails with `ESTALE`, and the kernel repeats it, but only once.
//! The server's answer is therefore kept for the repetition, which then cannot lose another race.

use std::sync::Arc;
use std::time::Instant;

use fuser::{Errno, FopenFlags};

use super::cache::TTL;
use super::files::OpenFile;
use super::inodes::Name;
use super::names::Found;
use super::{Client, Result};
use crate::mrc::protocol::{Attr, Handle, Ino, Request};

/// Opens that the kernel is about to repeat.
#[derive(Default)]
pub struct Retries(Vec<Retry>);

struct Retry {
    tid: u32,
    /// The inode of the first attempt.
    ino: Ino,
    name: Name,
    /// What the name refers to now, if that could be opened.
    file: Option<OpenFile>,
    since: Instant,
}

impl Retries {
    pub fn lookup(&mut self, tid: u32, name: &Name) -> Option<Attr> {
        // The repetition may have failed before it reached the open.
        self.0.retain(|retry| retry.since.elapsed() < TTL);
        let retry = self.0.iter().find(|it| it.tid == tid && it.name == *name)?;
        retry.file.as_ref().map(|file| file.attr)
    }

    fn take(&mut self, tid: u32) -> Option<Retry> {
        let at = self.0.iter().position(|retry| retry.tid == tid)?;
        Some(self.0.swap_remove(at))
    }
}

impl Client {
    pub fn open(&self, tid: u32, ino: Ino, flags: i32) -> Result<(Handle, FopenFlags)> {
        let _paths = self.hold_paths();
        let retry = self.state().retries.take(tid);
        let looked_up = self.state().lookups.take(tid);
        let is_repeated = retry.as_ref().is_some_and(|retry| retry.ino == ino);
        let prepared = retry.and_then(|retry| retry.file);
        if let Some(file) = prepared.filter(|file| (file.attr.ino, file.flags) == (ino, flags)) {
            return self.register(tid, file);
        }
        let mut state = self.state();
        let inode = state.inodes.get(ino)?;
        // `execve` and `splice` rely on the size from the lookup.
        let assumed_size = inode.unverified.then_some(inode.attr.size);
        let (cached, has_name) = (inode.cached, inode.name().is_some());
        let name = match looked_up {
            Some((name, found)) if found == ino => name,
            _ => inode.name().unwrap_or(&inode.former_name).clone(),
        };
        let entry = state.inodes.entry(&name);
        drop(state);
        if is_repeated && !has_name {
            return self.reopen(tid, ino, flags);
        }

        let request = entry.map(|entry| Request::Open {
            entry,
            flags,
            mode: 0,
            cached,
        });
        let is_expected =
            |attr: Attr| attr.ino == ino && assumed_size.is_none_or(|size| size == attr.size);
        let file = match request.and_then(|request| self.request_open(request, flags)) {
            Ok(file) if is_expected(file.attr) => return self.register(tid, file),
            Err(errno) if has_name && errno != Errno::ENOENT => return Err(errno),
            result => result.ok(),
        };
        let mut state = self.state();
        state.cache.invalidate(name.0);
        let is_replaced = file.as_ref().is_none_or(|file| file.attr.ino != ino);
        if is_replaced && state.inodes.get(ino)?.name() == Some(&name) {
            state.inodes.unbind(&name);
        }
        state.retries.0.push(Retry {
            tid,
            ino,
            name,
            file,
            since: Instant::now(),
        });
        Err(Errno::ESTALE)
    }

    /// Opens a file without a name, as is possible through `/proc/PID/fd`.
    fn reopen(&self, tid: u32, ino: Ino, flags: i32) -> Result<(Handle, FopenFlags)> {
        let open = self.any_file(ino).ok_or(Errno::ESTALE)?;
        self.register(
            tid,
            self.request_open(Request::Reopen(open.handle, flags), flags)?,
        )
    }

    pub fn create(
        &self,
        tid: u32,
        name: Name,
        flags: i32,
        mode: u32,
    ) -> Result<(Found, Handle, FopenFlags)> {
        let _paths = self.hold_paths();
        let entry = self.state().inodes.entry(&name)?;
        let mut file = self.request_open(
            Request::Open {
                entry,
                flags,
                mode,
                cached: None,
            },
            flags,
        )?;
        // Another machine has created the file since the lookup. The kernel takes it to be new.
        if flags & libc::O_TRUNC != 0 && file.attr.size > 0 {
            file.truncate()?;
        }
        let attr = file.attr;
        file.input = self.input_of(tid).or(Some(attr));
        let mut state = self.state();
        state.cache.invalidate(name.0);
        let generation = state.inodes.reference(name, attr).generation;
        drop(state);
        let (handle, flags) = self.register(tid, file)?;
        Ok(((attr, generation), handle, flags))
    }

    fn request_open(&self, request: Request, flags: i32) -> Result<OpenFile> {
        let requested = Instant::now();
        OpenFile::new(self.remote.clone(), self.call(request), requested, flags)
    }

    fn register(&self, tid: u32, mut file: OpenFile) -> Result<(Handle, FopenFlags)> {
        file.opener = tid;
        // Pages that are already cached may have no recorded original.
        let needs_originals =
            file.flags & libc::O_ACCMODE == libc::O_RDWR && !file.bypasses_page_cache();
        let mut state = self.state();
        state.cache.insert_attr(file.attr, file.requested);
        let inode = state.inodes.get(file.attr.ino)?;
        inode.handles.push(file.handle);
        // Read-ahead for other fds must not put older data into the shared page cache.
        inode.data_changed = inode.data_changed.max(Some(file.requested));
        let mut flags = FopenFlags::empty();
        flags.set(
            FopenFlags::FOPEN_KEEP_CACHE,
            !needs_originals && inode.cached == Some(file.attr.version()),
        );
        flags.set(FopenFlags::FOPEN_DIRECT_IO, file.bypasses_page_cache());
        let handle = file.handle;
        if needs_originals {
            state.originals.open(file.attr.ino, handle);
        }
        state.files.insert(handle, Arc::new(file));
        Ok((handle, flags))
    }
}
