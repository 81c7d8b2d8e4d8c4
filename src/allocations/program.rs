//! A directory beside the join file, with the build of mos that nodes must run, and the script of
//! the jobs. The installed binary may be replaced while the cluster runs.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, linkat, statvfs};
use rustix::process::{Resource, getrlimit};

use crate::ssh::build_id_of;
use crate::sys::unix;

const OWN_BINARY: &str = "/proc/self/exe";
const BINARY: &str = "mos";
/// Begins the name of the script.
const SCRIPT: &str = "mos-job-";
/// The length of the random part of that name.
const MARK_DIGITS: usize = 16;
/// The binary is copied only if the filesystem has room for this many copies, and the quota for
/// this many more.
const MIN_FREE_COPIES: u64 = 20;
const TRIAL_COPIES: usize = 4;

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

fn copy_to(binary: &Path) -> io::Result<fs::File> {
    fs::copy(OWN_BINARY, binary)?;
    let file = fs::File::open(binary)?;
    // NFS reports an exceeded quota late.
    file.sync_all().map(|()| file)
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
            self.copy_binary(&binary)
                .inspect_err(|_| drop(fs::remove_file(&binary)))?;
        }
        Ok(binary)
    }

    /// Fails unless the program's own files have room afterwards. Only a trial shows a quota.
    fn copy_binary(&self, binary: &Path) -> io::Result<()> {
        let (len, space) = (fs::metadata(OWN_BINARY)?.len(), statvfs(&self.0)?);
        if getrlimit(Resource::Fsize)
            .current
            .is_some_and(|it| it < len)
        {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if space.f_bavail.saturating_mul(space.f_frsize) < MIN_FREE_COPIES * len {
            return Err(io::Error::other("little space is left"));
        }
        let mut trials = Vec::new();
        for _ in 0..TRIAL_COPIES {
            trials.push(copy_to(binary)?);
            fs::remove_file(binary)?;
        }
        copy_to(binary).map(drop)
    }

    /// Returns its pathname, whose last part is unique and ends the script too.
    pub fn add_script(&self, text: &str) -> io::Result<PathBuf> {
        let name = format!("{SCRIPT}{:0MARK_DIGITS$x}", unix::random_u64());
        let script = self.0.join(&name);
        fs::write(&script, format!("{text}# {name}\n")).map(|()| script)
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
