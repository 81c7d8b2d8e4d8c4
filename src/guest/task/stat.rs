//! The status of files that are open at home.

use std::io;
use std::net::Ipv4Addr;

use crate::guest::task::{Current, Medium, padded};
use crate::image::format::calls::Calls;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::mem::{word32, word64};
use crate::wire::control::HomeFile;

/// The fields of `struct stat` that the host uses.
#[derive(Clone, Copy, Debug)]
pub struct FileStat {
    pub dev: u64,
    pub inode: u64,
    pub links: u64,
    pub mode: u32,
    pub size: u64,
    pub blocks: u64,
    /// Seconds and nanoseconds.
    pub atime: [u64; 2],
    pub mtime: [u64; 2],
    pub ctime: [u64; 2],
}

impl FileStat {
    /// The size of `struct stat`.
    pub const LEN: usize = 144;
    /// The offsets of `st_dev`, `st_mode` and `st_blocks`.
    pub const DEV: usize = 0;
    pub const MODE: usize = 24;
    pub const BLOCKS: usize = 64;
    pub const S_IFMT: u32 = 0o170_000;
    pub const S_IFREG: u32 = 0o100_000;
    pub const S_IFDIR: u32 = 0o040_000;

    pub fn parse(stat: &[u8]) -> FileStat {
        FileStat {
            dev: word64(stat, Self::DEV),
            inode: word64(stat, 8),
            links: word64(stat, 16),
            mode: word32(stat, Self::MODE),
            size: word64(stat, 48),
            blocks: word64(stat, Self::BLOCKS),
            atime: [word64(stat, 72), word64(stat, 80)],
            mtime: [word64(stat, 88), word64(stat, 96)],
            ctime: [word64(stat, 104), word64(stat, 112)],
        }
    }

    pub fn is_regular(&self) -> bool {
        self.mode & Self::S_IFMT == Self::S_IFREG
    }

    /// The size, followed by the other fields that identify the file's contents.
    pub fn version(&self) -> [u64; 5] {
        [
            self.size,
            self.dev,
            self.inode,
            self.ctime[0],
            self.ctime[1],
        ]
    }

    pub fn is_same_version(&self, other: &FileStat) -> bool {
        self.version() == other.version()
    }

    /// Files differ if this does. It omits what overlayfs changes: the device, and the upper bits.
    pub(crate) fn short_inode(&self) -> u32 {
        self.inode as u32
    }

    pub fn is_pipe(&self) -> bool {
        self.mode & Self::S_IFMT == 0o010_000
    }

    /// Whether it is a regular file or a directory, which can be opened without side effects.
    pub fn is_plain(&self) -> bool {
        self.is_regular() || self.is_directory()
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.mode & Self::S_IFMT == Self::S_IFDIR
    }

    /// The file's identity across the cluster.
    pub fn identity(&self, home: Ipv4Addr) -> HomeFile {
        HomeFile {
            home,
            name: (self.dev, self.inode),
            size: self.size,
            changed: self.ctime,
        }
    }
}

impl Current<'_> {
    /// The inner error is `-errno`.
    pub fn fstat(&mut self, fd: Fd) -> io::Result<Result<FileStat, i64>> {
        match self.fds.is_hidden(fd) {
            true => Ok(Err(-i64::from(abi::EBADF))),
            false => self.fstat_any(fd),
        }
    }

    /// Like [`Current::fstat`], but accepts mos's own fds.
    pub fn fstat_any(&mut self, fd: Fd) -> io::Result<Result<FileStat, i64>> {
        let (result, stat) =
            self.deputy()
                .call_out(abi::SYS_FSTAT, padded([fd.arg()]), 1, FileStat::LEN as u64)?;
        Ok(if result < 0 {
            Err(result)
        } else {
            Ok(FileStat::parse(&stat))
        })
    }

    /// Asks home once for each open fd.
    pub fn is_regular_file(&mut self, fd: Fd) -> io::Result<bool> {
        if self.fds.get(fd).medium.is_none() {
            self.identify(fd)?;
        }
        Ok(self.fds.get(fd).medium == Some(Medium::File))
    }

    /// Whether no other fd in any process shares the file offset. The warden may have to find that out.
    pub(crate) fn owns_offset(&mut self, fd: Fd) -> io::Result<bool> {
        if !self.fds.get(fd).is_exclusive && !self.fds.has_sent() {
            let is_alone = self.deputy().has_alone(fd.0)?;
            self.fds.get_mut(fd).is_exclusive = is_alone;
        }
        Ok(self.fds.get(fd).is_exclusive)
    }

    /// Adds the file's type and inode to the fd table, if the fd is open.
    pub(crate) fn identify(&mut self, fd: Fd) -> io::Result<()> {
        if let Ok(stat) = self.fstat(fd)? {
            self.fds.get_mut(fd).identify(&stat);
        }
        Ok(())
    }
}
