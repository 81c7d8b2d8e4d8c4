//! Writes at the end of a file, which need no point because a recovery can truncate the file.
//!
//! The journal has the size of each file at its first such write since the last point, and the stub
//! counts the bytes written. The two show whether another process has written too, in which case
//! the process cannot be recovered. Neither can it if the job has read the new bytes, so the
//! warden watches the file.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use crate::guest::rollback;
use crate::guest::task::{Current, FileStat, batched};
use crate::image::store::journal::{APPENDS, Append, FOLLOWED};
use crate::migrate::deputy::listed::Given;
use crate::sys::abi;
use crate::sys::ids::Fd;

const MAX_FILES: usize = 64;
/// A longer path may have been cut off.
const MAX_PATH: usize = 255;
const SLOW_POINT: Duration = Duration::from_millis(100);
/// A file that others may append to counts as private after this many slow points without that.
const SLOW_POINTS: u32 = 2;
/// Between two points, the warden is asked for readers at most this often.
const READER_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Appends {
    /// By device and inode number.
    history: HashMap<(u64, u64), History>,
    since_point: Vec<Append>,
}

#[derive(Default)]
struct History {
    expected_size: Option<u64>,
    /// How often the size was a different one, and the slow points since then.
    surprises: u32,
    slow_points: u32,
    has_shared_offset: bool,
    /// When the warden last found no reader.
    unread_at: Option<Instant>,
}

/// The file of a write that is about to be sent.
pub struct Target {
    fd: Fd,
    id: (u64, u64),
    size: u64,
    offset: u64,
    has_append_flag: bool,
}

impl Appends {
    /// Returns `None` unless writing `len` bytes only extends a file, as the process last left it.
    pub fn examine(
        &mut self,
        current: &mut Current,
        fd: Fd,
        len: u64,
    ) -> io::Result<Option<Target>> {
        let [file, zero] = [fd.arg(), 0].map(Given::Word);
        let results = current.deputy().list(&[
            batched(abi::SYS_FSTAT, [file, Given::Room(FileStat::LEN)]),
            batched(abi::SYS_LSEEK, [file, zero, Given::Word(abi::SEEK_CUR)]),
            batched(abi::SYS_FCNTL, [file, Given::Word(abi::F_GETFL)]),
        ])?;
        let [(0, ref stat), (offset @ 0.., _), (flags @ 0.., _)] = results[..] else {
            return Ok(None);
        };
        let stat = FileStat::parse(stat);
        let target = Target {
            fd,
            id: (stat.dev, stat.inode),
            size: stat.size,
            offset: offset as u64,
            has_append_flag: flags as i32 & libc::O_APPEND != 0,
        };
        if self.history.len() > 16 * MAX_FILES && self.since_point.is_empty() {
            self.history.clear();
        }
        let history = self.history.entry(target.id).or_default();
        let start = if target.has_append_flag {
            target.size
        } else {
            target.offset
        };
        let expected = history
            .expected_size
            .replace(target.size.max(start.saturating_add(len)));
        if expected.is_some_and(|size| size != target.size) {
            (history.surprises, history.slow_points) = (history.surprises + 1, 0);
            return Ok(None);
        }
        // A file of procfs or sysfs has no blocks, and cannot be truncated.
        Ok((start == target.size && stat.blocks > 0).then_some(target))
    }

    /// Whether no other process is likely to write to the file. Only a process that would otherwise
    /// lose its protection relies on the file's history.
    pub fn is_private(&mut self, current: &mut Current, target: &Target) -> io::Result<bool> {
        let history = self.history.entry(target.id).or_default();
        if history.slow_points >= SLOW_POINTS << history.surprises.min(16) {
            return Ok(true);
        }
        if history.surprises > 0 || history.has_shared_offset || target.has_append_flag {
            return Ok(false);
        }
        if !current.fds().get(target.fd).is_exclusive {
            history.has_shared_offset =
                current.fds().has_sent() || !current.deputy().has_alone(target.fd.0)?;
            current.fds_mut().get_mut(target.fd).is_exclusive = !history.has_shared_offset;
        }
        Ok(!history.has_shared_offset)
    }

    fn is_followed(&mut self, current: &mut Current, target: &Target) -> io::Result<bool> {
        let is_clean = !self.has(target);
        let unread_at = &mut self.history.entry(target.id).or_default().unread_at;
        if is_clean || unread_at.is_none_or(|at| at.elapsed() > READER_INTERVAL) {
            let reply = current
                .deputy()
                .ask_warden(FOLLOWED, is_clean.into(), target.fd.arg())?;
            *unread_at = (reply != 1).then(Instant::now);
        }
        Ok(unread_at.is_none())
    }

    fn has(&self, target: &Target) -> bool {
        self.since_point.iter().any(|it| it.id == target.id)
    }

    /// Returns false if the write needs a point after all.
    pub fn prepare_undo(&mut self, current: &mut Current, target: &Target) -> io::Result<bool> {
        if self.is_followed(current, target)? {
            return Ok(false);
        }
        if !self.has(target) {
            let path = current.deputy().file_behind(target.fd.0)?;
            if path.len() > MAX_PATH
                || path.contains(char::REPLACEMENT_CHARACTER)
                || self.since_point.len() == MAX_FILES
            {
                return Ok(false);
            }
            let Target {
                fd: Fd(fd),
                id,
                size,
                ..
            } = *target;
            self.since_point.push(Append { fd, path, id, size });
            let table = Append::encode(&self.since_point);
            if current.deputy().append(&table, APPENDS, None)?.is_err() {
                return Ok(false);
            }
        }
        rollback::restore_offset(current, target.fd, target.offset)
    }

    /// The point before a write to the file has taken this long.
    pub fn record_cost(&mut self, target: &Target, cost: Duration) {
        self.history.entry(target.id).or_default().slow_points += u32::from(cost > SLOW_POINT);
    }

    pub fn on_point(&mut self) {
        self.since_point.clear();
    }
}
