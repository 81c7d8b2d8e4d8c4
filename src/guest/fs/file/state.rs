//! What the host knows of an open file description, whatever its backing, and for how long.

use std::io;

use super::{Context, FileType};
use crate::guest::fs::cache::Position;
use crate::guest::task::{FileStat, padded};
use crate::sys::abi;

/// The condition under which a [`State`] may be used.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Validity {
    #[default]
    Never,
    /// The file cache's batch is valid, and the program has used no later result of it. This ends with
    /// the next request, so no other process can have obtained the file meanwhile.
    Batch(Position),
    /// The manifest has been valid since this generation of it began.
    Manifest(u64),
    /// Writes to the file may be deferred.
    Writing,
    /// The backing updates the state before each use.
    Always,
}

#[derive(Default)]
pub(crate) struct State {
    pub file_type: FileType,
    pub validity: Validity,
    /// `None` if it is unknown, or if anything but this fd can move it. Home's copy follows through the
    /// queue.
    pub offset: Option<u64>,
    /// The result of `F_GETFL`.
    pub flags: Option<u64>,
    /// A `struct stat`.
    pub status: Option<Vec<u8>>,
    /// A read has changed the access time since `status` was obtained.
    pub was_accessed: bool,
    /// The file is at least this long.
    pub size: u64,
}

impl State {
    /// Call for each use, which ends the validity of earlier results in a batch.
    pub fn is_valid(&self, cx: &mut Context) -> bool {
        match self.validity {
            Validity::Never => false,
            Validity::Batch(position) => cx.cache.advance_to(cx.current, position),
            Validity::Manifest(generation) => cx.cache.has_manifest(cx.current, generation),
            Validity::Writing => cx.outputs.is_writing(cx.current, cx.fd),
            Validity::Always => true,
        }
    }

    /// Replaces all but the file's type with what home has just reported.
    pub fn renew(&mut self, validity: Validity, offset: Option<u64>, status: Option<Vec<u8>>) {
        *self = State {
            file_type: self.file_type,
            validity,
            offset,
            size: status.as_deref().map_or(0, |it| FileStat::parse(it).size),
            status,
            ..State::default()
        };
    }

    pub fn stat(&self) -> Option<FileStat> {
        self.status.as_deref().map(FileStat::parse)
    }

    pub fn set_offset(&mut self, cx: &mut Context, offset: u64) -> io::Result<()> {
        if self.offset.replace(offset) == Some(offset) {
            return Ok(());
        }
        let args = padded([cx.fd.arg(), offset, abi::SEEK_SET]);
        cx.current.deputy().call_later(abi::SYS_LSEEK, args)
    }

    /// The result of an lseek(2), if this determines it.
    pub fn seek_target(&self, offset: i64, whence: u64) -> Option<u64> {
        let (now, end) = (self.offset?, self.stat().map(|it| it.size));
        let base = match whence {
            abi::SEEK_SET => 0,
            abi::SEEK_CUR => now,
            _ if whence == libc::SEEK_END as u64 => end?,
            _ => return None,
        };
        base.checked_add_signed(offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seek_needs_the_offset_and_from_the_end_also_the_status() {
        let targets = |offset, status| {
            let mut state = State::default();
            state.renew(Validity::Always, offset, status);
            [(4, 0), (-4, 1), (-8, 1), (3, 2), (0, 3)].map(|(by, from)| state.seek_target(by, from))
        };
        let empty_file = || Some(vec![0; FileStat::LEN]);
        assert_eq!(targets(None, empty_file()), [None; 5]);
        assert_eq!(targets(Some(7), None), [Some(4), Some(3), None, None, None]);
        assert_eq!(targets(Some(7), empty_file())[3..], [Some(3), None]);
    }
}
