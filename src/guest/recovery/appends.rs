//! Writes at the end of a file, which need no point because a recovery can truncate the file.
//!
//! The journal has the size of each file at its first such write since the last point, and the stub
//! counts the bytes written. The two show whether another process has written too, in which case
//! the process cannot be recovered. Neither can it if the job has read the new bytes, so the
//! warden watches the file.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use super::Priority;
use crate::guest::host::Syscall;
use crate::guest::rollback;
use crate::guest::task::{Current, FileStat, batched};
use crate::image::store::journal::{APPENDS, Append, Close, FileChanges};
use crate::migrate::deputy::listed::Given;
use crate::sys::abi;
use crate::sys::filesystems::STATFS_LEN;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::wire::warden;

const MAX_FILES: usize = 64;
const MIN_SERIES: u32 = 4;
/// A longer path may have been cut off.
const MAX_PATH: usize = 255;
/// The offset of `f_blocks` in `struct statfs`.
const TOTAL_BLOCKS: usize = 16;
/// Between two points, a file is checked for readers and other writers at most this often, and once in
/// this many round trips. A recovery checks again.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_ROUND_TRIPS: u32 = 16;

#[derive(Default)]
pub struct Appends {
    /// By device and inode number.
    history: HashMap<(u64, u64), History>,
    since_point: FileChanges,
    /// The fds among those whose offset no other process shares.
    exclusive: Vec<Fd>,
    /// The last write to each of those files.
    last: Vec<Target>,
    series: Option<Series>,
    has_undoable_pwrite: bool,
}

/// The latest calls of `pwrite`, each of which has begun where the previous one ended.
#[derive(Clone, Copy)]
struct Series {
    fd: Fd,
    end: u64,
    count: u32,
}

#[derive(Default)]
struct History {
    expected_size: Option<u64>,
    /// The fd of the last write that was examined.
    fd: Option<Fd>,
    /// Another process has changed its size.
    is_shared: bool,
    has_shared_offset: bool,
    /// The answer to [`warden::HasOtherWriters`].
    has_other_writers: Option<bool>,
}

/// A write that is about to be sent.
#[derive(Clone, Copy)]
pub struct Write {
    pub fd: Fd,
    pub len: u64,
    /// The offset argument of `pwrite`, which leaves the file offset unchanged.
    pub position: Option<u64>,
}

/// The file of such a write.
#[derive(Clone, Copy)]
pub struct Target {
    fd: Fd,
    id: (u64, u64),
    size: u64,
    offset: u64,
    has_append_flag: bool,
    len: u64,
    has_position: bool,
    /// When the warden last found no reader.
    unread_at: Option<Instant>,
}

impl Target {
    fn end(&self) -> u64 {
        self.size.saturating_add(self.len)
    }

    /// Whether the next write to the same fd begins where this one has ended.
    fn is_continued_at(&self, position: Option<u64>) -> bool {
        position == self.has_position.then(|| self.end())
    }
}

impl Appends {
    /// Returns `None` unless the write only extends a file, as the process last left it.
    pub fn examine(
        &mut self,
        current: &mut Current,
        Write { fd, len, position }: Write,
        round_trip: Duration,
    ) -> io::Result<Option<Target>> {
        let interval = CHECK_INTERVAL.max(CHECK_ROUND_TRIPS * round_trip);
        let is_recent = |it: &Target| it.unread_at.is_some_and(|at| at.elapsed() < interval);
        let last = self.last.extract_if(.., |it| it.fd == fd).next();
        if let Some(last) = last.filter(|it| is_recent(it) && it.is_continued_at(position)) {
            let size = last.end();
            let expected = Some(size.saturating_add(len));
            self.history.entry(last.id).or_default().expected_size = expected;
            return Ok(Some(Target {
                size,
                offset: position.map_or(size, |_| last.offset),
                len,
                ..last
            }));
        }
        let [file, zero] = [fd.arg(), 0].map(Given::Word);
        let results = current.deputy().list(&[
            batched(abi::SYS_FSTAT, [file, Given::Room(FileStat::LEN)]),
            batched(abi::SYS_LSEEK, [file, zero, Given::Word(abi::SEEK_CUR)]),
            batched(abi::SYS_FCNTL, [file, Given::Word(abi::F_GETFL)]),
            batched(abi::SYS_FSTATFS, [file, Given::Room(STATFS_LEN)]),
        ])?;
        let [
            (0, ref stat),
            (offset @ 0.., _),
            (flags @ 0.., _),
            (0, ref statfs),
        ] = results[..]
        else {
            return Ok(None);
        };
        let stat = FileStat::parse(stat);
        let target = Target {
            fd,
            id: (stat.dev, stat.inode),
            size: stat.size,
            offset: offset as u64,
            has_append_flag: flags as i32 & libc::O_APPEND != 0,
            len,
            has_position: position.is_some(),
            unread_at: None,
        };
        self.last.retain(|it| it.id != target.id);
        if self.history.len() > 16 * MAX_FILES && self.since_point.appends.is_empty() {
            self.history.clear();
        }
        let history = self.history.entry(target.id).or_default();
        let start = if target.has_append_flag {
            target.size
        } else {
            position.unwrap_or(target.offset)
        };
        history.fd = Some(fd);
        let expected = history
            .expected_size
            .replace(target.size.max(start.saturating_add(len)));
        let has_changed = expected.is_some_and(|size| size != target.size);
        if has_changed && target.size == 0 {
            // The process itself has probably replaced the file, so only this write needs a point.
            return Ok(None);
        }
        history.is_shared |= has_changed;
        // A file of procfs or sysfs has no blocks, and cannot be truncated.
        let is_stored = stat.blocks > 0 || stat.size == 0 && word64(statfs, TOTAL_BLOCKS) > 0;
        Ok((start == target.size && is_stored).then_some(target))
    }

    /// A write needs a point the more, the likelier it is that another process writes to the file too.
    pub fn priority_of(&mut self, current: &mut Current, target: &Target) -> io::Result<Priority> {
        let history = self.history.entry(target.id).or_default();
        if !history.is_shared
            && !target.has_append_flag
            && !current.fds().get(target.fd).is_exclusive
        {
            history.has_shared_offset = history.has_shared_offset
                || current.fds().has_sent()
                || !current.deputy().has_alone(target.fd.0)?;
            current.fds_mut().get_mut(target.fd).is_exclusive = !history.has_shared_offset;
        }
        Ok(if history.is_shared {
            Priority::Required
        } else if target.has_append_flag || history.has_shared_offset {
            Priority::Preferred
        } else {
            Priority::Optional
        })
    }

    /// Whether another process is likely to write to the file, although none has been seen to.
    pub fn expects_other_writers(
        &mut self,
        current: &mut Current,
        target: &Target,
    ) -> io::Result<bool> {
        let known = &mut self.history.entry(target.id).or_default().has_other_writers;
        if known.is_none() {
            let request = warden::HasOtherWriters(target.fd);
            *known = Some(current.deputy().call_warden(request)? == Ok(true));
        }
        Ok(*known == Some(true))
    }

    fn has(&self, target: &Target) -> bool {
        self.since_point.appends.iter().any(|it| it.id == target.id)
    }

    /// Returns false if the write needs a point after all.
    pub fn prepare_undo(&mut self, current: &mut Current, target: &Target) -> io::Result<bool> {
        let (is_clean, fd) = (!self.has(target), target.fd);
        let request = warden::IsFollowed(fd, is_clean, current.fds().get(fd).is_exclusive);
        if target.unread_at.is_none() && current.deputy().call_warden(request)? == Ok(true) {
            return Ok(false);
        }
        self.has_undoable_pwrite |= target.has_position;
        let unread_at = target.unread_at.or(Some(Instant::now()));
        self.last.push(Target {
            unread_at,
            ..*target
        });
        if current.fds().get(fd).is_exclusive && !target.has_append_flag {
            self.exclusive.extend(is_clean.then_some(fd));
        }
        if is_clean {
            let path = current.deputy().file_behind(target.fd.0)?;
            if path.len() > MAX_PATH
                || path.contains(char::REPLACEMENT_CHARACTER)
                || self.since_point.appends.len() == MAX_FILES
            {
                return Ok(false);
            }
            let Target {
                fd: Fd(fd),
                id,
                size,
                ..
            } = *target;
            self.since_point.appends.push(Append { fd, path, id, size });
            if !self.save_table(current)? {
                return Ok(false);
            }
        }
        // Another process may move a shared offset, and `pwrite` does not. An unshared one is needed to
        // open the file again.
        if target.has_position && !current.fds().get(fd).is_exclusive {
            return Ok(true);
        }
        rollback::restore_offset(current, target.fd, target.offset)
    }

    pub(crate) fn on_longer_write(&mut self, fd: Fd, len: u64) {
        if let Some(last) = self.last.iter_mut().find(|it| it.fd == fd) {
            last.len += len;
            self.history.entry(last.id).or_default().expected_size = Some(last.size + last.len);
        }
    }

    fn save_table(&self, current: &mut Current) -> io::Result<bool> {
        let table = self.since_point.encode();
        Ok(current.deputy().write_journal(&table, APPENDS)?.is_ok())
    }

    /// Call for every syscall, since it may move an offset or reuse an fd.
    pub fn on_syscall(&mut self, call: &Syscall) {
        match call.nr {
            abi::SYS_WRITE | abi::SYS_WRITEV | abi::SYS_PWRITE64 => {}
            abi::SYS_LSEEK if call.args[1..3] == [0, abi::SEEK_CUR] => {}
            // It may be a duplicate.
            abi::SYS_LSEEK | abi::SYS_DUP2 | abi::SYS_DUP3 => self.last.clear(),
            _ => self.last.retain(|it| it.fd != call.fd()),
        }
    }

    /// Whether the first file that has been extended through this fd since the last point is still
    /// open, and no other process has it.
    pub fn may_reopen(&self, fd: Fd) -> bool {
        self.exclusive.contains(&fd) && self.since_point.closes.iter().all(|it| it.fd != fd.0)
    }

    /// Lets a recovery open that file again. Returns false if closing it needs a point.
    pub fn prepare_reopen(&mut self, current: &mut Current, fd: Fd) -> io::Result<bool> {
        let Ok(flags) = current.deputy().call_warden(warden::ReopenFlags(fd))? else {
            return Ok(false);
        };
        self.since_point.closes.push(Close { fd: fd.0, flags });
        self.save_table(current)
    }

    /// The writes in a gap are not examined, and must not be taken for those of another process.
    pub fn forget_sizes(&mut self) {
        (self.history.values_mut()).for_each(|it| it.expected_size = None);
        self.last.clear();
    }

    /// Call for a `pwrite` that is not examined, for the same reason.
    pub fn forget_size(&mut self, fd: Fd) {
        let written = self.history.values_mut().filter(|it| it.fd == Some(fd));
        written.for_each(|it| it.expected_size = None);
        self.last.retain(|it| it.fd != fd);
    }

    /// Whether a `pwrite` has had no point.
    pub fn has_undoable_pwrite(&self) -> bool {
        self.has_undoable_pwrite
    }

    /// Counts a `pwrite`. Returns whether it belongs to a long series without holes.
    pub fn count_pwrite(&mut self, fd: Fd, position: u64, len: u64) -> bool {
        let earlier = self.series.filter(|it| (it.fd, it.end) == (fd, position));
        let count = earlier.map_or(1, |it| it.count.saturating_add(1));
        let end = position.saturating_add(len);
        self.series = Some(Series { fd, end, count });
        count >= MIN_SERIES
    }

    pub fn on_point(&mut self) {
        (self.since_point, self.exclusive, self.last) = Default::default();
        self.has_undoable_pwrite = false;
    }
}
