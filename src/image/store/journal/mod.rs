//! The journal of a protected process.

mod compaction;
mod records;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

pub(crate) use self::compaction::Compaction;
pub(crate) use self::records::{Reader, Writer};
use crate::image::Meta;
use crate::image::format::ranges::{self, Range};
use crate::sys::stub::stage::journal::{FIRST_RECORD, MAX_REPLY};
use crate::syscall::saved::SavedRequest;
use crate::wire::codec;
pub(crate) use crate::wire::warden::{Cost, Mode, Usage};

/// Why a process is unprotected for a moment.
pub(crate) const IN_BURST: &str = "it is in a burst of effects";
/// The file offset of the [`FileChanges`].
pub(crate) const APPENDS: u64 = FIRST_RECORD - MAX_REPLY;

/// A file that the process has extended since the last point.
#[derive(Serialize, Deserialize)]
pub(crate) struct Append {
    pub fd: i32,
    /// In case that fd has been closed.
    pub path: String,
    /// The device and inode number.
    pub id: (u64, u64),
    /// Its size before.
    pub size: u64,
}

/// The close of the fd of an [`Append`], which a recovery undoes.
#[derive(Serialize, Deserialize)]
pub(crate) struct Close {
    pub fd: i32,
    /// As in open(2).
    pub flags: u32,
}

/// What a process has done to files since the last point.
#[derive(Default)]
pub(crate) struct FileChanges {
    pub appends: Vec<Append>,
    pub closes: Vec<Close>,
}

impl FileChanges {
    /// Without closes, this is the format that all releases know.
    pub fn encode(&self) -> Vec<u8> {
        with_length(&match self.closes.is_empty() {
            true => codec::encode(&self.appends),
            false => codec::encode(&(&self.appends, &self.closes)),
        })
    }

    pub fn read(journal: &File) -> io::Result<FileChanges> {
        let mut len = [0; 8];
        journal.read_exact_at(&mut len, APPENDS)?;
        let mut bytes = vec![0; u64::from_le_bytes(len).min(MAX_REPLY) as usize];
        journal.read_exact_at(&mut bytes, APPENDS + 8)?;
        let (appends, closes) = codec::decode(&bytes)
            .or_else(|_| codec::decode(&bytes).map(|appends| (appends, Vec::new())))
            .map_err(|_| damaged())?;
        Ok(FileChanges { appends, closes })
    }
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&bytes.len().to_le_bytes()[..], bytes].concat()
}

/// A request with an effect, which a thread has sent or is about to send.
#[derive(Serialize, Deserialize)]
pub(crate) enum Effect {
    Syscall(SavedRequest),
    /// A write to shared memory. Its reply has the registers that follow it.
    Store,
    /// Its reply is the child's pid.
    Fork,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Point {
    /// A thread that is in a syscall is shown before it.
    pub image: Meta,
    /// For each thread: the count of signals that its deputy had sent, and its request.
    pub threads: Vec<(u16, Option<Effect>)>,
    /// What a thread is about to unmap or to map over.
    pub replaced: Range,
    /// Pages that the deputy still has from the departure.
    pub unchanged: Vec<Range>,
    /// Pages in the journal. All others are zeros, or those of their file.
    pub saved: Vec<Range>,
}

impl Point {
    /// The deputy's pages and file mappings that a recovery uses.
    pub fn needed_at_home(&self) -> Vec<Range> {
        let files = self
            .image
            .program
            .areas
            .iter()
            .filter(|it| it.file.is_some());
        ranges::union(
            &ranges::sorted(files.map(|it| (it.start, it.end)).collect()),
            &self.unchanged,
        )
    }
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its journal is damaged")
}
