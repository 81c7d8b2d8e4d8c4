//! A job's temporary directory on the target. It holds symbolic links to the mos commands and, if
//! there is no mount namespace, the mount points.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::sys::{process, unix};

const COMMANDS: &str = "bin";
const MOUNTS: &str = "root";

/// Dropping it unmounts and removes everything in it.
pub struct Scratch {
    path: PathBuf,
    /// The nominal paths of the exports that are mounted in it. Parents come first.
    relocated: Vec<PathBuf>,
}

impl Scratch {
    /// Creates it where mounts at `targets` will not hide it.
    pub fn outside(targets: Vec<PathBuf>) -> io::Result<Scratch> {
        let targets = Vec::from_iter(
            targets
                .into_iter()
                .map(|it| it.canonicalize().unwrap_or(it)),
        );
        let name = format!("mrc-{:016x}", unix::random_u64());
        [std::env::temp_dir(), "/var/tmp".into(), "/dev/shm".into()]
            .iter()
            .filter_map(|parent| Some(parent.canonicalize().ok()?.join(&name)))
            .filter(|path| !targets.iter().any(|target| path.starts_with(target)))
            .find(|path| DirBuilder::new().mode(0o700).create(path).is_ok())
            .map(|path| Scratch {
                path,
                relocated: Vec::new(),
            })
            .ok_or_else(|| io::Error::other("no temporary directory is writable; set TMPDIR there"))
    }

    /// Creates it to hold the mounts that cannot be at `targets`.
    pub fn containing(targets: Vec<PathBuf>) -> io::Result<Scratch> {
        let mut scratch = Scratch::outside(Vec::new())?;
        scratch.relocated = targets;
        Ok(scratch)
    }

    pub fn to_args(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.path].into_iter().chain(&self.relocated)
    }

    pub fn from_args(args: &[OsString]) -> Option<Scratch> {
        let mut paths = args.iter().map(PathBuf::from);
        let is_scratch = |name: &str| name.starts_with("mrc-");
        let path = paths.next()?;
        is_scratch(path.file_name()?.to_str()?).then(|| Scratch {
            path,
            relocated: paths.collect(),
        })
    }

    /// The prefix of the exports' paths, if they have one.
    pub fn mount_root(&self) -> Option<PathBuf> {
        (!self.relocated.is_empty()).then(|| self.path.join(MOUNTS))
    }

    /// Adds that prefix to a path in an export.
    pub fn locate(&self, path: &Path) -> PathBuf {
        match path.strip_prefix("/") {
            Ok(rest) if self.relocated.iter().any(|target| path.starts_with(target)) => {
                self.path.join(MOUNTS).join(rest)
            }
            _ => path.into(),
        }
    }

    /// Returns the directory of the links. They work while this process lives.
    pub fn link_commands(&self, names: &[&str]) -> io::Result<PathBuf> {
        let directory = self.path.join(COMMANDS);
        fs::create_dir(&directory)?;
        // An export may hide the binary's own path.
        let binary = format!("/proc/{}/exe", process::pid());
        for name in names {
            symlink(&binary, directory.join(name))?;
        }
        Ok(directory)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !self.path.exists() {
            return;
        }
        let points: Vec<PathBuf> = self.relocated.iter().map(|it| self.locate(it)).collect();
        for point in points.iter().rev() {
            for (program, lazily) in [
                ("fusermount3", "-uz"),
                ("fusermount", "-uz"),
                ("umount", "-l"),
            ] {
                let result = Command::new(program).arg(lazily).arg(point).output();
                if result.is_ok_and(|output| output.status.success()) {
                    break;
                }
            }
        }
        let _ = fs::remove_dir_all(self.path.join(COMMANDS));
        // Not recursively: if a mount remained, that would delete the user's files.
        let directories = points
            .iter()
            .chain([&self.path])
            .flat_map(|it| it.ancestors());
        for directory in directories.filter(|it| it.starts_with(&self.path)) {
            let _ = fs::remove_dir(directory);
        }
    }
}
