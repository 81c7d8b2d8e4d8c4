//! Whether a file is one that the process maps already.
//!
//! Inode numbers alone do not tell: those in `/dev/shm` count up from 1, past those of libraries.
//! Devices do, unless stat(2) reports another than `/proc/PID/maps`, as on overlayfs and Btrfs.

use std::io;

use crate::guest::mm::Memory;
use crate::guest::task::{Current, FileStat, batched};
use crate::image::FileArea;
use crate::migrate::deputy::listed::Given;
use crate::sys::filesystems::Filesystem;
use crate::sys::ids::Fd;
use crate::sys::{abi, procfs};

/// How the program names a file.
#[derive(Clone, Copy)]
pub enum FileAtHome<'a> {
    Open(Fd),
    /// A directory fd and a path.
    At(u64, &'a [u8]),
}

impl FileAtHome<'_> {
    pub(super) fn may_be_among<'a>(
        self,
        current: &mut Current,
        stat: FileStat,
        files: impl IntoIterator<Item = &'a FileArea>,
    ) -> io::Result<bool> {
        let alike = files.into_iter().filter(|it| it.inode == stat.inode);
        let devices = Vec::from_iter(alike.map(|it| it.dev));
        Ok(devices.contains(&stat.dev) || !devices.is_empty() && !self.has_one_device(current)?)
    }

    pub fn may_be_copied(
        self,
        current: &mut Current,
        stat: FileStat,
        mm: &Memory,
    ) -> io::Result<bool> {
        self.may_be_among(current, stat, mm.files.files.values())
    }

    pub(super) fn may_be_forwarded(
        self,
        current: &mut Current,
        stat: FileStat,
    ) -> io::Result<bool> {
        if !current.forwarded_maps().may_have_file(stat.inode) {
            return Ok(false);
        }
        // Only the deputy knows the devices of forwarded files.
        let maps = current.deputy().read_file(c"/proc/thread-self/maps")?;
        let Some(maps) = maps else {
            return Ok(true);
        };
        let is_it = |map: procfs::Mapping| {
            (map.dev, map.inode) == (stat.dev, stat.inode)
                && (current.forwarded_maps()).overlaps(map.start, map.end - map.start)
        };
        let maps = String::from_utf8_lossy(&maps);
        let is_found = maps.lines().filter_map(procfs::parse_mapping).any(is_it);
        Ok(is_found || !self.has_one_device(current)?)
    }

    fn has_one_device(self, current: &mut Current) -> io::Result<bool> {
        let (directory, path) = match self {
            FileAtHome::Open(fd) => {
                return Ok(current
                    .filesystem(fd)?
                    .is_some_and(Filesystem::has_one_device));
            }
            FileAtHome::At(directory, path) => (Given::Word(directory), Given::Text(path)),
        };
        let flags = Given::Word(abi::O_PATH | abi::O_CLOEXEC);
        let open = batched(abi::SYS_OPENAT, [directory, path, flags]);
        let [(fd @ 0.., _)] = current.deputy().list(&[open])?[..] else {
            return Ok(false);
        };
        let fd = Fd::from_arg(fd as u64);
        let result = FileAtHome::Open(fd).has_one_device(current)?;
        current.close_at_home(fd).map(|()| result)
    }
}
