//! Whether the image of a process can be in a file, before it is written there for nothing: several directories may be nearly full.

use std::cell::OnceCell;
use std::io;

use miniz_oxide::deflate::compress_to_vec;

use crate::image::Area;
use crate::image::format::ranges::{Range, total};
use crate::image::store::{Aim, LEVEL};
use crate::image::transfer::copier::is_anonymous;
use crate::sys::mem;
use crate::sys::pagemap::{Pagemap, Want};

/// Pieces of memory that are packed to see how small all of it may become, and bytes of each.
const SAMPLES: u64 = 64;
const SAMPLE: u64 = 64 << 10;
/// The image may still be so many times smaller than they say.
const DOUBT: u64 = 2;

/// What of a process must be written at least.
pub struct Size {
    pid: i32,
    ranges: Vec<Range>,
    bytes: u64,
    packed: OnceCell<u64>,
}

impl Size {
    /// That of a process which is stopped, with these areas.
    ///
    /// # Errors
    ///
    /// When the kernel does not tell which pages there are.
    pub fn of(pid: i32, areas: &[Area]) -> io::Result<Size> {
        let map = Pagemap::open(pid)?;
        let mut ranges = Vec::new();
        for area in areas.iter().filter(|area| is_anonymous(area)) {
            ranges.extend(map.ranges(area.start, area.end, Want::Contents)?);
        }
        Ok(Size {
            pid,
            bytes: total(&ranges),
            ranges,
            packed: OnceCell::new(),
        })
    }

    /// The ways to write it to a file for which there are so many bytes (`None`: nobody knows), to be tried one after the other.
    pub fn ways(&self, room: Option<u64>) -> &'static [Aim] {
        match room {
            Some(room) if self.bytes > room => {
                let packed = *self.packed.get_or_init(|| self.packed());
                match packed / DOUBT > room {
                    true => &[],
                    false => &[Aim::Size],
                }
            }
            _ => &[Aim::Speed, Aim::Size],
        }
    }

    /// Bytes of all of it when it is packed, as far as samples tell; 0 when it is so little that trying costs no more.
    fn packed(&self) -> u64 {
        if self.bytes < SAMPLES * SAMPLE {
            return 0;
        }
        let (mut read, mut packed, mut before, mut next) = (0, 0, 0, 0);
        for (start, end) in &self.ranges {
            while next < before + (end - start) {
                let from = start + (next - before);
                let len = SAMPLE.min(end - from);
                // What cannot be read is not known to be large.
                if let Ok(bytes) = mem::read_vec(self.pid, from, len as usize) {
                    read += len;
                    packed += compress_to_vec(&bytes, LEVEL).len() as u64;
                }
                next += self.bytes / SAMPLES;
            }
            before += end - start;
        }
        let part = packed as f64 / read.max(1) as f64;
        (part * self.bytes as f64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::unix::random;

    const MIB: usize = 1 << 20;

    fn size_of(bytes: &[u8]) -> Size {
        let start = bytes.as_ptr() as u64;
        let ranges = vec![(start, start + bytes.len() as u64)];
        Size {
            pid: std::process::id() as i32,
            bytes: total(&ranges),
            ranges,
            packed: OnceCell::new(),
        }
    }

    #[test]
    fn what_cannot_fit_is_not_tried() {
        let mut bytes = vec![0; 16 * MIB];
        random(&mut bytes[..8 * MIB]);
        let size = size_of(&bytes);
        let (both, small): (&[Aim], &[Aim]) = (&[Aim::Speed, Aim::Size], &[Aim::Size]);
        assert_eq!(size.ways(None), both);
        assert_eq!(size.ways(Some(16 * MIB as u64)), both);
        assert_eq!(size.ways(Some(15 * MIB as u64)), small);
        // Half of it becomes next to nothing, and there is doubt.
        assert_eq!(size.ways(Some(5 * MIB as u64)), small);
        assert_eq!(size.ways(Some(3 * MIB as u64)), []);
        let little = size_of(&bytes[..MIB]);
        assert_eq!(little.ways(Some(0)), small);
    }
}
