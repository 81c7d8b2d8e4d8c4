//! Batches `open` with `fstat` and the first read, for files that guests of this host have read
//! before.

use std::collections::HashMap;
use std::io;
use std::sync::Mutex;

use super::may_use_cache;
use crate::config::Optimization;
use crate::guest::fs::cache::FileCache;
use crate::guest::fs::cache::lookup::{LookupKey, MAX_CACHED_PATH, parse_lookups};
use crate::guest::host::{Syscall, lock};
use crate::guest::task::{Action, Current, FdKind, FileStat, Medium, Stamp, Version, batched};
use crate::migrate::deputy::listed::{Done, Given, ListedCall};
use crate::sys::abi::{self, EINTR, ERESTARTSYS};
use crate::sys::ids::Fd;
use crate::syscall::{Change, GuestMemory, PAST_WARDEN};

const MAX_PATHS: usize = 4096;
const MAX_FIRST_READ: u64 = 64 << 10;
/// Rounding up covers the dynamic loader, which reads 832 bytes and then 16 more.
const READ_UNIT: u64 = 1 << 10;

/// The size of the first read of each regular file.
#[derive(Default)]
pub struct OpenHistory(Mutex<HashMap<Vec<u8>, u64>>);

impl OpenHistory {
    fn first_read(&self, path: &[u8]) -> Option<u64> {
        lock(&self.0).get(path).copied()
    }

    fn forget(&self, path: &[u8]) {
        lock(&self.0).remove(path);
    }

    fn learn(&self, path: Vec<u8>, first_read: u64) {
        let mut all = lock(&self.0);
        if all.len() == MAX_PATHS {
            all.clear();
        }
        all.insert(path, first_read.next_multiple_of(READ_UNIT));
    }
}

#[derive(Debug)]
pub struct LastOpened {
    pub(super) fd: Fd,
    path: Vec<u8>,
    is_regular: bool,
    first_read: Option<u64>,
    cached: Option<(Vec<u8>, Stamp)>,
}

impl LastOpened {
    /// Excludes relative paths and virtual file systems.
    fn new(fd: Fd, path: &[u8]) -> Option<LastOpened> {
        let virtual_dirs = [&b"/proc"[..], b"/sys", b"/dev"];
        let is_eligible =
            path.starts_with(b"/") && !virtual_dirs.iter().any(|dir| path.starts_with(dir));
        is_eligible.then(|| LastOpened {
            fd,
            path: path.to_vec(),
            is_regular: false,
            first_read: None,
            cached: None,
        })
    }

    fn is_regular(&self) -> bool {
        self.is_regular
    }

    /// With a `version`, the status is also cached.
    fn set_stat(&mut self, stat: &[u8], version: Option<Version>) {
        self.is_regular = FileStat::parse(stat).is_regular();
        self.cached = version.map(|version| (stat.to_vec(), Stamp::new(version)));
    }

    fn stat(&self, version: Version) -> Option<&[u8]> {
        let (stat, stamp) = self.cached.as_ref()?;
        stamp.is_valid(version).then_some(stat)
    }

    /// After a short read, one more byte is fetched in order to detect the end of the file.
    fn record_read(&mut self, wanted: u64, got: u64) {
        self.first_read.get_or_insert(got + u64::from(got < wanted));
    }

    fn remember(self, history: &OpenHistory) {
        if self.is_regular {
            let first_read = self
                .first_read
                .filter(|first_read| *first_read <= MAX_FIRST_READ);
            history.learn(self.path, first_read.unwrap_or_default());
        }
    }
}

fn fstat_buffer(nr: u64, args: &[u64; 6]) -> Option<u64> {
    match nr {
        abi::SYS_FSTAT => Some(args[1]),
        abi::SYS_NEWFSTATAT if args[3] == abi::AT_EMPTY_PATH => Some(args[2]),
        _ => None,
    }
}

fn is_plain_read(flags: u64) -> bool {
    flags & !(abi::O_CLOEXEC | abi::O_NOCTTY | abi::O_LARGEFILE) == 0
}

/// The path may no longer name a regular file. The open therefore has the program's own flags, and
/// the read is a `pread64`, which consumes nothing from a FIFO or a terminal.
fn open_stat_read(path: &[u8], flags: u64, len: u64) -> Vec<ListedCall<'_>> {
    let (cwd, flags) = (
        Given::Word(abi::AT_FDCWD as u64),
        Given::Word(flags | PAST_WARDEN),
    );
    vec![
        batched(abi::SYS_OPENAT, [cwd, Given::Text(path), flags]),
        batched(abi::SYS_FSTAT, [Given::Opened, Given::Room(FileStat::LEN)]),
        batched(
            abi::SYS_PREAD64,
            [Given::Opened, Given::Room(len as usize), Given::Word(len)],
        ),
    ]
}

impl FileCache {
    pub(super) fn open_batched(
        &mut self,
        current: &mut Current,
        path: &[u8],
        flags: u64,
    ) -> io::Result<Option<Action>> {
        // The batch would discard the stub's rollback state.
        let is_eligible = Optimization::OpenBatching.is_enabled()
            && is_plain_read(flags)
            && !current.can_roll_back();
        let Some(len) = self.history.opens.first_read(path).filter(|_| is_eligible) else {
            return Ok(None);
        };
        self.trace.record_open(path);
        let results = self.run_batch(current, open_stat_read(path, flags, len))?;
        let action = match &results[..] {
            [(fd @ 0.., _), (status, stat), (count, data)] => {
                let fd = Fd(*fd as i32);
                current.fds_mut().apply(&Change::Opened(fd.0));
                if *status >= 0 && FileStat::parse(stat).is_regular() {
                    self.on_regular_opened(current, fd, path, stat);
                    if *count > 0 {
                        self.readahead
                            .preload(current, fd, &data[..*count as usize], len)?;
                    }
                } else {
                    self.history.opens.forget(path);
                    self.last_opened = None;
                }
                Some(Action::ReplyCheckingFds(fd.0.into()))
            }
            failed => {
                self.history.opens.forget(path);
                let is_interrupted = failed
                    .first()
                    .is_some_and(|(result, _)| *result == -i64::from(EINTR));
                is_interrupted.then_some(Action::Reply(-ERESTARTSYS))
            }
        };
        current.collect_signals().map(|()| action)
    }

    /// Runs `calls` together with the predicted lookups. Returns nothing if home cannot.
    fn run_batch(
        &mut self,
        current: &mut Current,
        calls: Vec<ListedCall<'_>>,
    ) -> io::Result<Vec<Done>> {
        let mut keys = self.trace.predicted();
        if keys.is_empty() {
            keys = self.lookups.refresh_batch();
        }
        let (own, pid) = (calls.len(), current.home().pid);
        let calls = [calls, keys.iter().map(LookupKey::syscall).collect()].concat();
        let mut results = match current.deputy().list_by_opened(pid, &calls) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(Vec::new()),
            results => results?,
        };
        let lookups = results.split_off(own.min(results.len()));
        self.lookups
            .fill(parse_lookups(keys, lookups), current.version());
        Ok(results)
    }

    fn on_regular_opened(&mut self, current: &mut Current, fd: Fd, path: &[u8], stat: &[u8]) {
        self.set_last_opened(fd, path);
        if let Some(opened) = &mut self.last_opened {
            opened.set_stat(stat, Some(current.version()));
        }
        let stat = FileStat::parse(stat);
        current.cache_stat(fd, stat);
        let info = current.fds_mut().info_mut(fd);
        (info.medium, info.is_read_only) = (Some(Medium::File), true);
        info.can_read_ahead = (stat.blocks > 0).then_some(true);
    }

    fn set_last_opened(&mut self, fd: Fd, path: &[u8]) {
        if let Some(previous) = std::mem::replace(&mut self.last_opened, LastOpened::new(fd, path))
        {
            previous.remember(&self.history.opens);
        }
    }

    fn opened_as(&mut self, fd: Fd) -> Option<&mut LastOpened> {
        self.last_opened.as_mut().filter(|opened| opened.fd == fd)
    }

    /// Answers `fstat` of the file opened last, and defers `close` of any read-only file.
    pub fn fstat_or_close(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        if !may_use_cache(current) || current.is_leaving() {
            return Ok(None);
        }
        if call.nr != abi::SYS_CLOSE {
            return Ok(self.fstat(current, call));
        }
        let fd = call.fd();
        if !Optimization::DeferredSyscalls.is_enabled()
            || !current.fds().info(fd).is_read_only
            || current.fds().kind(fd) != FdKind::Home
        {
            return Ok(None);
        }
        // Another fd may share the file offset.
        self.drop_readahead(current)?;
        current.fds_mut().apply(&Change::Closed(fd.0..=fd.0));
        if let Some(opened) = self.last_opened.take_if(|opened| opened.fd == fd) {
            opened.remember(&self.history.opens);
        }
        current.deputy().close_later(fd.arg())?;
        Ok(Some(Action::Reply(0)))
    }

    fn fstat(&mut self, current: &Current, call: &Syscall) -> Option<Action> {
        let buffer = fstat_buffer(call.nr, &call.args)?;
        let stat = self.opened_as(call.fd())?.stat(current.version())?;
        let has_path =
            call.nr != abi::SYS_FSTAT && current.memory().read_cstr(call.args[1], 1).is_err();
        (!has_path && current.memory().write(buffer, stat).is_ok()).then_some(Action::Reply(0))
    }

    pub(super) fn learn_from_success(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        result: i64,
    ) {
        if let Some((path, flags)) = call.as_open()
            && let Ok(path) = current.memory().read_cstr(path, MAX_CACHED_PATH)
        {
            self.trace.record_open(&path);
            if is_plain_read(flags) {
                self.set_last_opened(Fd(result as i32), &path);
            }
        } else if let Some(buffer) = fstat_buffer(call.nr, &call.args)
            && let Some(opened) = self.opened_as(call.fd())
            && let Ok(stat) = current.memory().read_vec(buffer, FileStat::LEN)
        {
            opened.set_stat(&stat, None);
            current.fds_mut().info_mut(call.fd()).is_read_only |= opened.is_regular();
        }
    }

    pub(super) fn learn_from_read(&mut self, call: &Syscall, count: u64) {
        if call.nr == abi::SYS_READ
            && let Some(opened) = self.opened_as(call.fd())
        {
            opened.record_read(call.args[2], count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(mode: u32) -> Vec<u8> {
        let mut stat = vec![0; FileStat::LEN];
        stat[24..28].copy_from_slice(&mode.to_le_bytes());
        stat
    }

    #[test]
    fn the_first_read_is_remembered() {
        let history = OpenHistory::default();
        let open = |path: &[u8], mode, read: Option<(u64, u64)>| {
            let mut opened = LastOpened::new(Fd(3), path).unwrap();
            opened.set_stat(&stat(mode), None);
            if let Some((wanted, got)) = read {
                opened.record_read(wanted, got);
                opened.record_read(wanted, 0);
            }
            opened.remember(&history);
            history.first_read(path)
        };
        assert_eq!(
            open(b"/lib/a.so\0", 0o100_644, Some((832, 832))),
            Some(1024)
        );
        assert_eq!(open(b"/etc/b\0", 0o100_644, Some((4096, 1024))), Some(2048));
        assert_eq!(open(b"/map\0", 0o100_644, None), Some(0));
        assert_eq!(
            open(b"/long\0", 0o100_644, Some((1 << 20, 1 << 20))),
            Some(0)
        );
        assert_eq!(open(b"/fifo\0", 0o010_644, Some((9, 9))), None);
        history.forget(b"/etc/b\0");
        assert_eq!(history.first_read(b"/etc/b\0"), None);
        assert!(
            LastOpened::new(Fd(3), b"b\0").is_none()
                && LastOpened::new(Fd(3), b"/proc/stat\0").is_none()
        );
    }

    #[test]
    fn a_request_or_an_observation_invalidates_the_status() {
        let mut opened = LastOpened::new(Fd(3), b"/a\0").unwrap();
        let stat = stat(0o100_644);
        opened.set_stat(&stat, Some(Version::after(7)));
        assert_eq!(opened.stat(Version::after(7)), Some(&stat[..]));
        assert_eq!(opened.stat(Version::after(8)), None);
        assert_eq!(opened.stat(Version::after(7).observed()), None);
    }

    #[test]
    fn only_plain_opens_are_batched() {
        assert!(is_plain_read(0) && is_plain_read(abi::O_CLOEXEC));
        assert!(
            !is_plain_read(abi::O_NONBLOCK) && !is_plain_read(abi::O_CREAT) && !is_plain_read(1)
        );
    }
}
