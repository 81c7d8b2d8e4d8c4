//! Large reads from this node: from its cache, or from its own mount of the file.
//!
//! Each request confirms a *window* of the file, which is read forwards while the batch is valid.
//! Home compares the data with the file. If the file is proven to be the same, its version is enough.

use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use super::contents::Contents;
use super::direct::DirectFile;
use super::fetch::{Fetch, Fetched};
use super::query::{Asked, MAX_PATH};
use super::segment::{BLOCK, Extents, Lookup};
use super::window::{Origin, Window};
use crate::config::{Feature, Optimization};
use crate::guest::forward;
use crate::guest::fs::file::{Context, Read, State, Validity};
use crate::guest::task::{Current, FileStat};
use crate::migrate::deputy::script::{Arg, Step};
use crate::sys::abi;
use crate::sys::filesystems::Filesystem;
use crate::sys::ids::Fd;

/// Smaller files can come with their open.
pub const MIN_FILE: u64 = 255 << 10;
/// A file of this node is given up once this many windows have differed from home's.
const MAX_DIFFERENCES: u32 = 3;
/// Each file has a buffer and an fd in the host.
const MAX_FILES: usize = 16;
const MAX_WINDOW: u64 = 4 * BLOCK;
/// Home compares this much at a time, which stays in its CPU's cache.
const PIECE: usize = 128 << 10;
/// Room for a script, its deferred syscalls and a window. Home touches only what it sends.
pub const AREA: u64 = (64 << 10) + MAX_WINDOW;

/// The node's own sources of one version of a file.
pub struct Blocks {
    version: FileStat,
    direct: Option<DirectFile>,
    differences: u32,
    extents: Extents,
    /// The file cache counts these.
    _slot: Arc<()>,
}

pub fn is_enabled(current: &Current) -> bool {
    Feature::SharedReads.is_enabled()
        && Optimization::Readahead.is_enabled()
        && current.host().node() != current.home().node
        && !current.image().seat.private
}

impl Contents {
    /// Returns the number of bytes read. The node's cache fetches whole blocks, and so serves only reads
    /// that are `large`.
    pub(super) fn read_blocks(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
        is_large: bool,
    ) -> io::Result<Option<u64>> {
        if cx.current.rolls_back_to_departure() {
            return Ok(None);
        }
        if self.blocks.is_none() && self.sent >= self.search_at {
            self.search_at = self.sent.saturating_mul(2).max(8 * BLOCK);
            self.find_blocks(cx, read)?;
        }
        let Some(blocks) = (self.blocks.as_mut()).filter(|it| is_large || it.direct.is_some())
        else {
            return Ok(None);
        };
        self.open = None;
        let count = blocks.read(&mut self.window, state, cx, read)?;
        if count.is_none() {
            (self.blocks, self.window) = Default::default();
        }
        Ok(count)
    }

    fn find_blocks(&mut self, cx: &mut Context, read: &Read) -> io::Result<()> {
        if !is_enabled(cx.current) || Arc::strong_count(&cx.cache.block_slots) > MAX_FILES {
            return Ok(());
        }
        let Some((version, offset, shared_path)) = identify(cx)? else {
            self.search_at = u64::MAX;
            return Ok(());
        };
        if read.offset.is_none() && !cx.current.owns_offset(cx.fd)? {
            return Ok(());
        }
        self.is_shared = shared_path.is_some();
        self.window = Window::default();
        self.window.restart(Origin::Readahead, offset);
        self.blocks = Some(Blocks {
            version,
            direct: match shared_path {
                Some(path) => (cx.cache.mounts).open(cx.current, (cx.fd, &path), version)?,
                None => None,
            },
            differences: 0,
            extents: Extents::new(version.identity(cx.current.home().node)),
            _slot: Arc::clone(&cx.cache.block_slots),
        });
        Ok(())
    }
}

/// If a file may have a source on this node, returns its status and offset, and its path if it is on shared
/// storage.
fn identify(cx: &mut Context) -> io::Result<Option<(FileStat, u64, Option<PathBuf>)>> {
    let fd = cx.fd;
    cx.cache.predictor.end_run();
    let mut fetch = cx.cache.begin(cx.current);
    let [offset, stat] = ask_state(&mut fetch, fd);
    let script = &mut fetch.script;
    let statfs = Asked::fstatfs(script, Arg::Word(fd.arg())).step;
    let flags = script.call(abi::SYS_FCNTL, &[fd.arg(), abi::F_GETFL].map(Arg::Word));
    let link = script.input(format!("/proc/thread-self/fd/{fd}").as_bytes());
    let args = [link, Arg::Counted(MAX_PATH), Arg::Word(MAX_PATH as u64)];
    let path = script.call(abi::SYS_READLINK, &args);
    let fetched = cx.cache.request(cx.current, fetch, None)?;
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
    let is_supported = filesystem.is_local() || filesystem.is_shared();
    let offset = fetched.value(offset).unwrap_or(0) as u64;
    let path = fetched.output(path).filter(|_| filesystem.is_shared());
    let path = path.map(|it| OsStr::from_bytes(it).into());
    Ok((is_plain && is_supported && stat.size >= MIN_FILE).then_some((stat, offset, path)))
}

impl Blocks {
    /// Returns the number of bytes read, or `None` if these sources must be given up.
    fn read(
        &mut self,
        window: &mut Window,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
    ) -> io::Result<Option<u64>> {
        let used = |window: &Window| window.used.end - window.used.start;
        let is_own = matches!(window.origin, Origin::NodeCache | Origin::Mount);
        // The same request finds the file offset, which is probably where the last read ended.
        let guess = read.offset.unwrap_or(window.used.end);
        let wanted = guess..guess + read.len.max(used(window));
        if !(is_own && state.is_valid(cx) || self.load(window, state, cx, wanted)?) {
            return Ok(None);
        }
        let Some(start) = read.offset.or(state.offset) else {
            return Ok(None);
        };
        let (mut offset, end) = (start, self.version.size.min(start + read.len));
        while offset < end {
            let available = |window: &Window| window.rest(offset).map_or(0, <[u8]>::len) as u64;
            let ahead = 2 * used(window) * u64::from(offset == window.used.end);
            if available(window) == 0
                && (cx.current.return_if_cheap(end - offset)
                    || !self.load(window, state, cx, offset..end.max(offset + ahead))?)
            {
                return Ok(None);
            }
            let (memory, next) = (cx.current.memory(), end.min(offset + available(window)));
            if (window.copy(&memory, (read, offset - start), offset..next)).is_none() {
                return Ok(None);
            }
            offset = next;
        }
        Ok(Some(offset - start))
    }

    /// Moves the window to about the `wanted` offsets. It is empty only at the end of the file.
    fn load(
        &mut self,
        window: &mut Window,
        state: &mut State,
        cx: &mut Context,
        wanted: Range<u64>,
    ) -> io::Result<bool> {
        let (version, offset) = (self.version, wanted.start);
        let len = (wanted.end.min(version.size).saturating_sub(offset)).min(MAX_WINDOW) as usize;
        state.validity = Validity::Never;
        window.restart(Origin::NodeCache, offset);
        if len == 0 {
            window.data.clear();
        } else if self.read_directly(window, len) {
            window.origin = Origin::Mount;
        }
        if len == 0 || self.direct.as_ref().is_some_and(|it| it.is_proven) {
            let fetch = cx.cache.begin(cx.current);
            return Ok(validate(&version, state, cx, fetch, None)?.is_some());
        }
        if window.origin == Origin::Mount {
            let sent = confirm(&version, window, state, cx, None)?;
            // A few differences may be writes that have not left home yet.
            if sent != Some(0) {
                window.origin = Origin::NodeCache;
                self.differences += 1;
                (self.direct).take_if(|_| self.differences == MAX_DIFFERENCES);
            }
            return Ok(sent.is_some());
        }
        let Some(lookup) = self.extents.read(cx.current, offset, len, &mut window.data) else {
            return Ok(false);
        };
        if matches!(lookup, Lookup::Miss(_)) {
            window.start -= offset % BLOCK;
            let len = BLOCK.min(version.size - window.start);
            window.data.resize(len as usize, 0);
        }
        let sent = confirm(&version, window, state, cx, Some(&lookup))?;
        if sent.is_some() {
            lookup.finish();
        }
        Ok(sent.is_some())
    }

    /// Returns false if the node's own file is not, or no longer, used.
    fn read_directly(&mut self, window: &mut Window, len: usize) -> bool {
        let Some(direct) = &mut self.direct else {
            return false;
        };
        window.data.resize(len, 0);
        match (direct.file).read(window.start, std::mem::take(&mut window.data)) {
            Some(data) => window.data = data,
            None => self.direct = None,
        }
        self.direct.is_some()
    }
}

/// Makes the window, and its block in the node's cache, equal to the file at home. Returns how many
/// bytes that took, or `None` if the file has another version.
fn confirm(
    version: &FileStat,
    window: &mut Window,
    state: &mut State,
    cx: &mut Context,
    lookup: Option<&Lookup>,
) -> io::Result<Option<usize>> {
    let Some(area) = forward::staging_area(cx.current, AREA)? else {
        return Ok(None);
    };
    let (fd, data) = (cx.fd, &mut window.data);
    let (mut fetch, offsets) = (cx.cache.begin(cx.current), (window.start..).step_by(PIECE));
    let reads = Vec::from_iter(data.chunks(PIECE).zip(offsets).map(|(piece, offset)| {
        let [fd, len, at] = [fd.arg(), piece.len() as u64, offset].map(Arg::Word);
        let args = [fd, Arg::Counted(piece.len()), len, at];
        let step = fetch.script.call(abi::SYS_PREAD64, &args);
        if !matches!(lookup, Some(Lookup::Miss(_))) {
            fetch.script.expect(step, piece);
        }
        (step, offset)
    }));
    let Some(fetched) = validate(version, state, cx, fetch, Some(area..area + AREA))? else {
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
    cx.current.deputy().reuse(fetched.results.into_buffer());
    Ok(Some(total))
}

/// Runs a script and renews the file's state. Returns `None` if the file has another version.
fn validate(
    version: &FileStat,
    state: &mut State,
    cx: &mut Context,
    mut fetch: Fetch,
    area: Option<Range<u64>>,
) -> io::Result<Option<Fetched>> {
    // The program's reads move the file offset.
    fetch.script.commit();
    let [offset, stat] = ask_state(&mut fetch, cx.fd);
    let fetched = cx.cache.request(cx.current, fetch, area)?;
    let stat = fetched.output(stat);
    let Some(stat) = stat.filter(|it| FileStat::parse(it).is_same_version(version)) else {
        return Ok(None);
    };
    let offset = fetched.value(offset).and_then(|it| it.try_into().ok());
    let offset = offset.filter(|_| cx.current.fds().get(cx.fd).is_exclusive);
    let validity = Validity::Batch(cx.cache.batch.push_position());
    state.renew(validity, offset, Some(stat.to_vec()));
    Ok(Some(fetched))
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
