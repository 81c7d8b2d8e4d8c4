//! Memory on its way out of a file.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::{Extent, Table, bad};
use crate::image::format::pages::{BATCH_BYTES, BATCH_PIECES, HEADER, Piece};

/// More do not make it faster.
const MOST_CHECK: usize = 8;

/// Gives memory as a migration sends it.
pub struct Outlet {
    runs: VecDeque<Extent>,
    files: Files,
    /// Of the batch at work.
    batch: VecDeque<Extent>,
    /// What is given before more is read.
    ready: Vec<u8>,
    at: usize,
    ended: bool,
}

/// Those that have the pages: the one with the table, and the earlier one that it needs, with its name.
pub struct Files {
    pub own: File,
    pub earlier: Option<(String, File)>,
}

impl Files {
    /// # Errors
    ///
    /// Those of the files, and `InvalidData` for pages that are not what they were.
    fn read(&self, run: &Extent, bytes: &mut [u8]) -> io::Result<()> {
        match &self.earlier {
            _ if !run.earlier => run.read(&self.own, bytes),
            Some((name, file)) => run.read(file, bytes).map_err(|error| {
                let why = format!("it needs the earlier checkpoint {name}, which is unreadable or has changed: {error}");
                // Not `InvalidData`, which would blame the checkpoint that is being read.
                io::Error::other(why)
            }),
            None => Err(bad()),
        }
    }
}

impl Outlet {
    pub fn new(table: &Table, files: Files) -> Outlet {
        Outlet {
            runs: table.runs().cloned().collect(),
            files,
            batch: VecDeque::new(),
            ready: Vec::new(),
            at: 0,
            ended: false,
        }
    }

    /// Reads all pages, and gives none.
    ///
    /// # Errors
    ///
    /// As for [`Files::read`].
    pub fn check(self) -> io::Result<()> {
        let next = AtomicUsize::new(0);
        let check = || {
            let mut bytes = vec![0; BATCH_BYTES];
            while let Some(run) = self.runs.get(next.fetch_add(1, Ordering::Relaxed)) {
                self.files.read(run, &mut bytes[..run.bytes() as usize])?;
            }
            Ok(())
        };
        // All processors have a part in it.
        let others = thread::available_parallelism().map_or(0, |all| all.get().min(MOST_CHECK) - 1);
        thread::scope(|scope| {
            // Where there can be no thread, the others do its part.
            let others: Vec<_> = (0..others)
                .filter_map(|_| thread::Builder::new().spawn_scoped(scope, check).ok())
                .collect();
            let own = check();
            let joined = others
                .into_iter()
                .map(|other| other.join().unwrap_or_else(|_| Err(bad())));
            std::iter::once(own).chain(joined).collect()
        })
    }

    /// The head of the next batch, or the mark of the end.
    fn next_batch(&mut self) {
        let (mut bytes, mut pieces) = (0, Vec::new());
        while let Some(run) = self.runs.front() {
            if bytes + run.bytes() > BATCH_BYTES as u64 || pieces.len() == BATCH_PIECES {
                break;
            }
            bytes += run.bytes();
            let (addr, len) = (run.addr, run.bytes() as u32);
            pieces.push(Piece {
                addr,
                len,
                ..Piece::default()
            });
            self.batch.extend(self.runs.pop_front());
        }
        self.ended = pieces.is_empty();
        self.ready.resize(HEADER, 0);
        self.ready[..4].copy_from_slice(&(pieces.len() as u32).to_le_bytes());
        self.ready[4..].copy_from_slice(&(bytes as u32).to_le_bytes());
        for piece in &pieces {
            self.ready.extend_from_slice(&piece.encode());
        }
    }
}

impl Read for Outlet {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.at == self.ready.len() {
            self.ready.clear();
            self.at = 0;
            match self.batch.pop_front() {
                Some(run) if run.bytes() <= bytes.len() as u64 => {
                    let len = run.bytes() as usize;
                    self.files.read(&run, &mut bytes[..len])?;
                    return Ok(len);
                }
                Some(run) => {
                    let mut ready = vec![0; run.bytes() as usize];
                    self.files.read(&run, &mut ready)?;
                    self.ready = ready;
                }
                None if self.ended => return Ok(0),
                None => self.next_batch(),
            }
        }
        let taken = bytes.len().min(self.ready.len() - self.at);
        bytes[..taken].copy_from_slice(&self.ready[self.at..self.at + taken]);
        self.at += taken;
        Ok(taken)
    }
}
