//! Serves syscalls on open files.

use std::io;

use super::FileCache;
use super::open_file::{FileOp, FileType, FirstRead, Read, View};
use crate::config::Optimization;
use crate::guest::fs::deferred::record_success;
use crate::guest::host::Syscall;
use crate::guest::mm::mapped_fd;
use crate::guest::task::{Action, Current, FileStat, Stamp, padded};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::GuestMemory;

impl FileCache {
    /// Dispatches on the open file in the first argument, which must be served by home.
    pub fn on_fd(&mut self, current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
        if call.nr == abi::SYS_MMAP
            && call.args[3] & abi::MAP_ANONYMOUS == 0
            && self.is_usable(current)
            && let Some(status) = self.software.status(current, mapped_fd(call))?
        {
            let known = Some((status, Stamp::new(current.version())));
            self.files.get_or_add(current, mapped_fd(call)).mapped_stat = known;
        }
        let fd = call.fd();
        let file_type = self
            .files
            .get(current, fd)
            .map_or(FileType::Unknown, |it| it.file_type);
        let op = file_type.dispatch(call.nr, &call.args);
        if let Some(op) = op {
            self.note(current, fd, op);
            self.is_cacheable = file_type != FileType::Unknown;
        }
        let result = match self.read_window(current, call) {
            Some(count) => Some(count),
            None => {
                self.drop_readahead(current)?;
                match op.filter(|_| self.is_usable(current)) {
                    Some(op) => self.serve(current, call, op)?,
                    None => self.read_beside_threads(current, fd, op)?,
                }
            }
        };
        if let (Some(FileOp::Read(_)), Some(count)) = (op, result) {
            self.files.get_or_add(current, fd).sequential += count as u64;
            // A program that polls a file would read the same bytes again, or none.
            if count > 0 && self.batch.is_valid(current.version()) {
                self.batch.renew();
            }
        }
        Ok(result.map(Action::Reply))
    }

    /// Tracks the access pattern, wherever the syscall is served.
    fn note(&mut self, current: &Current, fd: Fd, op: FileOp) {
        match (op, self.files.get(current, fd)) {
            (FileOp::Stat { .. }, _) => self.head_size.on_stat(fd),
            (FileOp::Close, _) if self.head_size.last_fd() == Some(fd) => {
                self.head_size.learn(self.predictor.history())
            }
            (FileOp::Duplicate { .. }, _) => self.duplicates_directories = true,
            (FileOp::Seek { offset, whence }, Some(file))
                if (offset, whence) != (0, abi::SEEK_CUR) =>
            {
                file.sequential = 0
            }
            (FileOp::Read(read), Some(file)) => {
                if let Some(offset) = read.offset
                    && std::mem::replace(&mut file.next_offset, offset + read.len) != offset
                {
                    file.sequential = 0;
                }
                self.head_size.on_read(fd, read);
            }
            _ => {}
        }
    }

    fn serve(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        op: FileOp,
    ) -> io::Result<Option<i64>> {
        let (fd, may_defer) = (call.fd(), Optimization::DeferredSyscalls.is_enabled());
        if op != FileOp::Close
            && let Some(result) = self.software.on_fd(current, fd, op)?
        {
            return Ok(Some(result));
        }
        if matches!(
            op,
            FileOp::Read(_) | FileOp::Stat { .. } | FileOp::Seek { .. }
        ) {
            self.revalidate(current, fd)?;
        }
        Ok(match op {
            FileOp::Read(read) => match self.read_head(current, fd, read) {
                Some((start, count)) => {
                    self.update_access_time(current, fd)?;
                    self.finish_read(current, fd, read, start, count)?
                }
                None => self.read_blocks(current, fd, read)?,
            },
            FileOp::List { buffer, len } => {
                let count = self.list(current, fd, buffer, len);
                if count.is_some() {
                    self.update_access_time(current, fd)?;
                }
                count
            }
            FileOp::Stat { buffer, path } => {
                let memory = current.memory();
                let view = self
                    .view(current, fd)
                    .filter(|view| view.has_access_time)
                    .filter(|_| path.is_none_or(|path| memory.read_cstr(path, 1).is_ok()));
                view.and_then(|view| memory.write(buffer, &view.stat).ok())
                    .map(|()| 0)
            }
            FileOp::Seek { offset, whence } => match self
                .view(current, fd)
                .and_then(|view| seek_within(view, offset, whence))
            {
                Some(target) => self
                    .seek(current, fd, target)
                    .map(|()| Some(target as i64))?,
                None => None,
            },
            FileOp::GetFlags => self
                .view(current, fd)
                .and_then(|view| Some(view.flags? as i64)),
            FileOp::IsTerminal => Some(-i64::from(abi::ENOTTY)),
            FileOp::Defer if may_defer => defer(current, call, 0)?,
            FileOp::Duplicate { min } if current.may_defer() => self.duplicate(current, call, min),
            // Closing releases locks, for which others may be waiting.
            FileOp::Close => {
                if !current.deputy().cancel_open(fd.arg()) {
                    if !may_defer || self.uses_locks {
                        return Ok(None);
                    }
                    current.deputy().call_later(call.nr, call.args)?;
                }
                record_success(current, call, 0);
                self.software.on_close(fd);
                self.free_fds.on_close(fd);
                self.batch.forget(fd);
                self.files.collect(current);
                Some(0)
            }
            FileOp::Defer | FileOp::Duplicate { .. } => None,
        })
    }

    /// The file's view, if it is valid.
    pub(super) fn view(&mut self, current: &Current, fd: Fd) -> Option<&mut View> {
        let view = self.files.get(current, fd)?.view.as_mut()?;
        self.batch
            .advance_to(view.position, current.version())
            .then_some(view)
    }

    /// Returns the offset and the number of the bytes read.
    fn read_head(&mut self, current: &Current, fd: Fd, read: Read) -> Option<(u64, u64)> {
        let view = self.view(current, fd)?;
        let (start, head) = (read.offset.or(view.offset)?, view.head.as_mut()?);
        // Home copied earlier bytes earlier. The dynamic loader rereads headers, which do not change.
        if start < head.cursor && !head.data.starts_with(b"\x7fELF") {
            return None;
        }
        let rest = head.data.get(start as usize..)?;
        let data = rest
            .get(..read.len as usize)
            .or(head.reaches_end.then_some(rest))?;
        current.memory().write(read.buffer, data).ok()?;
        head.cursor = start + data.len() as u64;
        Some((start, data.len() as u64))
    }

    fn update_access_time(&mut self, current: &mut Current, fd: Fd) -> io::Result<()> {
        let Some(view) = self.files.get(current, fd).and_then(|it| it.view.as_mut()) else {
            return Ok(());
        };
        match view.head.as_mut().and_then(|head| head.first_read.take()) {
            Some(FirstRead::Reveal(stat)) => view.stat = stat,
            Some(FirstRead::Repeat) => {
                view.has_access_time = false;
                let (status, deputy) = (FileStat::parse(&view.stat), current.deputy());
                self.batch.forget_inode(status.inode);
                match status.is_regular() {
                    true => deputy.read_later(fd.arg())?,
                    false => deputy.call_later(abi::SYS_GETDENTS64, padded([fd.arg()]))?,
                }
            }
            None => {}
        }
        Ok(())
    }

    pub(super) fn finish_read(
        &mut self,
        current: &mut Current,
        fd: Fd,
        read: Read,
        start: u64,
        count: u64,
    ) -> io::Result<Option<i64>> {
        if read.offset.is_none() {
            self.seek(current, fd, start + count)?;
        }
        Ok(Some(count as i64))
    }

    fn list(&mut self, current: &mut Current, fd: Fd, buffer: u64, len: u32) -> Option<i64> {
        let file = self.files.get(current, fd)?;
        let view = file.view.as_mut().filter(|view| view.fd == fd)?;
        let head = view
            .head
            .as_mut()
            .filter(|head| head.data.len() <= len as usize)?;
        if !self.batch.advance_to(head.position, current.version()) {
            return None;
        }
        if head.data.is_empty() {
            return head.reaches_end.then_some(0);
        }
        current.memory().write(buffer, &head.data).ok()?;
        if !current.deputy().cancel_seek(fd.arg()) {
            return None;
        }
        let count = head.data.len() as i64;
        self.scan
            .on_listing(file.path_key, std::mem::take(&mut head.data));
        Some(count)
    }

    /// Sets the file offset, after the view was found valid for the current syscall.
    fn seek(&mut self, current: &mut Current, fd: Fd, offset: u64) -> io::Result<()> {
        let view = self
            .files
            .get(current, fd)
            .and_then(|file| file.view.as_mut());
        match view.and_then(|view| view.offset.replace(offset)) == Some(offset) {
            true => Ok(()),
            false => current
                .deputy()
                .call_later(abi::SYS_LSEEK, padded([fd.arg(), offset, abi::SEEK_SET])),
        }
    }

    fn duplicate(&mut self, current: &mut Current, call: &Syscall, min: Fd) -> Option<i64> {
        self.check_continuity(current);
        let new = self.free_fds.take(min)?;
        current.deputy().give(call.fd().0, new.0, abi::O_CLOEXEC);
        self.batch.forget(new);
        record_success(current, call, new.0.into());
        Some(new.0.into())
    }
}

/// Every filesystem accepts offsets up to the end of the file.
fn seek_within(view: &View, offset: i64, whence: u64) -> Option<u64> {
    let size = FileStat::parse(&view.stat).size;
    super::seek_target(view.offset?, offset, whence).filter(|target| *target <= size)
}

fn defer(current: &mut Current, call: &Syscall, result: i64) -> io::Result<Option<i64>> {
    current.deputy().call_later(call.nr, call.args)?;
    record_success(current, call, result);
    Ok(Some(result))
}
