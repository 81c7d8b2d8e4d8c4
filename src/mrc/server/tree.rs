//! Confines paths to the exported directory, and numbers its inodes.
//!
//! Every request is resolved from the export's root, so a directory that is moved out of the export
//! becomes unreachable. Symbolic links are never followed here: the target's kernel does that.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::errno;
use crate::mrc::protocol::{Attr, Ino, Listing, ROOT};
use crate::sys::file_ops;
use crate::sys::openers::{own_path, reference};

/// Inode numbers from here on are assigned, mostly to files of filesystems mounted in the export.
const FIRST_ASSIGNED: Ino = 1 << 62;

pub struct Tree {
    root: File,
    device: u64,
    /// By device and real inode number.
    assigned: HashMap<(u64, u64), Ino>,
}

impl Tree {
    pub fn open(path: &Path) -> io::Result<Tree> {
        let root = reference(path)?;
        let metadata = root.metadata()?;
        Ok(Tree {
            root,
            device: metadata.dev(),
            assigned: HashMap::from([((metadata.dev(), metadata.ino()), ROOT)]),
        })
    }

    /// Returns an `O_PATH` fd.
    pub fn resolve(&mut self, path: &Path, ino: Ino) -> io::Result<File> {
        let file = file_ops::open_beneath(&self.root, path, libc::O_PATH, 0);
        let file = file.or_else(|error| match error.raw_os_error() {
            Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP) => errno(libc::ESTALE),
            _ => Err(error),
        })?;
        if self.attr(&file.metadata()?).ino != ino {
            return errno(libc::ESTALE);
        }
        Ok(file)
    }

    pub fn attr(&mut self, metadata: &Metadata) -> Attr {
        Attr {
            ino: self.number(metadata.dev(), metadata.ino()),
            mode: metadata.mode(),
            uid: metadata.uid(),
            gid: metadata.gid(),
            nlink: metadata.nlink() as u32,
            size: metadata.size(),
            blocks: metadata.blocks(),
            atime: (metadata.atime(), metadata.atime_nsec()),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
            ctime: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    fn number(&mut self, device: u64, ino: u64) -> Ino {
        if device == self.device && (ROOT + 1..FIRST_ASSIGNED).contains(&ino) {
            return *self.assigned.get(&(device, ino)).unwrap_or(&ino);
        }
        let next = FIRST_ASSIGNED + self.assigned.len() as u64;
        *self.assigned.entry((device, ino)).or_insert(next)
    }

    pub fn list(&mut self, directory: &File, limit: usize) -> io::Result<Listing> {
        let mut listing = Vec::new();
        for entry in fs::read_dir(own_path(directory))?.take(limit) {
            let entry = entry?;
            let attr = match entry.metadata() {
                Ok(metadata) => self.attr(&metadata),
                Err(_) => Attr {
                    ino: entry.ino(),
                    mode: match entry.file_type() {
                        Ok(kind) if kind.is_dir() => libc::S_IFDIR,
                        Ok(kind) if kind.is_symlink() => libc::S_IFLNK,
                        _ => libc::S_IFREG,
                    },
                    ..Attr::default()
                },
            };
            listing.push((entry.file_name(), attr));
        }
        Ok(listing)
    }
}

pub fn usage(file: &File) -> io::Result<[u64; 7]> {
    let fs = file_ops::statfs(file)?;
    Ok([
        fs.f_blocks,
        fs.f_bfree,
        fs.f_bavail,
        fs.f_files,
        fs.f_ffree,
        fs.f_frsize as u64,
        fs.f_namelen as u64,
    ])
}

/// A single pathname component in a directory of the export.
pub struct Child {
    directory: File,
    name: OsString,
}

impl Child {
    pub fn new(directory: File, name: OsString) -> io::Result<Child> {
        if matches!(name.as_bytes(), b"" | b"." | b"..") || name.as_bytes().contains(&b'/') {
            return errno(libc::EINVAL);
        }
        Ok(Child { directory, name })
    }

    /// Only for syscalls that do not follow a final symbolic link. Valid for as long as `self`.
    pub fn path(&self) -> PathBuf {
        own_path(&self.directory).join(&self.name)
    }

    pub fn open(&self, flags: i32, mode: u32) -> io::Result<File> {
        file_ops::open_beneath(&self.directory, Path::new(&self.name), flags, mode)
    }
}
