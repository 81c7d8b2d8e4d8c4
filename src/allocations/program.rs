//! A directory beside the join file, with the build of mos that nodes must run, and the script of
//! the jobs. The installed binary may be replaced while the cluster runs.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, linkat};

use crate::ssh::build_id_of;
use crate::sys::unix;

const OWN_BINARY: &str = "/proc/self/exe";
const BINARY: &str = "mos";
/// Begins the name of the script.
const SCRIPT: &str = "mos-job-";
/// The length of the random part of that name.
const MARK_DIGITS: usize = 16;

/// Removes the directory when it is dropped.
pub struct Directory(PathBuf);

fn beside(join_file: &Path) -> PathBuf {
    let name = join_file.file_name().unwrap_or_default();
    join_file.with_file_name(format!("mos-for-{}", name.display()))
}

/// Other users may be able to create files beside the join file.
fn is_own(directory: &Path) -> bool {
    let status = directory.symlink_metadata();
    status.is_ok_and(|it| it.is_dir() && it.uid() == unix::euid())
}

/// The binary beside a join file, if it is this `build`.
pub fn find(join_file: &Path, build: &str) -> Option<PathBuf> {
    let binary = Some(beside(join_file))
        .filter(|it| is_own(it))?
        .join(BINARY);
    (build_id_of(&binary).ok()? == build).then_some(binary)
}

/// Whether `name` is that of a script, and so selects the jobs of one cluster.
pub fn is_mark(name: &str) -> bool {
    (name.strip_prefix(SCRIPT)).is_some_and(|it| it.len() == MARK_DIGITS)
}

impl Directory {
    /// The caller must have created the join file.
    pub fn create(join_file: &Path) -> io::Result<Directory> {
        let path = beside(join_file);
        // A cluster that was killed has left it.
        drop(is_own(&path).then(|| Directory(path.clone())));
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(Directory(path)),
            Err(why) => Err(io::Error::other(format!("{}: {why}", path.display()))),
        }
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// A hard link is as good as a copy, since a running binary cannot be written.
    pub fn add_binary(&self) -> io::Result<PathBuf> {
        let binary = self.0.join(BINARY);
        if linkat(CWD, OWN_BINARY, CWD, &binary, AtFlags::SYMLINK_FOLLOW).is_err() {
            let copy = fs::copy(OWN_BINARY, &binary);
            // NFS reports an exceeded quota late.
            let copy = copy.and_then(|_| fs::File::open(&binary)?.sync_all());
            copy.inspect_err(|_| drop(fs::remove_file(&binary)))?;
        }
        Ok(binary)
    }

    /// Returns its pathname, which is unique.
    pub fn add_script(&self, text: &str) -> io::Result<PathBuf> {
        let name = format!("{SCRIPT}{:0MARK_DIGITS$x}", unix::random_u64());
        let script = self.0.join(name);
        fs::write(&script, text).map(|()| script)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if name == BINARY || is_mark(&name.to_string_lossy()) {
                let _ = fs::remove_file(entry.path());
            }
        }
        let _ = fs::remove_dir(&self.0);
    }
}
