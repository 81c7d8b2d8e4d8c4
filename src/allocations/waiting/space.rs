//! Checks the directories for frozen processes before they are needed.

use std::io;
use std::path::{Path, PathBuf};

use crate::config::{FreezeConf, Paths};
use crate::sys::nameless;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("FREEZE_DIR must be an absolute pathname")]
    Relative,
    #[error("cannot create files in {0} (FREEZE_DIR): {1}")]
    Unusable(PathBuf, io::Error),
}

pub struct Space {
    /// Those that movers use for a program with this process's environment.
    directories: Vec<PathBuf>,
    has_warned: bool,
}

impl Space {
    /// Fails if the user has chosen a directory that cannot be used.
    pub fn new(paths: &Paths) -> io::Result<Space> {
        let chosen = std::env::var_os("FREEZE_DIR").filter(|it| !it.is_empty());
        let directories = match chosen.map(PathBuf::from) {
            Some(it) if it.is_relative() => return Err(io::Error::other(Error::Relative)),
            Some(it) => match nameless::create(&it) {
                Ok(_) => vec![it],
                Err(why) => return Err(io::Error::other(Error::Unusable(it, why))),
            },
            None => {
                let own = std::env::var_os("HOME").map(|it| Path::new(&it).join(".freeze_dirs"));
                let lists = own.into_iter().chain([paths.etc().join("freeze.conf")]);
                let mut lists = lists.filter_map(|it| FreezeConf::read_dirs(&it).ok());
                let list = lists.find(|it| !it.dirs.is_empty()).unwrap_or_default();
                list.dirs.into_iter().map(|it| it.0).collect()
            }
        };
        Ok(Space {
            directories,
            has_warned: false,
        })
    }

    /// Returns a warning, once, if guests of this size could not all be frozen.
    pub fn check(&mut self, needed_mb: u64, free_memory_mb: u64) -> Option<String> {
        let first = self.directories.first().filter(|_| !self.has_warned)?;
        let free_mb = |directory: &PathBuf| {
            let status = rustix::fs::statvfs(directory)
                .ok()
                .filter(|it| it.f_blocks > 0)?;
            let free = status.f_bavail.saturating_mul(status.f_frsize) >> 20;
            Some(match nameless::is_in_memory(directory).ok()? {
                true => free.min(free_memory_mb),
                false => free,
            })
        };
        let free_mb: u64 = self.directories.iter().map(free_mb).sum::<Option<u64>>()?;
        self.has_warned = free_mb < needed_mb;
        self.has_warned.then(|| {
            format!(
                "warning: the processes have up to {needed_mb} MB, but {} can take only {free_mb} MB, so they \
                 can be lost if they must wait for a node; free some space, or set FREEZE_DIR for the next run",
                first.display()
            )
        })
    }
}
