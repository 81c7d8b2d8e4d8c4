//! Direct reads: this node's own mount supplies the data of a file that home has opened. See
//! `docs/internals/files.md`.
//!
//! A path and an equal status only select a candidate. Home then compares each byte with its own
//! file, unless [`identity`] proves that both nodes read the same one.

mod heads;
mod identity;

use std::collections::HashMap;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use self::heads::Heads;
use crate::cache::mounted::{MountedFile, Status};
use crate::guest::task::{Current, FileStat};
use crate::sys::filesystems::handle_of;
use crate::sys::ids::Fd;
use crate::sys::mount_table::{self, MountEntry};

/// How long this node's mount table is reused.
const TABLE_LIFETIME: Duration = Duration::from_secs(10);
const MAX_DEVICES: usize = 64;

pub struct DirectFile {
    pub file: MountedFile,
    /// Home need only confirm that the file's version is unchanged.
    pub is_proven: bool,
}

/// The mount tables of both nodes. They may be outdated, and so only suggest where to look.
#[derive(Clone, Default)]
pub struct Mounts {
    /// Those that may be shared storage, and when they were read.
    local: Option<(Arc<[MountEntry]>, Instant)>,
    /// By device.
    home: HashMap<u64, Arc<[MountEntry]>>,
}

pub fn status_of(home: &FileStat) -> Status {
    Status {
        size: home.size,
        mtime: home.mtime,
        ctime: home.ctime,
    }
}

fn has_status(local: &Metadata, home: &FileStat) -> bool {
    Status::of(local) == status_of(home)
}

impl Mounts {
    fn local(&mut self) -> Arc<[MountEntry]> {
        self.local.take_if(|it| it.1.elapsed() > TABLE_LIFETIME);
        let read = || {
            let all = mount_table::own().into_iter();
            let shared = all.filter(MountEntry::may_be_shared);
            (shared.collect(), Instant::now())
        };
        Arc::clone(&self.local.get_or_insert_with(read).0)
    }

    /// Whether this node may have any shared storage.
    pub fn has_shared(&mut self) -> bool {
        !self.local().is_empty()
    }

    fn at_home(&mut self, current: &mut Current, device: u64) -> io::Result<Arc<[MountEntry]>> {
        if self.home.len() == MAX_DEVICES {
            self.home.clear();
        }
        if let Some(mounts) = self.home.get(&device) {
            return Ok(Arc::clone(mounts));
        }
        let table = current.deputy().read_file(c"/proc/thread-self/mountinfo")?;
        let all = mount_table::parse(&table.unwrap_or_default()).into_iter();
        let mounts = all.filter(|it| it.device == device).collect();
        Ok(Arc::clone(self.home.entry(device).or_insert(mounts)))
    }

    /// Finds a candidate for `fd`, which home has at `path`.
    pub fn open(
        &mut self,
        current: &mut Current,
        (fd, path): (Fd, &Path),
        version: FileStat,
    ) -> io::Result<Option<DirectFile>> {
        if !self.has_shared() {
            return Ok(None);
        }
        let mut home = self.at_home(current, version.dev)?;
        let mut handle = None;
        if home.iter().any(|it| identity::may_prove(it, &version)) {
            // A proof needs the present tables.
            *self = Mounts::default();
            home = self.at_home(current, version.dev)?;
            handle = identity::prepare(current, fd, home.first(), &version)?;
        }
        let found = MountedFile::open(candidates(path, &home, &self.local()), move |file, it| {
            let has_handle = || handle.is_some() && handle_of(file) == handle;
            has_status(it, &version).then(|| has_handle().then_some(it.dev()))
        });
        Ok(found.map(|(file, device)| {
            // The open may have triggered an automount.
            let is_of_server = |device| {
                let mut local = mount_table::own().into_iter();
                local.any(|it| it.device == device && home.iter().any(|o| it.has_server_of(o)))
            };
            let is_proven = device.is_some_and(is_of_server);
            log::debug!("reading {} directly (proven: {is_proven})", path.display());
            DirectFile { file, is_proven }
        }))
    }
}

/// The same path, and those in other mounts of the same server.
fn candidates(path: &Path, home: &[MountEntry], local: &[MountEntry]) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(path.is_absolute().then(|| path.to_owned()));
    for there in home {
        for other in local.iter().filter_map(|it| it.translate(there, path)) {
            if !paths.contains(&other) {
                paths.push(other);
            }
        }
    }
    paths
}
