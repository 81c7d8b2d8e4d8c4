//! A directory beside the join file, with the build of mos that nodes must run, and the script of
//! the jobs. The installed binary may be replaced while the cluster runs.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{AtFlags, CWD, FlockOperation, flock, linkat, statvfs};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};

use crate::config::host_name;
use crate::ssh::build_id_of;
use crate::sys::unix;

const OWN_BINARY: &str = "/proc/self/exe";
/// Begins the name of the directory.
const PREFIX: &str = "mos-for-";
const BINARY: &str = "mos";
const OWNER: &str = "owner";
/// Allows for nodes that notice the end of their cluster late.
const DRAIN_MARGIN: Duration = Duration::from_secs(3600);
/// Begins the name of the script.
const SCRIPT: &str = "mos-job-";
/// The length of the random part of that name.
const MARK_DIGITS: usize = 16;
/// The binary is copied only if the filesystem has room for this many copies, and the quota for
/// this many more.
const MIN_FREE_COPIES: u64 = 20;
const TRIAL_COPIES: usize = 4;

/// Removes the directory when it is dropped.
pub struct Directory {
    path: PathBuf,
    /// Held while the cluster runs.
    lock: Option<File>,
}

/// What tells another cluster when it may remove the directory of one that was killed.
#[derive(Serialize, Deserialize)]
struct Owner {
    /// The lock on this record may be invisible to other machines.
    host: String,
    /// How long nodes may still run the binary after the cluster's end.
    home_timeout: Duration,
    /// When another cluster first found the record unlocked.
    abandoned_at: Option<SystemTime>,
}

impl Owner {
    fn write(&self, file: &File) -> io::Result<()> {
        let text = ron::to_string(self).map_err(io::Error::other)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)
    }
}

fn lock_as_owner(directory: &Path, home_timeout: Duration) -> io::Result<File> {
    let file = File::create_new(directory.join(OWNER))?;
    flock(&file, FlockOperation::LockExclusive)?;
    let owner = Owner {
        host: host_name()?,
        home_timeout,
        abandoned_at: None,
    };
    owner.write(&file).map(|()| file)
}

/// Whether the cluster of `directory` ran on this machine, and has been gone for so long that its
/// nodes have ended. The first call after its end starts that time.
fn has_expired(directory: &Path, now: SystemTime) -> io::Result<bool> {
    let mut options = File::options();
    let file = options.read(true).write(true).open(directory.join(OWNER))?;
    let mut owner: Owner = ron::from_str(&io::read_to_string(&file)?).map_err(io::Error::other)?;
    if owner.host != host_name()? || !unix::try_lock(&file)? {
        return Ok(false);
    }
    let Some(abandoned_at) = owner.abandoned_at else {
        owner.abandoned_at = Some(now);
        return owner.write(&file).map(|()| false);
    };
    let age = now.duration_since(abandoned_at).unwrap_or_default();
    Ok(age > owner.home_timeout.saturating_add(DRAIN_MARGIN))
}

/// Removes the directories in `parent` that killed clusters have left.
fn remove_abandoned(parent: &Path, now: SystemTime) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().as_bytes().starts_with(PREFIX.as_bytes())
            && is_own(&path)
            && has_expired(&path, now).unwrap_or(false)
        {
            remove(&path);
        }
    }
}

/// Leaves any file that mos has not created, and then the directory too.
fn remove(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if name == BINARY || name == OWNER || is_mark(&name.to_string_lossy()) {
            let _ = fs::remove_file(entry.path());
        }
    }
    let _ = fs::remove_dir(directory);
}

fn beside(join_file: &Path) -> PathBuf {
    let name = join_file.file_name().unwrap_or_default();
    join_file.with_file_name(format!("{PREFIX}{}", name.display()))
}

/// Other users may be able to create files beside the join file.
fn is_own(directory: &Path) -> bool {
    let status = directory.symlink_metadata();
    status.is_ok_and(|it| it.is_dir() && it.uid() == unix::euid())
}

fn copy_to(binary: &Path) -> io::Result<File> {
    fs::copy(OWN_BINARY, binary)?;
    let file = File::open(binary)?;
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
    pub fn create(join_file: &Path, home_timeout: Duration) -> io::Result<Directory> {
        let path = beside(join_file);
        // A cluster that was killed has left it.
        if is_own(&path) {
            remove(&path);
        }
        if let Some(parent) = path.parent() {
            remove_abandoned(parent, SystemTime::now());
        }
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(Directory {
                // Without a valid record, as on a filesystem without locks, no other cluster removes it.
                lock: lock_as_owner(&path, home_timeout).ok(),
                path,
            }),
            Err(why) => Err(io::Error::other(format!("{}: {why}", path.display()))),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A hard link is as good as a copy, since a running binary cannot be written.
    pub fn add_binary(&self) -> io::Result<PathBuf> {
        let binary = self.path.join(BINARY);
        if linkat(CWD, OWN_BINARY, CWD, &binary, AtFlags::SYMLINK_FOLLOW).is_err() {
            self.copy_binary(&binary)
                .inspect_err(|_| drop(fs::remove_file(&binary)))?;
        }
        Ok(binary)
    }

    /// Fails unless the program's own files have room afterwards. Only a trial shows a quota.
    fn copy_binary(&self, binary: &Path) -> io::Result<()> {
        let (len, space) = (fs::metadata(OWN_BINARY)?.len(), statvfs(&self.path)?);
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
        let script = self.path.join(&name);
        fs::write(&script, format!("{text}# {name}\n")).map(|()| script)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // NFS would keep an open file in the directory under another name.
        self.lock = None;
        remove(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(600);

    #[test]
    fn a_killed_clusters_directory_is_removed_once_its_nodes_have_ended() {
        let parent = std::env::temp_dir().join(format!("mos-program-{:x}", unix::random_u64()));
        fs::create_dir(&parent).unwrap();
        let create = |name| {
            let directory = Directory::create(&parent.join(name), TIMEOUT).unwrap();
            fs::write(directory.path.join(BINARY), "").unwrap();
            directory
        };
        let [running, mut killed, mut elsewhere] = ["running", "killed", "elsewhere"].map(create);
        let other_host = Owner {
            host: "other host".into(),
            home_timeout: TIMEOUT,
            abandoned_at: None,
        };
        other_host.write(&elsewhere.lock.take().unwrap()).unwrap();
        // A child that another test has forked may share the file.
        flock(killed.lock.take().unwrap(), FlockOperation::Unlock).unwrap();

        let noticed = SystemTime::now() + 100 * DRAIN_MARGIN;
        for now in [noticed, noticed + TIMEOUT] {
            remove_abandoned(&parent, now);
            assert!(killed.path.join(BINARY).exists());
        }
        remove_abandoned(&parent, noticed + TIMEOUT + 2 * DRAIN_MARGIN);
        assert!(!killed.path.exists());
        assert!(running.path.join(BINARY).exists() && elsewhere.path.join(BINARY).exists());

        drop([running, elsewhere]);
        fs::remove_dir(&parent).unwrap();
    }
}
