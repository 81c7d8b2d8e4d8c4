//! Maps FUSE requests to the client's operations. Those not listed here are unsupported.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fuser::{
    AccessFlags, Errno, FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, InitFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags,
    ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLock,
    ReplyOpen, ReplyStatfs, ReplyWrite, Request as Call, RequestId, SecurityContext, SetAttr,
    TimeOrNow, WriteFlags,
};

use super::locks::LockRequest;
use super::{Client, Result, convert};
use crate::mrc::protocol::{Changes, FileRef, MAX_DATA, NewFile, ROOT, Reply, Request};

pub struct Adapter(pub Arc<Client>);

impl Filesystem for Adapter {
    fn init(&mut self, _: &Call, config: &mut KernelConfig) -> io::Result<()> {
        let needed = InitFlags::FUSE_POSIX_LOCKS
            | InitFlags::FUSE_FLOCK_LOCKS
            | InitFlags::FUSE_PARALLEL_DIROPS;
        if config.add_capabilities(needed).is_err() || config.set_max_write(MAX_DATA).is_err() {
            return Err(io::Error::other("the kernel's FUSE driver is too old"));
        }
        // With it, the parts of one direct write could arrive out of order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn interrupt(&self, _: &Call, id: RequestId) -> Result<()> {
        self.0.state().waiters.remove(id);
        Ok(())
    }

    fn lookup(&self, call: &Call, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        convert::entry(
            &self.0.owners,
            reply,
            self.0.lookup(call.pid(), (dir.0, name.into())),
        );
    }

    fn forget(&self, _: &Call, ino: INodeNo, count: u64) {
        self.0.state().inodes.forget(ino.0, count);
    }

    fn getattr(&self, call: &Call, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        convert::attr(&self.0.owners, reply, self.0.getattr(call.pid(), ino.0));
    }

    fn setattr(
        &self,
        call: &Call,
        ino: INodeNo,
        wanted: SetAttr,
        fh: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr {
            uid,
            gid,
            size,
            atime,
            mtime,
            ..
        } = wanted;
        let mode = wanted.mode.map(convert::permissions);
        // Truncation sets the times itself, and does not require owning the file.
        let sets_times = size.is_none() && atime.or(mtime).is_some();
        let times = sets_times.then(|| [atime, mtime].map(convert::new_time));
        let mut changes = Changes {
            size,
            mode,
            uid,
            gid,
            times,
        };
        self.0.translate_owner(call.pid(), ino.0, &mut changes);
        let result = self.0.setattr(ino.0, fh.map(|fh| fh.0), changes);
        if let Ok(attr) = &result
            && (mode.or(gid).is_some() || matches!(mtime, Some(TimeOrNow::SpecificTime(_))))
        {
            self.0.owners.check_copy(attr);
        }
        convert::attr(&self.0.owners, reply, result);
    }

    fn access(&self, _: &Call, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let request = |file| Request::Access(file, mask.bits());
        let answer = self.0.call_on(ino.0, request);
        convert::empty(reply, answer.and_then(|it| it.done()));
    }

    fn readlink(&self, _: &Call, ino: INodeNo, reply: ReplyData) {
        let answer = self.0.call_on(ino.0, Request::ReadLink);
        convert::data(reply, answer.and_then(|it| it.data().map(<[u8]>::to_vec)));
    }

    fn mknod(
        &self,
        _: &Call,
        dir: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = NewFile::Node(convert::mode(kind, mode));
        convert::entry(
            &self.0.owners,
            reply,
            self.0.make((dir.0, name.into()), new),
        );
    }

    fn mkdir(
        &self,
        _: &Call,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = NewFile::Node(convert::mode(FileType::Directory, mode));
        convert::entry(
            &self.0.owners,
            reply,
            self.0.make((dir.0, name.into()), new),
        );
    }

    fn symlink(
        &self,
        _: &Call,
        dir: INodeNo,
        name: &OsStr,
        text: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = NewFile::Symlink(text.into());
        convert::entry(
            &self.0.owners,
            reply,
            self.0.make((dir.0, name.into()), new),
        );
    }

    fn link(&self, _: &Call, ino: INodeNo, dir: INodeNo, name: &OsStr, reply: ReplyEntry) {
        convert::entry(
            &self.0.owners,
            reply,
            self.0.link(ino.0, (dir.0, name.into())),
        );
    }

    fn unlink(&self, _: &Call, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        convert::empty(reply, self.0.remove(&(dir.0, name.into()), Request::Unlink));
    }

    fn rmdir(&self, _: &Call, dir: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = (dir.0, name.into());
        convert::empty(reply, self.0.remove(&name, Request::RemoveDir));
    }

    fn rename(
        &self,
        _: &Call,
        dir: INodeNo,
        name: &OsStr,
        new_dir: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to) = ((dir.0, name.into()), (new_dir.0, new_name.into()));
        convert::empty(reply, self.0.rename(from, to, flags.bits()));
    }

    fn open(&self, call: &Call, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.0.open(call.pid(), ino.0, flags.0) {
            Ok((handle, flags)) => reply.opened(FileHandle(handle), flags),
            Err(errno) => reply.error(errno),
        }
    }

    fn create(
        &self,
        call: &Call,
        dir: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        OpenFlags(flags): OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mode = convert::mode(FileType::RegularFile, mode);
        match self.0.create(call.pid(), (dir.0, name.into()), flags, mode) {
            Ok(((attr, generation), handle, flags)) => {
                let (attr, fh) = (
                    convert::file_attr(&self.0.owners, &attr),
                    FileHandle(handle),
                );
                reply.created(&Duration::ZERO, &attr, Generation(generation), fh, flags);
            }
            Err(errno) => reply.error(errno),
        }
    }

    fn read(
        &self,
        _: &Call,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // Only a read that bypasses the page cache has an owner.
        let result = match owner {
            Some(_) => self.0.read(fh.0, offset, len),
            None => self.0.read_pages(fh.0, offset, len),
        };
        convert::data(reply, result);
    }

    fn write(
        &self,
        _: &Call,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        origin: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let result = match origin.contains(WriteFlags::FUSE_WRITE_CACHE) {
            true => self.0.write_pages(fh.0, offset, data),
            false => self.0.write(fh.0, offset, data, flags.0),
        };
        match result {
            Ok(()) => reply.written(data.len() as u32),
            Err(errno) => reply.error(errno),
        }
    }

    fn fallocate(
        &self,
        _: &Call,
        _: INodeNo,
        FileHandle(handle): FileHandle,
        offset: u64,
        len: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        convert::empty(reply, self.0.allocate(handle, mode.bits(), offset, len));
    }

    fn flush(&self, _: &Call, _: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        convert::empty(reply, self.0.flush(fh.0, owner.0));
    }

    fn fsync(&self, _: &Call, _: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        let request = Request::Sync(FileRef::Open(fh.0));
        convert::empty(reply, self.0.call(request).done());
    }

    fn release(
        &self,
        _: &Call,
        _: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        convert::empty(reply, self.0.release(fh.0));
    }

    fn opendir(&self, _: &Call, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.0.open_directory(ino.0) {
            Ok(stream) => reply.opened(FileHandle(stream), FopenFlags::empty()),
            Err(errno) => reply.error(errno),
        }
    }

    fn readdir(&self, _: &Call, ino: INodeNo, fh: FileHandle, at: u64, mut reply: ReplyDirectory) {
        match self.0.read_directory(ino.0, fh.0, at, &mut reply) {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    }

    fn fsyncdir(&self, _: &Call, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let answer = self.0.call_on(ino.0, Request::Sync);
        convert::empty(reply, answer.and_then(|it| it.done()));
    }

    fn releasedir(&self, _: &Call, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.0.close_directory(fh.0);
        reply.ok();
    }

    fn statfs(&self, _: &Call, ino: INodeNo, reply: ReplyStatfs) {
        let answer = match self.0.call_on(ino.0, Request::StatFs) {
            Ok(answer) => answer,
            // A removed directory has no path.
            Err(_) => self
                .0
                .call(Request::StatFs(FileRef::Path(".".into(), ROOT))),
        };
        match answer.wait() {
            Ok(&Reply::StatFs([blocks, free, avail, files, ffree, size, name_max])) => {
                let size = size as u32;
                reply.statfs(
                    blocks,
                    free,
                    avail,
                    files,
                    ffree,
                    size,
                    name_max as u32,
                    size,
                );
            }
            other => reply.error(other.err().unwrap_or(Errno::EIO)),
        }
    }

    fn getlk(
        &self,
        _: &Call,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        last: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let lock = convert::record_lock(kind, start, last);
        match self.0.test_lock(ino.0, fh.0, owner.0, lock) {
            Ok(lock) => convert::locked(reply, lock),
            Err(errno) => reply.error(errno),
        }
    }

    fn setlk(
        &self,
        call: &Call,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        last: u64,
        kind: LockType,
        _: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let request = LockRequest {
            id: call.request_id(),
            ino: ino.0,
            handle: fh.0,
            owner: Some(owner.0),
            lock: convert::record_lock(kind, start, last),
            wait,
        };
        self.0.start_lock(request, reply);
    }

    fn flock(
        &self,
        call: &Call,
        ino: INodeNo,
        fh: FileHandle,
        _: LockOwner,
        kind: LockType,
        _: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let request = LockRequest {
            id: call.request_id(),
            ino: ino.0,
            handle: fh.0,
            owner: None,
            lock: convert::record_lock(kind, 0, i64::MAX as u64),
            wait,
        };
        self.0.start_lock(request, reply);
    }
}
