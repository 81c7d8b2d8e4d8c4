//! Conversions between the types of the file protocol and those of FUSE.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{
    FileAttr, FileType, Generation, INodeNo, LockType, Mode, ReplyAttr, ReplyData, ReplyEmpty,
    ReplyEntry, ReplyLock, TimeOrNow,
};

use super::cache::TTL;
use super::names::Found;
use super::{Owners, Result};
use crate::mrc::protocol::{Attr, Time};
use crate::sys::file_ops::RecordLock;

/// The I/O size that `stat` recommends, in bytes.
const BLOCK_SIZE: u32 = 64 << 10;
const NANOSECONDS: i128 = 1_000_000_000;

pub fn file_type(attr: &Attr) -> FileType {
    match attr.kind() {
        libc::S_IFDIR => FileType::Directory,
        libc::S_IFLNK => FileType::Symlink,
        libc::S_IFIFO => FileType::NamedPipe,
        libc::S_IFSOCK => FileType::Socket,
        libc::S_IFCHR => FileType::CharDevice,
        libc::S_IFBLK => FileType::BlockDevice,
        _ => FileType::RegularFile,
    }
}

pub fn permissions(mode: Mode) -> u32 {
    mode.bits().into()
}

/// The value of `st_mode`.
pub fn mode(kind: FileType, mode: Mode) -> u32 {
    let kind = match kind {
        FileType::Directory => libc::S_IFDIR,
        FileType::Symlink => libc::S_IFLNK,
        FileType::NamedPipe => libc::S_IFIFO,
        FileType::Socket => libc::S_IFSOCK,
        FileType::CharDevice => libc::S_IFCHR,
        FileType::BlockDevice => libc::S_IFBLK,
        FileType::RegularFile => libc::S_IFREG,
    };
    kind | permissions(mode)
}

pub fn file_attr(owners: &Owners, attr: &Attr) -> FileAttr {
    let (uid, gid) = owners.show(attr);
    FileAttr {
        ino: INodeNo(attr.ino),
        size: attr.size,
        blocks: attr.blocks,
        atime: system_time(attr.atime),
        mtime: system_time(attr.mtime),
        ctime: system_time(attr.ctime),
        crtime: UNIX_EPOCH,
        kind: file_type(attr),
        perm: (attr.mode & !libc::S_IFMT) as u16,
        nlink: attr.nlink,
        uid,
        gid,
        rdev: 0,
        blksize: BLOCK_SIZE,
        flags: 0,
    }
}

fn system_time((seconds, nanoseconds): Time) -> SystemTime {
    let distance = Duration::from_secs(seconds.unsigned_abs());
    let whole = match seconds {
        0.. => UNIX_EPOCH + distance,
        _ => UNIX_EPOCH - distance,
    };
    whole + Duration::from_nanos(nanoseconds as u64)
}

/// An argument of utimensat(2).
pub fn new_time(time: Option<TimeOrNow>) -> Time {
    let ns = match time {
        None => return (0, libc::UTIME_OMIT),
        Some(TimeOrNow::Now) => return (0, libc::UTIME_NOW),
        Some(TimeOrNow::SpecificTime(time)) => match time.duration_since(UNIX_EPOCH) {
            Ok(after) => after.as_nanos() as i128,
            Err(before) => -(before.duration().as_nanos() as i128),
        },
    };
    (
        ns.div_euclid(NANOSECONDS) as i64,
        ns.rem_euclid(NANOSECONDS) as i64,
    )
}

pub fn record_lock(kind: LockType, start: u64, last: u64) -> RecordLock {
    let kind = match kind {
        LockType::Read => libc::F_RDLCK,
        LockType::Write => libc::F_WRLCK,
        LockType::Unlock => libc::F_UNLCK,
    };
    let start = start as i64;
    let len = (last as i64).checked_add(1).map_or(0, |end| end - start);
    RecordLock { kind, start, len }
}

pub fn locked(reply: ReplyLock, lock: RecordLock) {
    let kind = match lock.kind {
        libc::F_RDLCK => LockType::Read,
        libc::F_UNLCK => LockType::Unlock,
        _ => LockType::Write,
    };
    let last = match lock.len {
        0 => i64::MAX as u64,
        len => (lock.start + (len - 1)) as u64,
    };
    reply.locked(lock.start as u64, last, kind, 0);
}

pub fn empty(reply: ReplyEmpty, result: Result<()>) {
    match result {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(errno),
    }
}

pub fn data(reply: ReplyData, result: Result<Vec<u8>>) {
    match result {
        Ok(data) => reply.data(&data),
        Err(errno) => reply.error(errno),
    }
}

pub fn attr(owners: &Owners, reply: ReplyAttr, result: Result<Attr>) {
    match result {
        Ok(attr) => reply.attr(&Duration::ZERO, &file_attr(owners, &attr)),
        Err(errno) => reply.error(errno),
    }
}

pub fn entry(owners: &Owners, reply: ReplyEntry, result: Result<Found>) {
    let (attr, generation) = match result {
        Ok((attr, generation)) => (file_attr(owners, &attr), Generation(generation)),
        Err(errno) => return reply.error(errno),
    };
    // The server verifies a directory's path with every request that uses it.
    let ttl = match attr.kind {
        FileType::Directory => TTL,
        _ => Duration::ZERO,
    };
    reply.entry_with_ttls(&Duration::ZERO, &ttl, &attr, generation);
}
