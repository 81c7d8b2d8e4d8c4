//! Reads ahead by a thread, for who writes elsewhere what it reads.

use std::io::{self, Read};
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::thread;

use crate::image::format::pages::BATCH_BYTES;

/// Most bytes that are read at once, and how often before they are wanted.
const PART: usize = BATCH_BYTES;
const PARTS: usize = 8;

/// Bytes, and how many of them have been read.
type Part = (Vec<u8>, usize);

pub struct Ahead {
    parts: Receiver<io::Result<Part>>,
    /// Those that have been used are filled again.
    used: Sender<Vec<u8>>,
    part: Part,
    at: usize,
}

impl Ahead {
    /// # Errors
    ///
    /// When there can be no thread.
    pub fn new(mut from: impl Read + Send + 'static) -> io::Result<Ahead> {
        let ((sender, parts), (used, free)) = (sync_channel(PARTS), channel::<Vec<u8>>());
        let read = move || {
            loop {
                let mut bytes = free.try_recv().unwrap_or_else(|_| vec![0; PART]);
                let read = from.read(&mut bytes);
                let last = !matches!(read, Ok(1..));
                // Nobody wants more if it is not taken.
                if sender.send(read.map(|len| (bytes, len))).is_err() || last {
                    return;
                }
            }
        };
        thread::Builder::new()
            .name("ahead".to_owned())
            .spawn(read)?;
        Ok(Ahead {
            parts,
            used,
            part: Part::default(),
            at: 0,
        })
    }
}

impl Read for Ahead {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.at == self.part.1 {
            // Behind the end, and behind an error, nothing comes.
            let next = self.parts.recv().unwrap_or_else(|_| Ok(Part::default()))?;
            let (used, _) = std::mem::replace(&mut self.part, next);
            self.at = 0;
            if !used.is_empty() {
                // It may have read all.
                let _ = self.used.send(used);
            }
        }
        let (part, len) = &self.part;
        let taken = bytes.len().min(len - self.at);
        bytes[..taken].copy_from_slice(&part[self.at..self.at + taken]);
        self.at += taken;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_comes_in_order_and_then_the_end_or_the_error() {
        let all: Vec<u8> = (0..3 * PART + 7).map(|at| (at / 3) as u8).collect();
        let mut came = Vec::new();
        let mut ahead = Ahead::new(io::Cursor::new(all.clone())).unwrap();
        ahead.read_to_end(&mut came).unwrap();
        assert!(came == all);
        assert_eq!(ahead.read(&mut [0; 5]).unwrap(), 0);

        struct Breaks;
        impl Read for Breaks {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::InvalidData.into())
            }
        }
        let mut ahead = Ahead::new(io::Cursor::new([1; 9]).chain(Breaks)).unwrap();
        let error = ahead.read_to_end(&mut Vec::new()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
