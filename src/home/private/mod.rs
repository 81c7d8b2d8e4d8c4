//! Private temporary files (`mosrun -X`): directories that only one tree of processes sees.
//!
//! The supervisor provides their [`storage`], and mosrun mounts it in a new mount namespace before
//! it executes the program. The warden and its movers stay outside that namespace.

pub(super) mod directories;
pub mod filter;
mod lexical;
pub mod namespace;
pub mod storage;

use std::fmt::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::sys::{mounts, procfs};
#[doc(hidden)]
pub use lexical::Lead;

/// The maximum size of a message between mosrun and the supervisor.
const MAX_FRAME: usize = 1 << 16;

/// The mounts of a tree's private directories. Pathnames cannot identify private files: an
/// inherited fd may refer to a public file of the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "MountPoints", into = "MountPoints")]
pub struct Mounted(Vec<MountPoint>, directories::StorageRoot);

/// The serialized form of [`Mounted`].
#[derive(Serialize, Deserialize)]
#[serde(rename = "Mounted")]
struct MountPoints(Vec<MountPoint>);

impl From<MountPoints> for Mounted {
    fn from(points: MountPoints) -> Mounted {
        Mounted(points.0, Default::default())
    }
}

impl From<Mounted> for MountPoints {
    fn from(mounted: Mounted) -> MountPoints {
        MountPoints(mounted.0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MountPoint {
    path: String,
    id: u64,
}

impl Mounted {
    /// The mount points, without symbolic links. None is below another.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.0.iter().map(|point| &point.path)
    }

    /// Whether `path` leads the caller to a private file.
    pub fn contains(&self, path: &Path) -> bool {
        mounts::id_of(path).is_ok_and(|id| self.0.iter().any(|point| point.id == id))
    }

    /// Whether `fd` of process `pid` refers to a private file.
    pub fn contains_fd(&self, pid: i32, fd: i32) -> bool {
        self.contains(procfs::fd_path(pid, fd).as_ref())
    }
}

/// The directories as the user names them (manual, mosrun(1)).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directories(Vec<String>);

/// Most of them.
const MOST: usize = 10;
/// Most characters of one.
const LONGEST: usize = 256;
/// Whatever is in these concerns all processes.
const NEVER: [&str; 4] = ["/etc", "/proc", "/sys", "/dev"];

impl Directories {
    /// One more.
    ///
    /// # Errors
    ///
    /// Why it cannot be one, in the manual's words.
    pub fn add(&mut self, name: &str) -> Result<(), String> {
        if self.0.len() == MOST {
            return Err("Too many private directories".to_owned());
        }
        if name.chars().count() > LONGEST {
            return Err("Private directory name too long".to_owned());
        }
        let parts = parts(name.as_bytes());
        let Some(parts) = parts.filter(|_| !name.contains("..")) else {
            return Err(format!("Invalid private-directory name ({name})"));
        };
        let mut plain = String::new();
        for part in parts {
            // A string takes all that is written.
            let _ = write!(plain, "/{}", String::from_utf8_lossy(part));
        }
        if is_disallowed(Path::new(&plain)) {
            return Err(format!("Disallowed private-directory name ({name})"));
        }
        if !self.0.contains(&plain) {
            self.0.push(plain);
        }
        Ok(())
    }

    pub fn names(&self) -> &[String] {
        &self.0
    }

    pub fn are_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `path` is one of these directories, or below one.
    pub fn cover(&self, path: &Path) -> bool {
        self.0.iter().any(|name| path.starts_with(name))
    }
}

fn is_disallowed(path: &Path) -> bool {
    path.parent().is_none() || NEVER.iter().any(|never| path.starts_with(never))
}

impl From<Vec<String>> for Directories {
    fn from(names: Vec<String>) -> Directories {
        Directories(names)
    }
}

/// The names that a whole path is made of.
fn parts(path: &[u8]) -> Option<Vec<&[u8]>> {
    let parts = path.strip_prefix(b"/")?.split(|byte| *byte == b'/');
    let parts: Vec<&[u8]> = parts.filter(|part| !matches!(part, [] | [b'.'])).collect();
    (!parts.contains(&&b".."[..])).then_some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(names: &[&str]) -> Directories {
        let mut directories = Directories::default();
        for name in names {
            directories.add(name).unwrap();
        }
        directories
    }

    #[test]
    fn names_that_cannot_be_private_are_refused() {
        let long = format!("/{}", "x".repeat(LONGEST));
        for (name, why) in [
            ("tmp", "Invalid private-directory name (tmp)"),
            ("/a/../b", "Invalid private-directory name (/a/../b)"),
            ("/dev/shm", "Disallowed private-directory name (/dev/shm)"),
            ("//etc/./x", "Disallowed private-directory name (//etc/./x)"),
            ("/", "Disallowed private-directory name (/)"),
            (&long, "Private directory name too long"),
        ] {
            assert_eq!(of(&[]).add(name), Err(why.to_owned()));
        }
        let ten: Vec<String> = (0..MOST).map(|n| format!("/d{n}")).collect();
        let mut ten = of(&ten.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(
            ten.add("/x"),
            Err("Too many private directories".to_owned())
        );
        assert_eq!(of(&["/devices", "/x//y/."]).names(), ["/devices", "/x/y"]);
    }
}
