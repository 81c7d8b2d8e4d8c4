//! An image in a file.
//!
//! ```text
//! 0 8 bytes that say what it is   then chunks: length:u32 (| 1 << 31: packed), crc32:u32, that many bytes   … length 0: the end
//! ```
//!
//! What is packed (raw deflate) is a chunk of at most 1 MiB; the checksum is of the bytes in the file. The chunks of a frozen process carry what a
//! migration sends: the frame of a `Meta`, then pages. Those of a checkpoint are described in mosix-checkpoint(5).

pub(crate) mod home_copy;
pub(crate) mod journal;
pub(super) mod pace;
pub(crate) mod page_file;
pub(crate) mod task_log;

use std::io::{self, Read, Write};
use std::time::Instant;

use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;

use crate::image::format::error::InvalidImage;
use crate::image::store::pace::Pace;

/// So begin the memory of a frozen process, and a checkpoint of each version.
pub const FROZEN: &[u8; 8] = b"MOSFRZ02";
pub const SAVED_1: &[u8; 8] = b"MOSCKPT1";
pub const SAVED: &[u8; 8] = b"MOSCKPT2";
/// So begins a checkpoint of several processes.
pub const SAVED_TREE: &[u8; 8] = b"MOSCKPT3";
/// Bytes that are written at once.
const CHUNK: usize = 1 << 20;
/// Set in the length of a chunk that is packed.
const PACKED: u32 = 1 << 31;
/// Of the levels of packing, the fastest.
pub const LEVEL: u8 = 1;

/// What the writer of an image is to go for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aim {
    /// Chunks are packed when the file is so slow that this saves time.
    Speed,
    /// All chunks are packed.
    Size,
    /// None is: somebody waits, and the file is in memory at first.
    Haste,
}

/// Writes an image.
pub struct Writer<W: Write> {
    out: W,
    chunk: Vec<u8>,
    aim: Aim,
    pace: Pace,
}

impl<W: Write> Writer<W> {
    /// Begins one.
    ///
    /// # Errors
    ///
    /// Those of the file.
    pub fn new(mut out: W, what: &[u8; 8], aim: Aim) -> io::Result<Writer<W>> {
        out.write_all(what)?;
        Ok(Writer {
            out,
            chunk: Vec::with_capacity(CHUNK),
            aim,
            pace: Pace::default(),
        })
    }

    /// Ends it.
    ///
    /// # Errors
    ///
    /// Those of the file.
    pub fn finish(mut self) -> io::Result<()> {
        self.write_chunk()?;
        self.out.write_all(&[0; 4])?;
        self.out.flush()
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let begin = Instant::now();
        let packs = match self.aim {
            Aim::Speed => self.pace.packs(),
            Aim::Size => true,
            Aim::Haste => false,
        };
        let packed = packs.then(|| compress_to_vec(&self.chunk, LEVEL));
        // What does not become smaller is written as it is.
        let (bytes, mark) = match &packed {
            Some(packed) if packed.len() < self.chunk.len() => (&packed[..], PACKED),
            _ => (&self.chunk[..], 0),
        };
        let head = [bytes.len() as u32 | mark, crc32fast::hash(bytes)];
        self.out.write_all(&head.map(u32::to_le_bytes).concat())?;
        self.out.write_all(bytes)?;
        self.pace
            .took(packs, self.chunk.len(), begin.elapsed().as_nanos());
        self.chunk.clear();
        Ok(())
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK {
            self.write_chunk()?;
        }
        let taken = bytes.len().min(CHUNK - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    /// What is written is in the file only at its end.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads an image.
pub struct Reader<R: Read> {
    file: R,
    chunk: Vec<u8>,
    at: usize,
}

impl<R: Read> Reader<R> {
    /// Opens one at its beginning.
    ///
    /// # Errors
    ///
    /// `InvalidData` when it is none; those of the file.
    pub fn new(mut file: R, what: &[u8; 8]) -> io::Result<Reader<R>> {
        let mut magic = [0; 8];
        file.read_exact(&mut magic)?;
        if magic != *what {
            return Err(bad());
        }
        let chunk = Vec::new();
        Ok(Reader { file, chunk, at: 0 })
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let mut len = [0; 4];
        self.file.read_exact(&mut len)?;
        let word = u32::from_le_bytes(len);
        let len = (word & !PACKED) as usize;
        if len > CHUNK {
            return Err(bad());
        }
        self.chunk.resize(len, 0);
        self.at = 0;
        if len == 0 {
            return Ok(());
        }
        let mut sum = [0; 4];
        self.file.read_exact(&mut sum)?;
        self.file.read_exact(&mut self.chunk)?;
        if crc32fast::hash(&self.chunk) != u32::from_le_bytes(sum) {
            return Err(bad());
        }
        if word & PACKED != 0 {
            self.chunk = decompress_to_vec_with_limit(&self.chunk, CHUNK).map_err(|_| bad())?;
        }
        Ok(())
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.at == self.chunk.len() {
            self.next_chunk()?;
        }
        let taken = bytes.len().min(self.chunk.len() - self.at);
        bytes[..taken].copy_from_slice(&self.chunk[self.at..self.at + taken]);
        self.at += taken;
        Ok(taken)
    }
}

fn bad() -> io::Error {
    InvalidImage::NotAnImage.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(contents: &[u8], aim: Aim) -> Vec<u8> {
        let mut file = Vec::new();
        let mut writer = Writer::new(&mut file, FROZEN, aim).unwrap();
        writer.write_all(contents).unwrap();
        writer.finish().unwrap();
        file
    }

    #[test]
    fn what_is_written_is_read_again() {
        for len in [0, 1, CHUNK - 1, CHUNK, 2 * CHUNK + 5] {
            for aim in [Aim::Speed, Aim::Size] {
                let contents: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
                let file = stored(&contents, aim);
                let mut reader = Reader::new(&file[..], FROZEN).unwrap();
                let mut read = vec![0; len];
                reader.read_exact(&mut read).unwrap();
                assert!(read == contents, "{len} bytes, {aim:?}");
                assert_eq!(reader.read(&mut [0]).unwrap(), 0);
                assert!(aim == Aim::Speed || file.len() < 100 + len / 10);
            }
        }
    }

    #[test]
    fn what_is_no_image_is_refused() {
        assert!(Reader::new(&b"MOSFRZ00"[..], FROZEN).is_err());
        let mut long = FROZEN.to_vec();
        long.extend((CHUNK as u32 + 1).to_le_bytes());
        let mut reader = Reader::new(&long[..], FROZEN).unwrap();
        assert_eq!(
            reader.read(&mut [0]).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
        let cut = &stored(&[7; 100], Aim::Speed)[..50];
        let mut reader = Reader::new(cut, FROZEN).unwrap();
        assert!(reader.read_exact(&mut [0; 100]).is_err());
        let mut bomb = FROZEN.to_vec();
        let packed = compress_to_vec(&vec![0; CHUNK + 1], LEVEL);
        bomb.extend((packed.len() as u32 | PACKED).to_le_bytes());
        bomb.extend(crc32fast::hash(&packed).to_le_bytes());
        bomb.extend(packed);
        let read = |file: &[u8]| Reader::new(file, FROZEN).unwrap().read(&mut [0; 100]);
        assert!(read(&bomb).is_err());
        let mut changed = stored(&[7; 100], Aim::Speed);
        assert!(read(&changed).is_ok());
        changed[50] ^= 1;
        assert!(read(&changed).is_err());
    }
}
