//! Sequential reads of large files from this node: from its cache, or from an NFS server.
//!
//! Blocks belong to one version of a file. A block is accepted only if home still reports that
//! version after the block was read, and is used only while the file has a valid view.

use std::io;
use std::time::Duration;

use super::nfs::NfsFile;
use super::open_file::{FileType, Read, View};
use super::query::{Asked, Kind, Query};
use super::segment::{BLOCK, Extents, Lookup};
use super::stable::{Clock, Proof, is_old};
use super::{FileCache, new_script};
use crate::config::{Feature, Optimization};
use crate::guest::forward;
use crate::guest::task::{Current, FileStat};
use crate::migrate::deputy::script::{Arg, Results, Script};
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::{abi, filesystems};
use crate::syscall::GuestMemory;

/// Smaller files do not repay the requests that find a source.
pub const MIN_FILE: u64 = 512 << 10;
/// The bytes after which reads count as sequential.
const MIN_RUN: u64 = 128 << 10;
/// Each file has a buffer and an fd in the host.
const MAX_FILES: usize = 16;
/// Room for a script and its deferred syscalls.
const SCRIPT_LEN: u64 = 32 << 10;

enum Source {
    Cache(Extents),
    Nfs(NfsFile),
}

pub struct Blocks {
    version: FileStat,
    source: Source,
    /// The file offset of `data`.
    loaded: Option<u64>,
    data: Vec<u8>,
}

impl FileCache {
    pub(super) fn read_blocks(
        &mut self,
        current: &mut Current,
        fd: Fd,
        read: Read,
    ) -> io::Result<Option<i64>> {
        let run = self
            .files
            .get(current, fd)
            .map_or(0, |file| file.sequential);
        if run < MIN_RUN && read.len < MIN_FILE || current.can_roll_back() {
            return Ok(None);
        }
        let file = self.files.get_or_add(current, fd);
        let mut blocks = file.blocks.take();
        if blocks.is_none() && file.forwarded >= file.search_at {
            file.search_at = file.forwarded.saturating_mul(2).max(8 * BLOCK);
            blocks = self.find_source(current, fd, read)?;
        }
        let copied = match &mut blocks {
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
        if !Feature::SharedReads.is_enabled()
            || !Optimization::Readahead.is_enabled()
            || current.host().node() == current.home().node
            || self.files.attached() >= MAX_FILES
        {
            return Ok(None);
        }
        let Some((version, filesystem, now)) = self.identify(current, fd)? else {
            self.files.get_or_add(current, fd).search_at = u64::MAX;
            return Ok(None);
        };
        if filesystem != filesystems::NFS && !is_old(&version, now) {
            return Ok(None);
        }
        if read.offset.is_none() && !current.fds().get(fd).is_exclusive {
            if current.fds().has_sent() || !current.deputy().has_alone(fd.0)? {
                return Ok(None);
            }
            current.fds_mut().get_mut(fd).is_exclusive = true;
        }
        let source = if filesystem == filesystems::NFS {
            NfsFile::open(current, fd, version)?.map(Source::Nfs)
        } else {
            let mut script = new_script(current);
            let proof = Proof::ask(&mut script, Arg::Word(fd.arg()));
            // This updates the access time.
            let byte = Arg::Output(script.output(1));
            let read = script.call(abi::SYS_PREAD64, &[Arg::Word(fd.arg()), byte, Arg::Word(1)]);
            let results = self.validate(current, fd, &version, (script, None))?;
            results
                .is_some_and(|it| proof.holds(&it, &version) && it.value(read) == 1)
                .then(|| Source::Cache(Extents::new(version.identity(current.home().node))))
        };
        Ok(source.map(|source| Blocks {
            version,
            source,
            loaded: None,
            data: Vec::new(),
        }))
    }

    /// Finds the file's type. If it may have a source, returns its status, its filesystem type and
    /// home's time.
    fn identify(
        &mut self,
        current: &mut Current,
        fd: Fd,
    ) -> io::Result<Option<(FileStat, u64, Duration)>> {
        let mut script = new_script(current);
        let stat = Asked::fstat(&mut script, Arg::Word(fd.arg()));
        let statfs = Query::new(Kind::Fstatfs, fd, Vec::new()).ask(&mut script);
        let flags = script.call(abi::SYS_FCNTL, &[fd.arg(), abi::F_GETFL].map(Arg::Word));
        let clock = Clock::ask(&mut script);
        let results = self.request(current, script, None)?;
        let (Some(stat), Some(statfs)) = (stat.success(&results), statfs.success(&results)) else {
            return Ok(None);
        };
        let (stat, filesystem) = (FileStat::parse(&stat), word64(&statfs, 0));
        let is_plain = stat.is_regular()
            && results.value(flags) as u64 & (abi::O_ACCMODE | abi::O_DIRECT | abi::O_PATH) == 0;
        if !is_plain {
            self.files.get_or_add(current, fd).file_type = FileType::Other;
        }
        let is_supported =
            filesystem == filesystems::NFS || filesystems::timestamps_all_writers(filesystem);
        Ok((is_plain && is_supported && stat.size >= MIN_FILE)
            .then(|| (stat, filesystem, clock.time(&results))))
    }

    /// Returns the offset and the number of the bytes read, or `None` to give up the source.
    fn copy_out(
        &mut self,
        current: &mut Current,
        fd: Fd,
        blocks: &mut Blocks,
        read: Read,
    ) -> io::Result<Option<(u64, u64)>> {
        if self.view(current, fd).is_none() {
            let script = new_script(current);
            if self
                .validate(current, fd, &blocks.version, (script, None))?
                .is_none()
            {
                return Ok(None);
            }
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
            let block = offset - offset % BLOCK;
            if blocks.loaded.replace(block) != Some(block)
                && !self.load(current, fd, blocks, block)?
            {
                return Ok(None);
            }
            let data = &blocks.data[(offset - block) as usize..BLOCK.min(end - block) as usize];
            if current
                .memory()
                .write(read.buffer.wrapping_add(offset - start), data)
                .is_err()
            {
                return Ok(None);
            }
            offset += data.len() as u64;
        }
        Ok(Some((start, offset - start)))
    }

    fn load(
        &mut self,
        current: &mut Current,
        fd: Fd,
        blocks: &mut Blocks,
        offset: u64,
    ) -> io::Result<bool> {
        let Blocks {
            version,
            source,
            data,
            ..
        } = blocks;
        let (len, mut script) = (BLOCK.min(version.size - offset), new_script(current));
        data.resize(len as usize, 0);
        let vacancy = match source {
            Source::Nfs(file) => {
                return Ok(file.read(offset, data)
                    && self
                        .validate(current, fd, version, (script, None))?
                        .is_some());
            }
            Source::Cache(extents) => match extents.read(current, offset, data) {
                Some(Lookup::Miss(vacancy)) => vacancy,
                found => return Ok(found.is_some()),
            },
        };
        let Some(area) = forward::staging_area(current, BLOCK + SCRIPT_LEN)? else {
            return Ok(false);
        };
        let output = script.output(data.len());
        let args = [
            Arg::Word(fd.arg()),
            Arg::Output(output),
            Arg::Word(len),
            Arg::Word(offset),
        ];
        let read = script.call(abi::SYS_PREAD64, &args);
        let results = self.validate(current, fd, version, (script, Some(area)))?;
        let Some(results) = results.filter(|it| it.value(read) == len as i64) else {
            return Ok(false);
        };
        data.copy_from_slice(results.output(output, len as usize));
        vacancy.fill(data);
        current.deputy().reuse(results.into_buffer());
        Ok(true)
    }

    /// Runs a script and renews the file's view. Returns `None` if the file has changed.
    fn validate(
        &mut self,
        current: &mut Current,
        fd: Fd,
        version: &FileStat,
        (mut script, area): (Script, Option<u64>),
    ) -> io::Result<Option<Results>> {
        // The program's reads move the file offset.
        script.commit();
        let offset = script.call(abi::SYS_LSEEK, &[fd.arg(), 0, abi::SEEK_CUR].map(Arg::Word));
        let stat = Asked::fstat(&mut script, Arg::Word(fd.arg()));
        let results = self.request(current, script, area)?;
        let Some(stat) = stat
            .success(&results)
            .filter(|it| FileStat::parse(it).is_same_version(version))
        else {
            return Ok(None);
        };
        let offset = u64::try_from(results.value(offset))
            .ok()
            .filter(|_| current.fds().get(fd).is_exclusive);
        let position = self.batch.push_position();
        self.files.set_view(
            current,
            fd,
            View {
                position,
                stat,
                has_access_time: true,
                flags: None,
                offset,
                head: None,
            },
        );
        Ok(Some(results))
    }
}
