//! The files that a restart reopens by name.
//!
//! A checkpoint stores offsets into these files, so it is valid only together with their contents.
//! They are flushed before the checkpoint is committed, and checked for changes before a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::files::{self, OpenFile};
use super::stamp::{Stamp, Stamps};
use super::tree::{Tree, What};
use crate::sys::{abi, filesystems};

pub(super) const O_ACCMODE: u32 = 3;
const O_RDWR: u32 = 2;
const O_APPEND: u32 = 0o2000;

/// An open file description, a shared mapping or a working directory.
#[derive(Default)]
struct Reference {
    path: String,
    flags: u32,
    offset: u64,
    /// The file descriptors by which `mosrun -O` can replace it.
    fds: Vec<i32>,
}

impl Reference {
    fn new(path: &str, flags: u32) -> Reference {
        Reference {
            path: path.to_owned(),
            flags,
            ..Reference::default()
        }
    }

    fn writes(&self) -> bool {
        self.flags & O_ACCMODE != 0
    }

    fn appends(&self) -> bool {
        self.writes() && self.flags & O_APPEND != 0
    }

    /// Whether the next write would leave a hole in a file of `size` bytes.
    fn leaves_hole(&self, size: u64) -> bool {
        self.writes() && !self.appends() && self.offset > size
    }
}

/// Everything that a job refers to by pathname.
pub struct DataFiles(Vec<Reference>);

impl DataFiles {
    /// Those of a single process. Files in its `private` directories are in the checkpoint itself.
    pub fn of_process(open: &[OpenFile], directory: &str, private: &[String]) -> DataFiles {
        let named = open
            .iter()
            .filter(|file| matches!(file.what, files::What::File | files::What::Directory));
        let named = named.map(|file| Reference {
            offset: file.position,
            fds: [file.fd].into_iter().chain(file.same_as).collect(),
            ..Reference::new(&file.path, file.flags)
        });
        let all = named.chain([Reference::new(directory, 0)]);
        DataFiles::new(all.filter(|it| {
            !private
                .iter()
                .any(|dir| Path::new(&it.path).starts_with(dir))
        }))
    }

    pub fn of_tree(tree: &Tree) -> DataFiles {
        let named = |thing: usize, flags: u32| {
            let thing = &tree.things[thing];
            matches!(thing.what, What::Named | What::Held { passing: true, .. })
                .then(|| Reference::new(&thing.name, flags))
        };
        let open = tree.opened.iter().enumerate().filter_map(|(index, open)| {
            let first = tree.members[0].descriptors.iter();
            Some(Reference {
                offset: open.position,
                fds: first
                    .filter(|it| it.opened == index)
                    .map(|it| it.fd)
                    .collect(),
                ..named(open.thing, open.flags)?
            })
        });
        let views = tree.living().flat_map(|member| &member.views);
        let mapped = views.filter_map(|view| {
            let writable = u64::from(view.prot) & abi::PROT_WRITE != 0;
            named(view.thing, if writable { O_RDWR } else { 0 })
        });
        let directories = tree.living().map(|it| Reference::new(&it.directory, 0));
        DataFiles::new(open.chain(mapped).chain(directories))
    }

    fn new(all: impl Iterator<Item = Reference>) -> DataFiles {
        let is_virtual = |path: &str| path.starts_with("/proc/") || path.starts_with("/sys/");
        DataFiles(all.filter(|it| !is_virtual(&it.path)).collect())
    }

    /// Whether `replaced`, the arguments of `mosrun -O`, names a descriptor of `path`.
    pub(super) fn is_replaced(&self, path: &str, replaced: &BTreeMap<i32, String>) -> bool {
        (self.0.iter())
            .any(|it| it.path == path && it.fds.iter().any(|fd| replaced.contains_key(fd)))
    }

    /// Records the state of the regular files. The job must be stopped.
    ///
    /// # Errors
    ///
    /// If a restart would not find a file or directory.
    pub fn stamps(&self) -> io::Result<Stamps> {
        let mut stamps = Stamps::new();
        for Reference { path, fds, .. } in &self.0 {
            // These may come from another mount namespace, and are easily replaced with -O.
            let is_standard = fds.iter().any(|fd| *fd <= 2);
            match fs::metadata(path) {
                Ok(metadata) => stamps.extend(Stamp::of(&metadata).map(|it| (path.clone(), it))),
                Err(error) if error.kind() == ErrorKind::NotFound && !is_standard => {
                    return Err(io::Error::other(format!(
                        "a restart could not reopen {path:?}: it was removed, or its name is not UTF-8"
                    )));
                }
                Err(error) => log::debug!("cannot stat {path}: {error}"),
            }
        }
        Ok(stamps)
    }

    /// Flushes everything that the job has written. Its closed files may be on any filesystem, so
    /// all are flushed. Open files are also flushed singly, because sync(2) reports no errors.
    ///
    /// The job may be running again, so the files are opened anew: a duplicate of its descriptor
    /// would keep its flock(2) locks alive and make execve(2) fail with `ETXTBSY`.
    ///
    /// # Errors
    ///
    /// If the filesystem reports a write error.
    pub fn sync(&self) -> io::Result<()> {
        let written = self
            .0
            .iter()
            .filter(|it| it.writes() && Stamp::read(&it.path).is_some());
        let paths = written.flat_map(|it| Path::new(&it.path).ancestors().take(2));
        paths
            .collect::<BTreeSet<_>>()
            .into_iter()
            .rev()
            .try_for_each(sync)?;
        filesystems::sync_all();
        Ok(())
    }

    /// Compares the files with their `stamps`. `replaced` holds the arguments of `mosrun -O`.
    ///
    /// # Errors
    ///
    /// If a file has lost output that a restart would replace with NUL bytes.
    pub fn changes(
        &self,
        stamps: &Stamps,
        replaced: &BTreeMap<i32, String>,
    ) -> io::Result<Changes> {
        let mut changes = Changes::default();
        for file in &self.0 {
            let path = &file.path;
            if let Some(other) = file.fds.iter().find_map(|fd| replaced.get(fd)) {
                // A missing replacement is created empty.
                let now = fs::metadata(other).map_or(Some(Stamp::default()), |it| Stamp::of(&it));
                changes.note_hole(file, other, now);
                continue;
            }
            match (stamps.get(path), Stamp::read(path)) {
                (Some(saved), Some(now)) => changes.compare(file, *saved, now)?,
                (_, now) => changes.note_hole(file, path, now),
            }
        }
        Ok(changes)
    }
}

fn sync(path: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(abi::O_NONBLOCK as i32);
    let Ok(file) = options.open(path) else {
        // It is unreadable or was just removed. A restart still detects lost output.
        log::info!("cannot open {} to flush it", path.display());
        return Ok(());
    };
    match file.sync_all() {
        Err(error)
            if !matches!(
                error.kind(),
                ErrorKind::InvalidInput | ErrorKind::Unsupported
            ) =>
        {
            Err(io::Error::other(format!(
                "cannot flush {}: {error}",
                path.display()
            )))
        }
        _ => Ok(()),
    }
}

/// Differences from the checkpoint that do not prevent a restart.
#[derive(Default)]
pub struct Changes {
    warnings: BTreeSet<String>,
    /// Files in append mode that have grown, with their saved sizes.
    appended: BTreeMap<String, u64>,
}

impl Changes {
    fn note_hole(&mut self, file: &Reference, path: &str, now: Option<Stamp>) {
        if now.is_some_and(|now| file.leaves_hole(now.size)) {
            self.warnings.insert(format!(
                "{path:?} ends before the saved offset {}; NUL bytes will fill the gap",
                file.offset
            ));
        }
    }

    fn compare(&mut self, file: &Reference, saved: Stamp, now: Stamp) -> io::Result<()> {
        let (path, before, after) = (&file.path, saved.size, now.size);
        if after < before {
            let shrunk =
                format!("{path:?} has shrunk from {before} to {after} bytes since the checkpoint");
            if file.leaves_hole(after) {
                return Err(io::Error::other(format!(
                    "{shrunk}; restore it, or accept the loss with \"truncate -s {before}\", \
                     and restart without redirecting output to it"
                )));
            }
            self.warnings.insert(shrunk);
        } else if after > before && file.appends() {
            self.appended.insert(path.clone(), before);
        } else if now != saved && after > 0 {
            self.warnings
                .insert(format!("{path:?} was modified after the checkpoint"));
        }
        Ok(())
    }

    /// Discards the output that was appended after the checkpoint.
    ///
    /// # Errors
    ///
    /// If a file cannot be truncated.
    pub fn truncate_appended(&mut self) -> io::Result<()> {
        while let Some((path, size)) = self.appended.pop_first() {
            let file = File::options().write(true).open(&path);
            file.and_then(|file| file.set_len(size))
                .map_err(|error| io::Error::other(format!("cannot truncate {path:?}: {error}")))?;
        }
        Ok(())
    }

    pub fn into_warnings(self) -> impl Iterator<Item = String> {
        let appended = self.appended.into_iter().map(|(path, size)| {
            format!(
                "{path:?} has grown since the checkpoint, so output after byte {size} \
                 may appear twice; restarting with --truncate discards it"
            )
        });
        self.warnings.into_iter().chain(appended)
    }
}
