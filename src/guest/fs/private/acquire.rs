//! Copies private files to this node, and reserves space at home for their growth.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};

use super::{BLOCK, Description, FileId, LocalFile, MAX_SIZE, NEEDS_HOME, TRANSFER_SIZE};
use crate::guest::fs::open_args;
use crate::guest::fs::private::PrivateFiles;
use crate::guest::fs::private::store::Store;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, FdKind, FileStat, Opened, Thread, padded};
use crate::image::format::calls::{Calls, Question};
use crate::migrate::deputy::Deputy;
use crate::sys::abi;
use crate::sys::errno::is_cut;
use crate::sys::ids::Fd;
use crate::syscall::{Fds, Growth};
use crate::wire::channel::{INLINE_IN, Request};
use crate::wire::warden::{self, Lending};

/// A file with no more transfers than this is not worth copying.
const MIN_TRANSFERS: u32 = 4;
/// Bounds of the space reserved beyond a write.
const MIN_EXTRA: u64 = 1 << 20;
const MAX_EXTRA: u64 = 64 << 20;
const BACKOFF: Duration = Duration::from_secs(1);
const FALLOC_FL_KEEP_SIZE: u64 = 1;

impl PrivateFiles {
    /// Fetches the file of a transfer, if it is private and the warden allows it.
    pub(super) fn acquire(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        let fd = call.fd();
        if !(0..Fds::END).contains(&fd.0) {
            return Ok(None);
        }
        let info = current.fds_mut().get_mut(fd);
        info.transfers = info.transfers.saturating_add(1);
        if info.is_public
            || info.transfers <= MIN_TRANSFERS
            || self
                .backoff_until
                .is_some_and(|until| Instant::now() < until)
            || current.fds().is_hidden(fd)
            || current
                .threads()
                .iter()
                .filter_map(Thread::forwarded)
                .any(|sent| sent.call.fd() == fd)
        {
            return Ok(None);
        }
        let mut action = None;
        match current.deputy().call_warden(warden::BorrowFile(fd))? {
            Ok(Lending::Lent) if self.fetch(current, call)? => {}
            Ok(Lending::Lent) => self.backoff_until = Some(Instant::now() + BACKOFF),
            Ok(Lending::Shared) => {
                self.backoff_until = Some(Instant::now() + BACKOFF);
                action = self.release(current, Action::GoHome(NEEDS_HOME))?;
            }
            _ => current.fds_mut().get_mut(fd).is_public = true,
        }
        current.collect_signals().map(|()| action)
    }

    fn reserved(&self) -> u64 {
        self.files.values().map(|local| local.reserved).sum()
    }

    /// Returns false if the file stays at home.
    fn fetch(&mut self, current: &mut Current, call: &Syscall) -> io::Result<bool> {
        let (fd, reserved) = (call.fd(), self.reserved());
        let store = self
            .store
            .get_or_insert_with(|| Store::of(current.home().node));
        let Some(stat) = current.fstat(fd)?.ok().filter(FileStat::is_regular) else {
            return Ok(false);
        };
        if stat.size > MAX_SIZE
            || reserved + stat.size > store.limit
            || is_locked(current.deputy(), fd)?
        {
            return Ok(false);
        }
        let Ok(contents) = store.file() else {
            return Ok(false);
        };
        let (path, args) = (
            format!("/proc/self/fd/{fd}\0"),
            padded([0, abi::O_RDWR | abi::O_CLOEXEC]),
        );
        let handle = match current.open_high(current.high_fds(), |deputy, _| {
            (deputy.call_with(abi::SYS_OPEN, args, 0, path.as_bytes())).map(Opened::Low)
        }) {
            Err(error) if is_cut(&error) => return Err(error),
            Ok(Some(handle)) => handle,
            // No permission, or no free fd.
            _ => return Ok(false),
        };
        current.fds_mut().hide(handle);
        let (mut offset, mut is_intact) = (0, true);
        while offset < stat.size && is_intact {
            let data = current
                .deputy()
                .read_part(handle.0, offset, TRANSFER_SIZE)?
                .unwrap_or_default();
            is_intact = !data.is_empty() && contents.write_all_at(&data, offset).is_ok();
            offset += data.len() as u64;
        }
        let (id, is_sparse) = ((stat.dev, stat.inode), stat.blocks * BLOCK < stat.size);
        let local = LocalFile {
            contents,
            handle,
            size_at_home: stat.size,
            reserved: if is_sparse { 0 } else { stat.size },
            is_dirty: false,
        };
        self.files.insert(id, local);
        if is_intact && self.open_locally(current, call, fd, id)? {
            return Ok(true);
        }
        self.remove(current, id).map(|()| false)
    }

    /// Opens the copy in the guest with the fd, access mode and offset that home has.
    fn open_locally(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        fd: Fd,
        id: FileId,
    ) -> io::Result<bool> {
        let query = |nr, second, third| Question {
            nr,
            args: padded([fd.arg(), second, third]),
            at: None,
        };
        let replies = current.deputy().ask(&[
            query(abi::SYS_FCNTL, abi::F_GETFL, 0),
            query(abi::SYS_LSEEK, 0, abi::SEEK_CUR),
        ])?;
        let (&[(flags @ 0.., _), (offset @ 0.., _)], Some(local)) =
            (&replies[..], self.files.get(&id))
        else {
            return Ok(false);
        };
        let flags = OFlags::from_bits_retain(flags as u32) & (OFlags::ACCMODE | OFlags::APPEND);
        let path = format!("/proc/self/fd/{}", local.contents.as_raw_fd());
        let opened = rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty());
        let opened = opened.map(File::from).map_err(io::Error::from);
        let installed = opened.and_then(|mut file| {
            file.seek(SeekFrom::Start(offset as u64))?;
            current.install_fd(call, file.as_fd(), fd).map(|()| file)
        });
        let Ok(file) =
            installed.inspect_err(|error| log::debug!("a private file stays at home: {error}"))
        else {
            return Ok(false);
        };
        self.drop_closed_descriptions(current);
        let key = self
            .descriptions
            .last_key_value()
            .map_or(0, |(key, _)| key + 1);
        self.descriptions.insert(
            key,
            Description {
                id,
                file,
                appends: flags.contains(OFlags::APPEND),
                is_duplicated: false,
            },
        );
        current.fds_mut().set_kind(fd, FdKind::Private(key));
        Ok(true)
    }

    /// Returns false if the opened file has a local copy that the guest cannot open.
    pub(super) fn on_open(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        fd: Fd,
    ) -> io::Result<bool> {
        let Ok(id) = current.fstat(fd)?.map(|stat| (stat.dev, stat.inode)) else {
            return Ok(true);
        };
        let Some(local) = self.files.get_mut(&id) else {
            return Ok(true);
        };
        // `creat` always truncates.
        if open_args(current, call).is_none_or(|(_, flags)| flags & abi::O_TRUNC != 0) {
            local.contents.set_len(0)?;
            (local.size_at_home, local.reserved, local.is_dirty) = (0, 0, true);
        }
        self.open_locally(current, call, fd, id)
    }

    /// Returns false if either node lacks the space for a write.
    pub(super) fn reserve(&mut self, current: &mut Current, growth: &Growth) -> io::Result<bool> {
        let Some((open, local)) = self.get(current, Fd(growth.fd)) else {
            return Ok(false);
        };
        local.is_dirty = true;
        let start = match growth.offset {
            _ if open.appends => local.contents.metadata()?.len(),
            Some(offset) => offset,
            None => open.file.stream_position()?,
        };
        let (id, end) = (open.id, start.saturating_add(growth.bytes));
        if end <= local.reserved || self.allocate(current, id, end)? {
            return Ok(true);
        }
        self.prune(current)?;
        self.allocate(current, id, end)
    }

    fn allocate(&mut self, current: &mut Current, id: FileId, end: u64) -> io::Result<bool> {
        let (total, limit) = (
            self.reserved(),
            self.store.as_ref().map_or(0, |store| store.limit),
        );
        let Some(local) = self.files.get_mut(&id) else {
            return Ok(false);
        };
        for wanted in [end.saturating_add(end.clamp(MIN_EXTRA, MAX_EXTRA)), end] {
            let more = wanted.saturating_sub(local.reserved);
            let args = [
                local.handle.arg(),
                FALLOC_FL_KEEP_SIZE,
                local.reserved,
                more,
            ];
            if total.saturating_add(more) <= limit
                && current.try_home(abi::SYS_FALLOCATE, args)? == 0
            {
                local.reserved = wanted;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether the file may have a record lock, which closing any fd of it would release.
fn is_locked(deputy: &mut Deputy, fd: Fd) -> io::Result<bool> {
    // Unlike `F_GETLK`, this also reports the caller's own locks.
    const F_OFD_GETLK: u64 = 36;
    const F_WRLCK: u8 = 1;
    const F_UNLCK: u8 = 2;
    let (mut flock, buffer) = ([0; 32], deputy.base + INLINE_IN);
    flock[0] = F_WRLCK;
    let request = Request {
        nr: abi::SYS_FCNTL,
        args: padded([fd.arg(), F_OFD_GETLK, buffer]),
        in_len: flock.len() as u64,
        out_ptr: buffer,
        out_fixed: 1,
        ..Request::default()
    };
    Ok(deputy.rpc(&request, &flock)? != (0, vec![F_UNLCK]))
}
