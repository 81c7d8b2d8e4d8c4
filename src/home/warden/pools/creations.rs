//! The files that the current task of a worker has created, and that nothing else has opened. If the
//! task is repeated, it must not find them half written (`docs/internals/tasks.md`).
//!
//! A file is watched only if it was missing just before the worker's open, and is still empty. Any later
//! open or close ends the watch. Without such evidence, no file is removed.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use crate::home::warden::tree::{Tree, lineage};
use crate::sys::ids::{Fd, Pid};
use crate::sys::{abi, procfs, tracked};

/// For each worker. A file that is closed while still empty may keep its watch.
const MAX_FILES: usize = 256;

/// Device and inode number.
type FileId = (u64, u64);

#[derive(Default)]
pub(crate) struct Creations {
    inotify: Option<OwnedFd>,
    /// The file that each worker is about to create.
    expected: HashMap<Pid, PathBuf>,
    /// By watch descriptor.
    unused: HashMap<i32, (Pid, FileId)>,
}

impl Creations {
    /// `pid` is about to open `path`, relative to `directory`, with `O_CREAT`.
    pub(crate) fn before_open(&mut self, pid: Pid, directory: Fd, path: &Path) {
        let path = match directory {
            _ if path.is_absolute() => as_seen_by(pid, path),
            Fd(abi::AT_FDCWD) => Path::new(&format!("/proc/{pid}/cwd")).join(path),
            Fd(fd) => Path::new(&format!("/proc/{pid}/fd/{fd}")).join(path),
        };
        match path.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => self.expected.insert(pid, path),
            _ => self.expected.remove(&pid),
        };
    }

    pub(crate) fn after_open(&mut self, pid: Pid) {
        if let Some(path) = self.expected.remove(&pid)
            && let Err(error) = self.watch(pid, &path)
        {
            log::debug!("cannot watch {}: {error}", path.display());
        }
    }

    fn watch(&mut self, pid: Pid, path: &Path) -> io::Result<()> {
        let before = path.symlink_metadata()?;
        if !before.is_file() || before.len() > 0 {
            return Ok(());
        }
        self.read_events();
        if self.unused.values().filter(|it| it.0 == pid).count() >= MAX_FILES {
            self.forget(pid);
        }
        let inotify = match &mut self.inotify {
            Some(fd) => fd,
            none => none.insert(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?),
        };
        let events = WatchFlags::OPEN | WatchFlags::CLOSE | WatchFlags::ONESHOT;
        let watch = inotify::add_watch(inotify, path, events | WatchFlags::DONT_FOLLOW)?;
        let file = path.symlink_metadata()?;
        // Two workers can both find a file missing.
        let is_shared = self.unused.remove(&watch).is_some();
        if !is_shared && file.len() == 0 && id(&file) == id(&before) {
            self.unused.insert(watch, (pid, id(&file)));
        }
        Ok(())
    }

    /// Call when a task of `pid` may have ended with files open, and when `pid` exits.
    pub(crate) fn forget(&mut self, pid: Pid) {
        self.expected.remove(&pid);
        let Some(inotify) = &self.inotify else { return };
        for (watch, _) in self.unused.extract_if(|_, (owner, _)| *owner == pid) {
            // An event may have ended it.
            let _ = inotify::remove_watch(inotify, watch);
        }
    }

    /// Removes the files that a lost worker still has open. Returns their paths.
    pub(crate) fn remove(&mut self, tree: &Tree, pid: Pid) -> Vec<String> {
        self.after_open(pid);
        let mut removed = Vec::new();
        for (fd, path) in procfs::fds(pid.0).unwrap_or_default() {
            if let Ok(file) = tracked::file_of(pid.0, fd)
                && self.is_unused(pid, file)
                && !is_open_elsewhere(tree, pid, file)
            {
                match self.unlink(pid, &as_seen_by(pid, Path::new(&path)), file) {
                    Ok(is_removed) => removed.extend(is_removed.then_some(path)),
                    Err(error) => log::warn!("cannot remove {path}: {error}"),
                }
            }
        }
        self.forget(pid);
        removed
    }

    /// Renames the file first, so that no process can open it between the last check and its removal.
    fn unlink(&mut self, pid: Pid, path: &Path, file: FileId) -> io::Result<bool> {
        let is_it = |path: &Path| {
            (path.symlink_metadata()).is_ok_and(|it| id(&it) == file && it.nlink() == 1)
        };
        let aside = path.with_file_name(format!(".mos-lost-{pid}-{}", file.1));
        if !is_it(path) || aside.symlink_metadata().is_ok() {
            return Ok(false);
        }
        fs::rename(path, &aside)?;
        let is_removed = is_it(&aside) && self.is_unused(pid, file);
        if !is_removed {
            // Unlike a rename, this does not replace a file that has just been created.
            fs::hard_link(&aside, path)?;
        }
        fs::remove_file(&aside).map(|()| is_removed)
    }

    fn is_unused(&mut self, pid: Pid, file: FileId) -> bool {
        self.read_events();
        self.unused.values().any(|it| *it == (pid, file))
    }

    fn read_events(&mut self) {
        let Some(fd) = &self.inotify else { return };
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(fd, &mut buffer);
        while let Ok(event) = reader.next() {
            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                self.unused.clear();
            }
            self.unused.remove(&event.wd());
        }
    }
}

fn id(file: &Metadata) -> FileId {
    (file.dev(), file.ino())
}

fn as_seen_by(pid: Pid, absolute: &Path) -> PathBuf {
    let relative = absolute.strip_prefix("/").unwrap_or(absolute);
    Path::new(&format!("/proc/{pid}/root")).join(relative)
}

/// Finds a process that opened the file just before its watch began, or was given the worker's fd. The
/// worker's descendants are killed with it.
fn is_open_elsewhere(tree: &Tree, worker: Pid, file: FileId) -> bool {
    let has_file = |Pid(pid)| {
        let mut fds = procfs::descriptors(pid).into_iter().flatten();
        fds.any(|fd| tracked::file_of(pid, fd).is_ok_and(|it| it == file))
    };
    let mut others = tree.iter().map(|it| it.pid()).filter(|it| *it != worker);
    others.any(|pid| has_file(pid) && lineage(pid).all(|it| it != worker))
}
