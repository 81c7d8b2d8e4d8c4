//! What a checkpoint has of open files, pipes and shared memory, on its way into it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;

use super::What;
use super::catalogue::{Catalogue, Source};
use crate::sys::mem::{self, ProcMem};
use crate::sys::{pipe, procfs};

/// Bytes that are copied at once.
const PART: u64 = 1 << 20;

impl Catalogue<'_> {
    /// Writes all of it, part by part in the order of [`What::parts`].
    ///
    /// # Errors
    ///
    /// Those of what is read, and of `out`.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        for (thing, source) in self.things.iter().zip(&self.sources) {
            match (&thing.what, source) {
                (What::Pipe { .. } | What::NamedPipe { .. }, Source::File(both)) => {
                    out.write_all(&pipe::contents(both)?)?;
                }
                (what, Source::File(file)) => {
                    for (offset, len) in what.parts() {
                        copy(len, out, |at, part| read_at(file, offset + at, part))?;
                    }
                }
                (_, Source::Memory(pieces)) => {
                    for piece in pieces {
                        let (pid, start) = (procfs::living(piece.pid), piece.at);
                        // It may have closed that memory to itself.
                        let read = |at: u64, part: &mut [u8]| {
                            mem::read_exact(pid, start + at, part)
                                .or_else(|_| ProcMem::open(pid)?.read_exact(start + at, part))
                        };
                        copy(piece.len, out, read)?;
                    }
                }
                (_, Source::Pieces(pieces)) => out.write_all(&pieces.concat())?,
                (_, Source::Nowhere) => {}
            }
        }
        Ok(())
    }
}

/// What lies behind the end is zeros: it has become shorter just now.
fn read_at(file: &File, offset: u64, part: &mut [u8]) -> io::Result<()> {
    match file.read_exact_at(part, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            part.fill(0);
            file.read_at(part, offset).map(drop)
        }
        read => read,
    }
}

fn copy(
    len: u64,
    out: &mut impl Write,
    mut read: impl FnMut(u64, &mut [u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut part = vec![0; len.min(PART) as usize];
    let mut at = 0;
    while at < len {
        let part = &mut part[..(len - at).min(PART) as usize];
        read(at, part)?;
        out.write_all(part)?;
        at += part.len() as u64;
    }
    Ok(())
}

/// Reads all parts of all things again: each comes in pieces, with the number of its thing and the offset there.
///
/// # Errors
///
/// Those of `from` and of `take`.
pub fn read(
    things: &[super::Thing],
    from: &mut impl Read,
    mut take: impl FnMut(usize, u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut part = vec![0; PART as usize];
    for (number, thing) in things.iter().enumerate() {
        for (offset, len) in thing.what.parts() {
            if len == 0 && matches!(thing.what, What::Socket(_)) {
                take(number, offset, &[])?;
            }
            let mut at = 0;
            while at < len {
                let part = &mut part[..(len - at).min(PART) as usize];
                from.read_exact(part)?;
                take(number, offset + at, part)?;
                at += part.len() as u64;
            }
        }
    }
    Ok(())
}
