//! The file that is read or written.

use std::fs::{File, remove_file};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use crate::sys::launch::plain;
use crate::sys::unix::random_u64;

use super::memory::room;
use super::options::{Calls, Kind, Plan, Position};

pub struct Target {
    path: PathBuf,
    file: File,
    reads: bool,
    /// What one call reads or writes.
    piece: Vec<u8>,
    /// The size at which it begins again.
    limit: u64,
    at: u64,
}

impl Target {
    /// The file of these calls; there is something in it if they read.
    ///
    /// # Errors
    ///
    /// In words.
    pub fn new(plan: &Plan, calls: &Calls) -> io::Result<Target> {
        let size = calls.size as u64;
        let chunk = size.saturating_mul(calls.count);
        let limit = plan.file_limit.unwrap_or(chunk);
        let reads = calls.kind == Kind::Read;
        let mut piece = room(calls.size)?;
        piece.resize(calls.size, b'm');
        let (path, file) = match &plan.place {
            Position::In(dir) => {
                let path = dir.join(format!("mostestload.{:x}", random_u64()));
                let file = own(&path);
                (path, file)
            }
            Position::File(path) if reads && path.exists() => (path.clone(), File::open(path)),
            Position::File(path) => {
                let file = File::options()
                    .read(true)
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .open(path);
                (path.clone(), file)
            }
        };
        let mut target = Target {
            file: file.map_err(|error| about(&path, &error))?,
            path,
            reads: false,
            piece,
            limit,
            at: 0,
        };
        if reads && target.is_empty()? {
            while target.at < limit.min(chunk) {
                target.call()?;
            }
            // The first call begins again.
            target.at = limit;
        }
        target.reads = reads;
        Ok(target)
    }

    fn is_empty(&self) -> io::Result<bool> {
        let meta = self.file.metadata();
        meta.map(|meta| meta.len() == 0)
            .map_err(|error| about(&self.path, &error))
    }

    /// Reads or writes one piece.
    ///
    /// # Errors
    ///
    /// In words, with the file.
    pub fn call(&mut self) -> io::Result<()> {
        self.transfer().map_err(|error| about(&self.path, &error))
    }

    fn transfer(&mut self) -> io::Result<()> {
        if self.at + self.piece.len() as u64 > self.limit {
            self.rewind()?;
        }
        if !self.reads {
            self.file.write_all(&self.piece)?;
            self.at += self.piece.len() as u64;
            return Ok(());
        }
        match self.file.read(&mut self.piece)? {
            // The next call begins again.
            0 => self.at = self.limit,
            count => self.at += count as u64,
        }
        Ok(())
    }

    fn rewind(&mut self) -> io::Result<()> {
        self.at = 0;
        self.file.rewind()
    }
}

fn about(path: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!("{path:?}: {}", plain(error)))
}

/// A new file that is gone when nobody has it open any more.
fn own(path: &Path) -> io::Result<File> {
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(path)?;
    remove_file(path)?;
    Ok(file)
}
