//! Memory that is used, and that must still be what it was at the end.

use std::io;
use std::time::Duration;

use crate::sys::unix::random_u64;

use super::time;

/// What fills it if nothing random does.
const SAME: u8 = 0x6d;
/// What is filled between two looks at the clock.
const PIECE: usize = 1 << 20;

pub struct Memory {
    bytes: Vec<u8>,
    /// The beginning of the random bytes.
    seed: Option<u64>,
    /// CPU time that the check of it will take.
    check_time: Duration,
}

/// Room for so many bytes.
///
/// # Errors
///
/// When there is not so much.
pub fn room(size: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    bytes
        .try_reserve_exact(size)
        .map_err(|_| io::Error::other("cannot allocate memory"))?;
    Ok(bytes)
}

impl Memory {
    /// Fills as much of it as can be filled and checked in this CPU time.
    ///
    /// # Errors
    ///
    /// When there is not so much.
    pub fn fill(size: usize, random: bool, most: Option<Duration>) -> io::Result<Memory> {
        let mut memory = Memory {
            bytes: room(size)?,
            seed: random.then(random_u64),
            check_time: Duration::ZERO,
        };
        let mut words = memory.seed.map(pattern);
        let mut of_piece = None;
        while memory.bytes.len() < size && !memory.is_time_over(most)? {
            let from = memory.bytes.len();
            memory.bytes.resize(size.min(from + PIECE), SAME);
            if let Some(words) = &mut words {
                let places = memory.bytes[from..].as_chunks_mut::<8>().0.iter_mut();
                places
                    .zip(words)
                    .for_each(|(place, word)| *place = word.to_ne_bytes());
            }
            memory.check_time += match of_piece {
                Some(time) => time,
                None => *of_piece.insert(memory.time_check()?),
            };
        }
        Ok(memory)
    }

    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Whether no more of this CPU time is left than the check needs.
    pub fn is_time_over(&self, most: Option<Duration>) -> io::Result<bool> {
        Ok(match most {
            Some(most) => time::used()? + self.check_time >= most,
            None => false,
        })
    }

    fn time_check(&self) -> io::Result<Duration> {
        let begun = time::used()?;
        self.check()?;
        Ok(time::used()? - begun)
    }

    /// # Errors
    ///
    /// When a byte is another one than before.
    pub fn check(&self) -> io::Result<()> {
        let right = match self.seed {
            Some(seed) => {
                let words = self.bytes.as_chunks::<8>().0.iter().zip(pattern(seed));
                words.into_iter().all(|(is, was)| *is == was.to_ne_bytes())
            }
            // Each is as the one before it, which is found much faster than one by one.
            None => self
                .bytes
                .split_first()
                .is_none_or(|(first, rest)| *first == SAME && *rest == self.bytes[..rest.len()]),
        };
        match right {
            true => Ok(()),
            false => Err(io::Error::other("memory corruption detected")),
        }
    }
}

/// Numbers without an order that compression would find.
fn pattern(seed: u64) -> impl Iterator<Item = u64> {
    std::iter::successors(Some(seed | 1), |last| {
        let mut next = last ^ (last << 13);
        next ^= next >> 7;
        Some(next ^ (next << 17))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_found() {
        for random in [false, true] {
            let mut memory = Memory::fill(4096, random, None).unwrap();
            memory.check().unwrap();
            memory.bytes[4095] ^= 1;
            assert!(memory.check().is_err());
        }
        let random = Memory::fill(4096, true, None).unwrap();
        assert!(random.bytes.iter().any(|byte| *byte != random.bytes[0]));
    }
}
