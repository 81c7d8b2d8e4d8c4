//! `up.created`: the paths that `mos up` has created, oldest first, each terminated by a null byte.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::config::Paths;

use crate::applets::common::named;

pub const FILE: &str = "up.created";

pub struct Manifest {
    file: PathBuf,
    paths: Vec<PathBuf>,
}

impl Manifest {
    pub fn load(paths: &Paths) -> io::Result<Manifest> {
        let file = paths.etc().join(FILE);
        let bytes = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| named(&file, error))?,
        };
        let entries = bytes.split(|byte| *byte == 0);
        let mut paths: Vec<PathBuf> = entries.map(|it| OsStr::from_bytes(it).into()).collect();
        // What follows the last terminator is empty or incomplete. `add` overwrites it.
        paths.pop();
        Ok(Manifest { file, paths })
    }

    pub fn add(&mut self, path: &Path) -> io::Result<()> {
        if self.paths.iter().any(|known| known == path) {
            return Ok(());
        }
        let end: usize = self.paths.iter().map(|it| it.as_os_str().len() + 1).sum();
        let entry = [path.as_os_str().as_bytes(), b"\0"].concat();
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&self.file);
        file.and_then(|file| file.write_all_at(&entry, end as u64))
            .map_err(|error| named(&self.file, error))?;
        self.paths.push(path.into());
        Ok(())
    }

    /// Records a path that is about to be written, unless it exists. Returns whether it is missing.
    pub fn add_if_missing(&mut self, path: &Path) -> io::Result<bool> {
        if path.symlink_metadata().is_ok() {
            return Ok(false);
        }
        self.add(path).map(|()| true)
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &PathBuf> {
        self.paths.iter().rev()
    }
}

/// Removes a file, or a directory if it is empty.
pub fn remove(path: &Path) -> io::Result<()> {
    use ErrorKind::{DirectoryNotEmpty, NotFound, ResourceBusy, StaleNetworkFileHandle};
    let removed = path
        .symlink_metadata()
        .and_then(|meta| match meta.is_dir() {
            true => fs::remove_dir(path),
            false => fs::remove_file(path),
        });
    removed.or_else(|error| match error.kind() {
        // Busy: a mount point, or a deleted file that NFS keeps until it is closed.
        NotFound | StaleNetworkFileHandle | DirectoryNotEmpty | ResourceBusy => Ok(()),
        _ => Err(named(path, error)),
    })
}

/// `root` and everything below it, parents first. Does not follow symlinks.
pub fn tree(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = vec![root.to_owned()];
    if root.symlink_metadata().is_ok_and(|meta| meta.is_dir()) {
        for entry in fs::read_dir(root).map_err(|error| named(root, error))? {
            paths.extend(tree(&entry?.path())?);
        }
    }
    Ok(paths)
}

pub fn remove_tree(root: &Path) -> io::Result<()> {
    tree(root)?.iter().rev().try_for_each(|path| remove(path))
}
