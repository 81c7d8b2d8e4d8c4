//! Large reads from this node: from its cache, or from its own mount of the file.
//!
//! Each request confirms a *window* of the file, which is read forwards while the batch is valid.
//! Home compares the data with the file. If the file is proven to be the same, its version is enough.

use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use super::FileCache;
use super::direct::DirectFile;
use super::fetch::{Fetch, Fetched};
use super::open_file::{FileOp, FileType, Read, View};
use super::query::{Asked, MAX_PATH};
use super::segment::{BLOCK, Extents, Lookup};
use crate::cache::tally;
use crate::config::{Feature, Optimization};
use crate::guest::forward;
use crate::guest::task::{Current, FileStat, Thread};
use crate::migrate::deputy::script::{Arg, Step};
use crate::sys::abi;
use crate::sys::filesystems::Filesystem;
use crate::sys::ids::Fd;
use crate::syscall::GuestMemory;

/// Smaller files can come with their open.
pub const MIN_FILE: u64 = 255 << 10;
/// The bytes after which reads count as sequential.
const MIN_RUN: u64 = 128 << 10;
/// A direct read of fewer bytes saves home less than it delays the program.
const MIN_DIRECT: u64 = 16 << 10;
/// A file of this node is given up once this many windows have differed from home's.
const MAX_DIFFERENCES: u32 = 3;
/// Each file has a buffer and an fd in the host.
const MAX_FILES: usize = 16;
const MAX_WINDOW: u64 = 4 * BLOCK;
/// Home compares this much at a time, which stays in its CPU's cache.
const PIECE: usize = 128 << 10;
/// Room for a script, its deferred syscalls and a window. Home touches only what it sends.
const AREA: u64 = (64 << 10) + MAX_WINDOW;

#[derive(Clone, Copy, PartialEq)]
enum Sources {
    All,
    /// The node's cache would fetch a whole block.
    Direct,
}

pub struct Blocks {
    version: FileStat,
    direct: Option<DirectFile>,
    differences: u32,
    extents: Extents,
    /// The file offset of `data`.
    start: u64,
    data: Vec<u8>,
    /// All of `data` has come from `direct`.
    is_direct: bool,
    /// The file offsets in `data` that the program has read. Earlier ones may be outdated.
    used: Range<u64>,
}

impl Blocks {
    /// Returns false if the node's own file is not, or no longer, used.
    fn read_directly(&mut self, offset: u64, len: usize) -> bool {
        let Some(direct) = &mut self.direct else {
            return false;
        };
        self.data.resize(len, 0);
        match direct.file.read(offset, std::mem::take(&mut self.data)) {
            Some(data) => self.data = data,
            None => self.direct = None,
        }
        self.direct.is_some()
    }

    /// The rest of the window.
    fn at(&self, offset: u64) -> &[u8] {
        let rest = (offset >= self.used.end).then(|| (offset - self.start) as usize..);
        rest.and_then(|rest| self.data.get(rest))
            .unwrap_or_default()
    }
}

pub fn is_enabled(current: &Current) -> bool {
    Feature::SharedReads.is_enabled()
        && Optimization::Readahead.is_enabled()
        && current.host().node() != current.home().node
}

impl FileCache {
    pub(super) fn read_blocks(
        &mut self,
        current: &mut Current,
        fd: Fd,
        read: Read,
    ) -> io::Result<Option<i64>> {
        let file = self.files.get(current, fd);
        let (run, is_shared) = file.map_or((0, false), |it| (it.sequential, it.is_shared));
        if run >= MIN_RUN || read.len >= MIN_FILE {
            self.read_from(current, fd, read, Sources::All)
        } else if is_shared && run.max(read.len) >= MIN_DIRECT {
            self.read_from(current, fd, read, Sources::Direct)
        } else {
            Ok(None)
        }
    }

    /// Serves a direct read although other threads are active, as they are in a Parquet reader. They
    /// may learn anything at any time, so no result is reused.
    pub(super) fn read_beside_threads(
        &mut self,
        current: &mut Current,
        fd: Fd,
        op: Option<FileOp>,
    ) -> io::Result<Option<i64>> {
        let Some(FileOp::Read(read)) = op else {
            return Ok(None);
        };
        let has_offset =
            read.offset.is_some() || current.threads().iter().all(Thread::has_idle_deputy);
        if read.len < MIN_DIRECT
            || !has_offset
            || !self.may_run_script(current)
            || !self.mounts.has_shared()
        {
            return Ok(None);
        }
        current.invalidate_caches();
        let count = self.read_from(current, fd, read, Sources::Direct)?;
        current.invalidate_caches();
        Ok(count)
    }

    fn read_from(
        &mut self,
        current: &mut Current,
        fd: Fd,
        read: Read,
        sources: Sources,
    ) -> io::Result<Option<i64>> {
        if current.rolls_back_to_departure() {
            return Ok(None);
        }
        let file = self.files.get_or_add(current, fd);
        let mut blocks = file.blocks.take();
        if blocks.is_none() && file.forwarded >= file.search_at {
            file.search_at = file.forwarded.saturating_mul(2).max(8 * BLOCK);
            blocks = self.find_source(current, fd, read)?;
        }
        let copied = match &mut blocks {
            Some(it) if sources == Sources::Direct && it.direct.is_none() => {
                self.files.set_blocks(current, fd, blocks);
                return Ok(None);
            }
            Some(blocks) => self.copy_out(current, fd, blocks, read)?,
            None => return Ok(None),
        };
        self.files.set_blocks(current, fd, copied.and(blocks));
        match copied {
            Some((start, count)) => self.finish_read(current, fd, read, start, count),
            None => Ok(None),
        }
    }

    fn find_source(
        &mut self,
        current: &mut Current,
        fd: Fd,
        read: Read,
    ) -> io::Result<Option<Blocks>> {
        if !is_enabled(current) || self.files.attached() >= MAX_FILES {
            return Ok(None);
        }
        let Some((version, offset, shared_path)) = self.identify(current, fd)? else {
            self.files.get_or_add(current, fd).search_at = u64::MAX;
            return Ok(None);
        };
        if read.offset.is_none() && !current.fds().get(fd).is_exclusive {
            if current.fds().has_sent() || !current.deputy().has_alone(fd.0)? {
                return Ok(None);
            }
            current.fds_mut().get_mut(fd).is_exclusive = true;
        }
        self.files.get_or_add(current, fd).is_shared = shared_path.is_some();
        Ok(Some(Blocks {
            version,
            direct: match shared_path {
                Some(path) => self.mounts.open(current, (fd, &path), version)?,
                None => None,
            },
            differences: 0,
            is_direct: false,
            extents: Extents::new(version.identity(current.home().node)),
            start: offset,
            data: Vec::new(),
            used: offset..offset,
        }))
    }

    /// Finds the file's type. If it may have a source, returns its status and offset, and its path
    /// if it is on shared storage.
    fn identify(
        &mut self,
        current: &mut Current,
        fd: Fd,
    ) -> io::Result<Option<(FileStat, u64, Option<PathBuf>)>> {
        self.predictor.end_run();
        let mut fetch = self.begin(current);
        let [offset, stat] = ask_state(&mut fetch, fd);
        let script = &mut fetch.script;
        let statfs = Asked::fstatfs(script, Arg::Word(fd.arg())).step;
        let flags = script.call(abi::SYS_FCNTL, &[fd.arg(), abi::F_GETFL].map(Arg::Word));
        let link = script.input(format!("/proc/thread-self/fd/{fd}").as_bytes());
        let args = [link, Arg::Counted(MAX_PATH), Arg::Word(MAX_PATH as u64)];
        let path = script.call(abi::SYS_READLINK, &args);
        let fetched = self.request(current, fetch, None)?;
        let (Some(stat), Some(statfs), Some(flags)) = (
            fetched.output(stat),
            fetched.output(statfs),
            fetched.value(flags),
        ) else {
            return Ok(None);
        };
        let (stat, filesystem) = (FileStat::parse(stat), Filesystem::parse(statfs));
        let is_plain =
            stat.is_regular() && flags as u64 & (abi::O_ACCMODE | abi::O_DIRECT | abi::O_PATH) == 0;
        if !is_plain {
            self.files.get_or_add(current, fd).file_type = FileType::Other;
        }
        let is_supported = filesystem.is_local() || filesystem.is_shared();
        let offset = fetched.value(offset).unwrap_or(0) as u64;
        let path = fetched.output(path).filter(|_| filesystem.is_shared());
        let path = path.map(|it| OsStr::from_bytes(it).into());
        Ok((is_plain && is_supported && stat.size >= MIN_FILE).then_some((stat, offset, path)))
    }

    /// Returns the offset and the number of the bytes read, or `None` to give up the source.
    fn copy_out(
        &mut self,
        current: &mut Current,
        fd: Fd,
        blocks: &mut Blocks,
        read: Read,
    ) -> io::Result<Option<(u64, u64)>> {
        let used = |blocks: &Blocks| blocks.used.end - blocks.used.start;
        // The same request finds the file offset, which is probably where the last read ended.
        let guess = read.offset.unwrap_or(blocks.used.end);
        if self.view(current, fd).is_none()
            && !self.load(current, fd, blocks, guess, read.len.max(used(blocks)))?
        {
            return Ok(None);
        }
        let view = self
            .files
            .get(current, fd)
            .and_then(|file| file.view.as_ref());
        let Some(start) = read.offset.or(view.and_then(|view| view.offset)) else {
            return Ok(None);
        };
        let (mut offset, end) = (start, blocks.version.size.min(start + read.len));
        while offset < end {
            let ahead = if offset == blocks.used.end {
                2 * used(blocks)
            } else {
                0
            };
            if blocks.at(offset).is_empty()
                && !self.load(current, fd, blocks, offset, ahead.max(end - offset))?
            {
                return Ok(None);
            }
            let (data, address) = (blocks.at(offset), read.buffer.wrapping_add(offset - start));
            let data = &data[..data.len().min((end - offset) as usize)];
            if current.memory().write(address, data).is_err() {
                return Ok(None);
            }
            if blocks.is_direct {
                tally::add_direct(data.len() as u64);
            }
            offset += data.len() as u64;
            blocks.used.end = offset;
        }
        Ok(Some((start, offset - start)))
    }

    /// Moves the window to `offset`, with about `len` bytes. It is empty only at the end of the file.
    fn load(
        &mut self,
        current: &mut Current,
        fd: Fd,
        blocks: &mut Blocks,
        offset: u64,
        len: u64,
    ) -> io::Result<bool> {
        let (version, rest) = (blocks.version, blocks.version.size.saturating_sub(offset));
        let len = len.min(MAX_WINDOW).min(rest) as usize;
        (blocks.start, blocks.used) = (offset, offset..offset);
        if len == 0 {
            blocks.data.clear();
        }
        blocks.is_direct = len > 0 && blocks.read_directly(offset, len);
        if len == 0 || blocks.direct.as_ref().is_some_and(|it| it.is_proven) {
            let fetch = self.begin(current);
            return Ok(self.validate(current, fd, &version, fetch, None)?.is_some());
        }
        let (data, window) = (&mut blocks.data, (fd, &version));
        if blocks.is_direct {
            let sent = self.confirm(current, window, (offset, data), None)?;
            // A few differences may be writes that have not left home yet.
            blocks.is_direct = sent == Some(0);
            blocks.differences += u32::from(!blocks.is_direct);
            (blocks.direct).take_if(|_| blocks.differences == MAX_DIFFERENCES);
            return Ok(sent.is_some());
        }
        let Some(lookup) = blocks.extents.read(current, offset, len, data) else {
            return Ok(false);
        };
        if matches!(lookup, Lookup::Miss(_)) {
            blocks.start -= offset % BLOCK;
            data.resize(BLOCK.min(version.size - blocks.start) as usize, 0);
        }
        let sent = self.confirm(current, window, (blocks.start, data), Some(&lookup))?;
        if sent.is_some() {
            lookup.finish();
        }
        Ok(sent.is_some())
    }

    /// Makes `data`, and its block in the node's cache, equal to the file at home from `start` on.
    /// Returns how many bytes that took, or `None` if the file has another version.
    fn confirm(
        &mut self,
        current: &mut Current,
        (fd, version): (Fd, &FileStat),
        (start, data): (u64, &mut [u8]),
        lookup: Option<&Lookup>,
    ) -> io::Result<Option<usize>> {
        let Some(area) = forward::staging_area(current, AREA)? else {
            return Ok(None);
        };
        let (mut fetch, offsets) = (self.begin(current), (start..).step_by(PIECE));
        let reads = Vec::from_iter(data.chunks(PIECE).zip(offsets).map(|(piece, offset)| {
            let [fd, len, at] = [fd.arg(), piece.len() as u64, offset].map(Arg::Word);
            let args = [fd, Arg::Counted(piece.len()), len, at];
            let step = fetch.script.call(abi::SYS_PREAD64, &args);
            if !matches!(lookup, Some(Lookup::Miss(_))) {
                fetch.script.expect(step, piece);
            }
            (step, offset)
        }));
        let Some(fetched) = self.validate(current, fd, version, fetch, Some(area..area + AREA))?
        else {
            return Ok(None);
        };
        let mut total = 0;
        for (piece, (step, offset)) in data.chunks_mut(PIECE).zip(reads) {
            if fetched.value(step) != Some(piece.len() as i64) {
                return Ok(None);
            }
            if let Some(sent) = fetched.results.sent(step) {
                piece.copy_from_slice(sent);
                lookup.inspect(|it| it.write(offset, sent));
                total += sent.len();
            }
        }
        current.deputy().reuse(fetched.results.into_buffer());
        Ok(Some(total))
    }

    /// Runs a script and renews the file's view. Returns `None` if the file has another version.
    fn validate(
        &mut self,
        current: &mut Current,
        fd: Fd,
        version: &FileStat,
        mut fetch: Fetch,
        area: Option<Range<u64>>,
    ) -> io::Result<Option<Fetched>> {
        // The program's reads move the file offset.
        fetch.script.commit();
        let [offset, stat] = ask_state(&mut fetch, fd);
        let fetched = self.request(current, fetch, area)?;
        let stat = fetched.output(stat);
        let Some(stat) = stat.filter(|it| FileStat::parse(it).is_same_version(version)) else {
            return Ok(None);
        };
        let offset = fetched.value(offset).and_then(|it| it.try_into().ok());
        let view = View {
            fd,
            position: self.batch.push_position(),
            stat: stat.to_vec(),
            has_access_time: true,
            flags: None,
            offset: offset.filter(|_| current.fds().get(fd).is_exclusive),
            head: None,
            origin: None,
        };
        self.files.set_view(current, view);
        Ok(Some(fetched))
    }
}

/// The file offset and the status.
fn ask_state(fetch: &mut Fetch, fd: Fd) -> [Step; 2] {
    let (script, args) = (
        &mut fetch.script,
        [fd.arg(), 0, abi::SEEK_CUR].map(Arg::Word),
    );
    [
        script.call(abi::SYS_LSEEK, &args),
        Asked::fstat(script, args[0]).step,
    ]
}
