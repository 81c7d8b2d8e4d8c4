//! The lock file beside a job's checkpoints. It keeps a second `mos up` from continuing the same job,
//! also on another machine, and tells `mos up --save` where the job runs.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::config::host_name;
use crate::config::temporary::SLURM_JOB_ID;
use crate::sys::identity::Identity;
use crate::sys::unix;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holder {
    pub host: String,
    /// The process of `mos up`.
    pub owner: Identity,
    pub slurm_job: Option<String>,
    /// `None` until the command has started.
    pub running: Option<Running>,
    /// The command line that continues the job.
    pub continuation: String,
    /// `mos up` has become the command, which neither locks this file nor removes it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_command: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Running {
    /// The directory of its home node.
    pub root: PathBuf,
    pub pid: i32,
}

impl Holder {
    pub fn this_process(continuation: String) -> io::Result<Holder> {
        Ok(Holder {
            host: host_name()?,
            owner: Identity::of(std::process::id() as i32)?,
            slurm_job: std::env::var(SLURM_JOB_ID).ok(),
            running: None,
            continuation,
            is_command: false,
        })
    }

    pub fn read(path: &Path) -> Option<Holder> {
        ron::from_str(&fs::read_to_string(path).ok()?).ok()
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = crate::sys::terminal::printable(&self.host);
        write!(f, "process {} on {host}", self.owner.pid)?;
        let job = self
            .slurm_job
            .as_ref()
            .and_then(|it| it.parse::<u64>().ok());
        job.map_or(Ok(()), |id| write!(f, ", in Slurm job {id}"))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("its job is still running{}", .0.as_ref().map_or(String::new(), |it| format!(", as {it}")))]
    Taken(Option<Box<Holder>>),
    /// The filesystem has no locks, or the job holds none.
    #[error("its job may still be running, as {0}; if it has ended, remove {path}", path = .1.display())]
    Unknown(Box<Holder>, PathBuf),
    #[error(transparent)]
    File(#[from] io::Error),
}

/// Dropping this removes the file.
pub struct Claim {
    file: File,
    path: PathBuf,
}

impl Claim {
    pub fn take(path: &Path, holder: &Holder) -> Result<Claim, Error> {
        loop {
            let mut options = File::options();
            options.write(true).create(true).mode(0o600);
            let file = options.custom_flags(libc::O_NOFOLLOW).open(path)?;
            let locked = unix::try_lock(&file);
            match (locked, Holder::read(path).map(Box::new)) {
                (Ok(false), other) => return Err(Error::Taken(other)),
                // A mos up that has become its command has closed the file.
                (_, Some(other)) if other.owner.is_running() => {
                    return Err(Error::Taken(Some(other)));
                }
                (locked, Some(other))
                    if other.host != holder.host && (locked.is_err() || other.is_command) =>
                {
                    return Err(Error::Unknown(other, path.to_owned()));
                }
                _ => {}
            }
            // Otherwise its last holder has just removed it.
            if is_at(&file, path) {
                let path = path.to_owned();
                let claim = Claim { file, path };
                return Ok(claim.write(holder).map(|()| claim)?);
            }
        }
    }

    pub fn write(&self, holder: &Holder) -> io::Result<()> {
        let text = ron::to_string(holder).map_err(io::Error::other)? + "\n";
        self.file.write_all_at(text.as_bytes(), 0)?;
        self.file.set_len(text.len() as u64)?;
        // Other clients of a network filesystem would see nothing before the file is closed.
        self.file.sync_data()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if is_at(&self.file, &self.path) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let inode = |it: io::Result<fs::Metadata>| it.map(|it| it.ino()).ok();
    inode(file.metadata()) == inode(path.symlink_metadata())
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = include_str!("../../../tests/data/stored/checkpoint.lock");

    #[test]
    fn a_stored_file_is_read() {
        let holder: Holder = ron::from_str(STORED).unwrap();
        assert_eq!(holder.to_string(), "process 4700 on n3, in Slurm job 71");
        assert_eq!(ron::to_string(&holder).unwrap(), STORED.trim_end());
    }

    #[test]
    fn a_job_without_a_lock_keeps_the_name_from_other_machines() {
        let path = std::env::temp_dir().join(format!("mos-unlocked-{}", std::process::id()));
        let mut other: Holder = ron::from_str(STORED).unwrap();
        let here = Holder::default();
        fs::write(&path, STORED).unwrap();
        assert!(Claim::take(&path, &here).is_ok());
        other.is_command = true;
        fs::write(&path, ron::to_string(&other).unwrap()).unwrap();
        assert!(matches!(Claim::take(&path, &here), Err(Error::Unknown(..))));
        assert!(Claim::take(&path, &other).is_ok());
    }

    #[test]
    fn only_a_lock_or_a_running_owner_keeps_the_name() {
        let path = std::env::temp_dir().join(format!("mos-claim-{}", std::process::id()));
        let (ended, running) = (
            ron::from_str(STORED).unwrap(),
            Holder::this_process("".into()),
        );
        let is_taken = || matches!(Claim::take(&path, &ended), Err(Error::Taken(Some(_))));
        fs::write(&path, STORED).unwrap();
        let claim = Claim::take(&path, &ended).unwrap();
        assert!(is_taken());
        drop(claim);
        assert!(!path.exists());
        fs::write(&path, ron::to_string(&running.unwrap()).unwrap()).unwrap();
        assert!(is_taken());
        fs::remove_file(&path).unwrap();
    }
}
