//! The file server of one export. It runs on the launcher and trusts no request.
//!
//! Its state is little more than open fds, so `RLIMIT_NOFILE` bounds what a target can make it hold.

mod files;
mod locks;
mod program;
mod set;
#[cfg(test)]
mod tests;
mod tree;

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown, symlink};
use std::path::Path;

use super::protocol::{Changes, Entry, FileRef, NewFile, Opened, Reply, Request, Version};
use super::{Access, Export};
use crate::sys::openers::own_path;
use crate::sys::{file_ops, inodes};
use files::{Files, SET_ID};
use locks::Locks;
pub use set::Servers;
use tree::{Child, Tree};

pub struct Server {
    access: Access,
    tree: Tree,
    files: Files,
    locks: Locks,
}

fn errno<T>(code: i32) -> io::Result<T> {
    Err(io::Error::from_raw_os_error(code))
}

fn done(result: io::Result<()>) -> io::Result<Reply> {
    result.map(|()| Reply::Done)
}

impl Server {
    pub fn new(export: &Export) -> io::Result<Server> {
        Ok(Server {
            access: export.access,
            tree: Tree::open(&export.source)?,
            files: Files::default(),
            locks: Locks::new(export.access),
        })
    }

    pub fn serve(&mut self, request: Request) -> Reply {
        if self.access == Access::ReadOnly && modifies(&request) {
            return Reply::Failed(libc::EROFS);
        }
        self.execute(request)
            .unwrap_or_else(|error| Reply::Failed(error.raw_os_error().unwrap_or(libc::EIO)))
    }

    fn execute(&mut self, request: Request) -> io::Result<Reply> {
        match request {
            Request::Lookup(entry) => self.child(entry).and_then(|child| self.lookup(&child)),
            Request::GetAttr(file) => self.change(&file, &Changes::default()),
            Request::SetAttr(file, changes) => self.change(&file, &changes),
            Request::Access(file, mask) => done(file_ops::access(&self.resolve(&file)?, mask)),
            Request::ReadLink(file) => {
                file_ops::read_link(&self.resolve(&file)?).map(|text| Reply::Data(text.into_vec()))
            }
            Request::List(directory, limit) => self.list(&directory, limit),
            Request::StatFs(file) => tree::usage(&self.resolve(&file)?).map(Reply::StatFs),
            Request::Make(entry, new) => self.make(entry, new),
            Request::Unlink(entry) => done(fs::remove_file(self.child(entry)?.path())),
            Request::RemoveDir(entry) => done(fs::remove_dir(self.child(entry)?.path())),
            // A whiteout is a device file.
            Request::Rename(.., flags) if flags & libc::RENAME_WHITEOUT != 0 => errno(libc::EINVAL),
            Request::Rename(from, to, flags) => {
                let (from, to) = (self.child(from)?, self.child(to)?);
                done(file_ops::rename(&from.path(), &to.path(), flags))
            }
            Request::Open {
                entry,
                flags,
                mode,
                cached,
            } => {
                let file = files::open(&self.child(entry)?, flags, mode)?;
                self.opened(file, flags, cached)
            }
            Request::Reopen(handle, flags) => {
                self.opened(files::reopen(self.files.get(handle)?, flags)?, flags, None)
            }
            Request::Read {
                handle,
                offset,
                len,
            } => self.files.read(handle, offset, len).map(Reply::Data),
            Request::Write {
                handle,
                offset,
                data,
                awaited,
            } => done(self.files.write(handle, offset, &data, awaited)),
            Request::Patch(handle, patch) => done(self.files.patch(handle, &patch)),
            Request::Conflict(handle) => done(self.files.conflict(handle)),
            Request::Allocate {
                handle,
                mode,
                offset,
                len,
            } => done(self.files.allocate(handle, mode, offset, len)),
            Request::Sync(FileRef::Open(handle)) => done(self.files.sync(handle)),
            Request::Sync(directory) => {
                done(file_ops::reopen(&self.resolve(&directory)?, libc::O_DIRECTORY)?.sync_all())
            }
            Request::Flush(handle, owner) => {
                let flushed = self.files.flush(handle);
                self.locks.release_owner(self.files.get(handle)?, owner)?;
                done(flushed)
            }
            Request::Close(handle) => {
                self.files.close(handle);
                self.locks.release_handle(handle);
                Ok(Reply::Done)
            }
            Request::Flock(handle, kind) => done(file_ops::flock(self.files.get(handle)?, kind)),
            Request::SetLock(handle, owner, lock) => {
                done(self.locks.set(handle, self.files.get(handle)?, owner, lock))
            }
            Request::TestLock(handle, owner, lock) => {
                let file = self.files.get(handle)?;
                self.locks.test(handle, file, owner, lock).map(Reply::Lock)
            }
        }
    }

    fn resolve(&mut self, file: &FileRef) -> io::Result<File> {
        match file {
            FileRef::Path(path, ino) => self.tree.resolve(Path::new(path), *ino),
            FileRef::Open(handle) => self.files.get(*handle)?.try_clone(),
        }
    }

    fn child(&mut self, Entry(directory, name): Entry) -> io::Result<Child> {
        Child::new(self.resolve(&directory)?, name)
    }

    fn lookup(&mut self, child: &Child) -> io::Result<Reply> {
        let metadata = child.open(libc::O_PATH, 0)?.metadata()?;
        Ok(Reply::Attr(self.tree.attr(&metadata)))
    }

    fn list(&mut self, directory: &FileRef, limit: usize) -> io::Result<Reply> {
        let directory = self.resolve(directory)?;
        self.tree.list(&directory, limit).map(Reply::Listing)
    }

    fn make(&mut self, entry: Entry, new: NewFile) -> io::Result<Reply> {
        let child = self.child(entry)?;
        let path = child.path();
        match new {
            NewFile::Node(mode) => match mode & libc::S_IFMT {
                libc::S_IFDIR => DirBuilder::new().mode(mode).create(path),
                libc::S_IFREG | libc::S_IFIFO | libc::S_IFSOCK if mode & SET_ID == 0 => {
                    inodes::mknod(&path, mode)
                }
                _ => errno(libc::EPERM),
            },
            NewFile::Symlink(text) => symlink(text, path),
            NewFile::HardLink(file) => file_ops::link(&self.resolve(&file)?, &path),
        }?;
        self.lookup(&child)
    }

    fn change(&mut self, file: &FileRef, changes: &Changes) -> io::Result<Reply> {
        let file = self.resolve(file)?;
        if let Some(size) = changes.size {
            // The fd need not be open for writing.
            file.set_len(size)
                .or_else(|_| files::reopen(&file, libc::O_WRONLY)?.set_len(size))?;
        }
        if changes.uid.or(changes.gid).is_some() {
            if let libc::S_IFCHR | libc::S_IFBLK = self.tree.attr(&file.metadata()?).kind() {
                return errno(libc::EPERM);
            }
            // If the fd refers to a symbolic link, this changes the link itself.
            chown(own_path(&file), changes.uid, changes.gid)?;
        }
        if let Some(mode) = changes.mode {
            match self.tree.attr(&file.metadata()?).kind() {
                libc::S_IFDIR => {}
                libc::S_IFREG | libc::S_IFIFO | libc::S_IFSOCK if mode & SET_ID == 0 => {}
                libc::S_IFLNK => return errno(libc::EOPNOTSUPP),
                _ => return errno(libc::EPERM),
            }
            fs::set_permissions(own_path(&file), Permissions::from_mode(mode))?;
        }
        if let Some(times) = changes.times {
            file_ops::set_times(&file, times)?;
        }
        Ok(Reply::Attr(self.tree.attr(&file.metadata()?)))
    }

    fn opened(&mut self, file: File, flags: i32, cached: Option<Version>) -> io::Result<Reply> {
        let attr = self.tree.attr(&file.metadata()?);
        Ok(Reply::Opened(Opened {
            attr,
            settled: files::is_settled(attr.ctime),
            nearly_full: flags & libc::O_ACCMODE != libc::O_RDONLY && files::is_nearly_full(&file),
            head: files::head(&file, &attr, cached),
            handle: self.files.insert(file, flags)?,
        }))
    }
}

fn modifies(request: &Request) -> bool {
    match request {
        Request::Open { flags, .. } | Request::Reopen(_, flags) => {
            flags & (libc::O_ACCMODE | libc::O_CREAT) != libc::O_RDONLY
        }
        Request::Access(_, mask) => mask & libc::W_OK != 0,
        Request::Lookup(_)
        | Request::GetAttr(_)
        | Request::ReadLink(_)
        | Request::List(..)
        | Request::StatFs(_)
        | Request::Read { .. }
        | Request::Sync(_)
        | Request::Flush(..)
        | Request::Close(_)
        | Request::Flock(..)
        | Request::SetLock(..)
        | Request::TestLock(..) => false,
        _ => true,
    }
}
