//! A temporary file that is written and read by blocks.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::sys::nameless;

const BLOCK: usize = 64 << 10;
/// What any node keeps of a process.
const LONGEST: u64 = 8 << 20;

/// A file, and a block of it.
pub struct Scratch {
    file: File,
    block: Vec<u8>,
}

impl Scratch {
    pub fn new() -> io::Result<Scratch> {
        Ok(Scratch {
            file: nameless::create(&directory())?,
            block: vec![1; BLOCK],
        })
    }

    /// Writes one block, and reads it.
    pub fn use_one(&mut self, round: u64) -> io::Result<()> {
        let at = round * BLOCK as u64 % LONGEST;
        self.file.write_all_at(&self.block, at)?;
        self.file.read_exact_at(&mut self.block, at)
    }
}

/// In the playground: private for the one, and a directory as any other for the other.
pub fn directory() -> PathBuf {
    let playground = std::env::var_os("MOS_PLAYGROUND").unwrap_or_default();
    Path::new(&playground).join("scratch")
}
