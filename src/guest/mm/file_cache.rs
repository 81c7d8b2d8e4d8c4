//! Copies of programs and libraries, fetched once for all guests of a host and shared with other
//! hosts through mosd.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::cache::protocol::OpenFile;
use crate::guest::host::lock;
use crate::guest::mm::downloads::{Claims, Downloads, MIN_PROGRAM};
use crate::guest::task::{Current, FileStat, batched, padded};
use crate::image::capture::copies;
use crate::image::format::calls::{self, Calls};
use crate::image::transfer::cached_files::{self, BUILT};
use crate::migrate::deputy::listed::Given;
use crate::sys::backing::Backing;
use crate::sys::filesystems::LaggingDevices;
use crate::sys::ids::Fd;
use crate::sys::{abi, mount_id};
use crate::wire::control::HomeFile;

/// Each entry holds an fd open.
const MAX_ENTRIES: usize = 512;
/// Only the dynamic loader sets this flag.
pub(super) const MAP_DENYWRITE: u64 = 0x800;
const READ_SIZE: u64 = 256 << 10;
/// The longest wait for another guest's copy of a small library. That guest may have been stopped.
const MAX_SMALL_WAIT: Duration = Duration::from_secs(1);

struct Entry {
    file: HomeFile,
    contents: File,
    /// One bit for each protection with which mapping it at home has succeeded.
    protections: u8,
    is_runtime_data: bool,
}

#[derive(Default)]
pub struct MappedFileCache {
    entries: Mutex<Vec<Entry>>,
    lagging: LaggingDevices,
    /// mosd has not answered a claim, so small files are not worth another wait for it.
    is_mosd_silent: AtomicBool,
}

impl MappedFileCache {
    fn with_entry<T>(&self, file: &HomeFile, access: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        lock(&self.entries)
            .iter_mut()
            .find(|entry| entry.file == *file)
            .map(access)
    }

    /// Brings the status of an open file up to date, as `filesystems::current_status` does at home.
    /// Returns false if that fails.
    pub(super) fn refresh(
        &self,
        current: &mut Current,
        fd: Fd,
        stat: &mut FileStat,
    ) -> io::Result<bool> {
        let may_lag = match self.lagging.get(stat.dev) {
            Some(known) => known,
            None => {
                // The program learns nothing from this, so cached lookups stay valid.
                let requests = current.deputy().requests;
                let filesystem = current.filesystem(fd)?;
                current.deputy().requests = requests;
                filesystem.is_none_or(|it| self.lagging.insert(stat.dev, it))
            }
        };
        if !may_lag {
            return Ok(true);
        }
        let flags = abi::AT_EMPTY_PATH | libc::AT_STATX_FORCE_SYNC as u64;
        let [fd, flags, mask] = [fd.arg(), flags, libc::STATX_BASIC_STATS.into()].map(Given::Word);
        let (path, room) = (Given::Text(b"\0"), Given::Room(mount_id::STATX_LEN));
        let results = current.deputy().list(&[
            batched(abi::SYS_STATX, [fd, path, flags, mask, room]),
            batched(abi::SYS_FSTAT, [fd, Given::Room(FileStat::LEN)]),
        ])?;
        let [(0, _), (0, status)] = &results[..] else {
            return Ok(false);
        };
        *stat = FileStat::parse(status);
        Ok(true)
    }

    /// Whether an earlier mapping has shown this, which saves asking for the path.
    pub(super) fn is_runtime_data(&self, file: &HomeFile) -> bool {
        self.with_entry(file, |entry| entry.is_runtime_data) == Some(true)
    }

    pub(super) fn mark_runtime_data(&self, file: &HomeFile) {
        self.with_entry(file, |entry| entry.is_runtime_data = true);
    }

    pub(super) fn insert(&self, file: &HomeFile, contents: File) -> bool {
        let mut entries = lock(&self.entries);
        let is_new = entries.len() < MAX_ENTRIES && entries.iter().all(|entry| entry.file != *file);
        if is_new {
            entries.push(Entry {
                file: file.clone(),
                contents,
                protections: 0,
                is_runtime_data: false,
            });
        }
        is_new
    }

    /// This node's copy of a file, after any transfer of it that is in progress. On a miss, others
    /// wait for the caller while it has its `claims`, if the file is large or a library. The workers of a
    /// pool load the same libraries at the same time.
    pub(super) fn get_or_lock(
        &self,
        current: &mut Current,
        file: &HomeFile,
        offsets: &Range<u64>,
        is_library: bool,
        claims: &mut Claims,
    ) -> io::Result<Option<Backing>> {
        let copy = self.get(file, offsets.end, || current.control().contents(file))?;
        // Only a copy of the start of a file can be cached.
        if copy.is_some() || offsets.start > 0 {
            return Ok(copy);
        }
        let deadline = match offsets.end {
            MIN_PROGRAM.. => None,
            _ if is_library && self.may_share(current, file)? => {
                Some(Instant::now() + MAX_SMALL_WAIT)
            }
            _ => return Ok(None),
        };
        claims.lock(current, file, deadline)?;
        if claims.has_failed() {
            self.is_mosd_silent.store(true, Ordering::Relaxed);
            return self.get(file, offsets.end, || current.control().contents(file));
        }
        // A lookup that timed out would waste the wait.
        let copy = self.get(file, offsets.end, || current.control().await_contents(file))?;
        if copy.is_some() {
            *claims = Claims::default();
        }
        Ok(copy)
    }

    /// Whether other guests could get the caller's copy of a file. They would otherwise fetch it in turn.
    fn may_share(&self, current: &mut Current, file: &HomeFile) -> io::Result<bool> {
        let has_room = lock(&self.entries).len() < MAX_ENTRIES;
        Ok(has_room
            && !self.is_mosd_silent.load(Ordering::Relaxed)
            && !cached_files::is_ambiguous(file)
            && has_stable_ctime(current, file)?)
    }

    /// This node's copy of a file, if it extends to `end`.
    fn get(
        &self,
        file: &HomeFile,
        end: u64,
        ask_mosd: impl FnOnce() -> Option<File>,
    ) -> io::Result<Option<Backing>> {
        if let Some(contents) = self.with_entry(file, |entry| entry.contents.try_clone()) {
            let copy = Backing::of(contents?)?;
            if copy.reaches(end) {
                return Ok(Some(copy));
            }
        }
        let Some(contents) = ask_mosd() else {
            return Ok(None);
        };
        self.insert(file, contents.try_clone()?);
        Ok(Some(Backing::of(contents)?).filter(|copy| copy.reaches(end)))
    }

    /// Caches a copy of the start of a file, if the file is unlikely to change unnoticed.
    pub(super) fn offer(
        &self,
        current: &mut Current,
        is_runtime_data: bool,
        file: &HomeFile,
        copy: &Backing,
        is_claimed: bool,
    ) -> io::Result<()> {
        let is_binary = BUILT.iter().any(|magic| copy.begins_with(magic));
        if !(is_binary || is_runtime_data) || !has_stable_ctime(current, file)? {
            return Ok(());
        }
        copy.close()?;
        let contents = copy.file()?;
        let local_fd = contents.as_raw_fd();
        if self.insert(file, contents) {
            current.control().keep(file, local_fd);
            if is_claimed {
                // After this reply, those who wait for the caller's claim find the file.
                current.control().await_contents(file);
            }
        }
        Ok(())
    }

    /// Maps a file in the deputy. This is deferred if it has succeeded before. The first request
    /// for a library also tries the protections of its other segments.
    pub(super) fn map_at_home(
        &self,
        current: &mut Current,
        args: [u64; 6],
        file: &HomeFile,
    ) -> io::Result<i64> {
        let bit = |prot: u64| 1u8 << (prot & (abi::PROT_READ | abi::PROT_WRITE | abi::PROT_EXEC));
        if self.with_entry(file, |entry| entry.protections & bit(args[2]) != 0) == Some(true) {
            return current.deputy().call_later(abi::SYS_MMAP, args).map(|()| 0);
        }
        // Each mapping replaces the previous one, and the last cannot fail if another has succeeded.
        let is_library = args[2] == abi::PROT_READ && args[3] & MAP_DENYWRITE != 0;
        let extras: &[u64] = if is_library {
            &[abi::PROT_EXEC, abi::PROT_WRITE, 0]
        } else {
            &[0]
        };
        let calls = Vec::from_iter(extras.iter().map(|extra| {
            let mut args = args;
            args[2] |= extra;
            batched(abi::SYS_MMAP, args.map(Given::Word))
        }));
        let requests = current.deputy().requests;
        let mut result = 0;
        for (extra, (value, _)) in extras.iter().zip(current.deputy().list(&calls)?) {
            result = value;
            if result >= 0 {
                self.with_entry(file, |entry| entry.protections |= bit(args[2] | extra));
            }
        }
        if result >= 0 {
            // The program learns no more than from a deferred mapping, so cached lookups stay valid.
            current.deputy().requests = requests;
        }
        Ok(result)
    }

    /// A copy of a file that a new program maps up to `end`.
    pub fn get_or_fetch(
        &self,
        current: &mut Current,
        path: &str,
        file: &HomeFile,
        end: u64,
    ) -> io::Result<Backing> {
        let mut claims = Claims::default();
        if let Some(copy) = self.get_or_lock(current, file, &(0..end), false, &mut claims)? {
            return Ok(copy);
        }
        let is_runtime_data = copies::is_runtime_data(path);
        let path = format!("{path}\0");
        let fd = Fd::from_arg(current.deputy().call_with(
            abi::SYS_OPEN,
            padded([0, abi::O_CLOEXEC]),
            0,
            path.as_bytes(),
        )?);
        let wanted = OpenFile {
            fd: fd.0,
            file: file.clone(),
            end,
            may_be_program: true,
            may_be_data: false,
        };
        if let Some((copy, _)) = Downloads::default().get(current, &mut claims, &wanted)? {
            self.insert(file, copy.file()?);
            return current.close_at_home(fd).map(|_| copy);
        }
        let copy = fetch(current, fd, file, end);
        if let Ok(copy) = &copy {
            self.offer(current, is_runtime_data, file, copy, claims.is_locked())?;
        }
        current.close_at_home(fd)?;
        copy
    }
}

fn fetch(current: &mut Current, fd: Fd, file: &HomeFile, end: u64) -> io::Result<Backing> {
    let mut opened = current
        .fstat(fd)?
        .ok()
        .map(|stat| stat.identity(current.home().node));
    if let Some(opened) = &mut opened
        && cached_files::is_ambiguous(opened)
    {
        // The process maps the file, so its device cannot have been reused for another image.
        opened.changed[1] = file.changed[1];
    }
    if opened.as_ref() != Some(file) {
        return Err(io::Error::other("its executable has been replaced"));
    }
    let (mut copy, mut offset) = (Backing::new()?, 0);
    while offset < end {
        let data = current
            .deputy()
            .read_part(fd.0, offset, READ_SIZE)?
            .unwrap_or_default();
        if data.is_empty() {
            return Err(io::Error::other("its executable cannot be read"));
        }
        copy.write(offset, &data)?;
        offset += data.len() as u64;
    }
    copy.seal(false)?;
    Ok(copy)
}

/// The cache key of an open file, computed as the home node does.
pub(super) fn cache_key(current: &mut Current, fd: Fd, stat: &FileStat) -> io::Result<HomeFile> {
    let mut file = stat.identity(current.home().node);
    if !cached_files::is_ambiguous(&file) {
        return Ok(file);
    }
    let statx = |path: &'static std::ffi::CStr| {
        let [fd, flags, mask] =
            [fd.arg(), abi::AT_EMPTY_PATH, mount_id::MASK.into()].map(Given::Word);
        let (path, status) = (
            Given::Text(path.to_bytes_with_nul()),
            Given::Room(mount_id::STATX_LEN),
        );
        batched(abi::SYS_STATX, [fd, path, flags, mask, status])
    };
    // The program learns nothing from this, so cached lookups stay valid.
    let (deputy, calls) = (current.deputy(), [c"", mount_id::BOOT_MARKER].map(statx));
    let requests = deputy.requests;
    if let [(0, status), (0, boot)] = &deputy.list(&calls)?[..] {
        file.changed[1] = mount_id::from_statx(status, boot).unwrap_or(0);
    }
    deputy.requests = requests;
    Ok(file)
}

/// Whether to fetch all of a large file for the cache. The deputy maps its start at `address`.
pub(super) fn is_worth_caching(
    current: &mut Current,
    is_runtime_data: bool,
    file: &HomeFile,
    address: u64,
) -> io::Result<bool> {
    let is_popular = current.control().is_popular(file);
    if !is_popular || !has_stable_ctime(current, file)? {
        return Ok(false);
    }
    Ok(
        cached_files::is_built(&current.deputy().read_memory(address, abi::PAGE)?)
            || is_runtime_data,
    )
}

/// Whether another change to the file would give it a different ctime.
fn has_stable_ctime(current: &mut Current, file: &HomeFile) -> io::Result<bool> {
    const CLOCK_REALTIME: u64 = 0;
    /// The last reading, in seconds. All guests of a host have the same home.
    static HOME_TIME: AtomicU64 = AtomicU64::new(0);
    if cached_files::is_past(file, HOME_TIME.load(Ordering::Relaxed)) {
        return Ok(true);
    }
    let (result, now) =
        current
            .deputy()
            .call_out(abi::SYS_CLOCK_GETTIME, padded([CLOCK_REALTIME]), 1, 16)?;
    let [seconds, ..] = calls::words(&now);
    if result == 0 {
        HOME_TIME.store(seconds, Ordering::Relaxed);
    }
    Ok(result == 0 && cached_files::is_past(file, seconds))
}
