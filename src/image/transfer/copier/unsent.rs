//! Estimates what the return of a running guest would send. This resets no dirty bits.

use std::io;

use super::{Copier, is_anonymous};
use crate::image::Area;
use crate::image::format::ranges::{Range, minus, total, within};
use crate::sys::mem;
use crate::sys::pagemap::{PAGE, Pagemap, Want};
use crate::wire::compression::Compressor;

const SAMPLED_PAGES: u64 = 32;
/// Compression is not expected to gain more, since it takes time too.
const MAX_RATIO: u64 = 4;

impl Copier {
    /// The bytes after compression. `pid` is a thread of the guest.
    pub(crate) fn bytes_for_home(&self, pid: i32, areas: &[Area]) -> io::Result<u64> {
        let (map, mut unsent) = (Pagemap::open(pid)?, Vec::new());
        for area in areas.iter().filter(|it| it.is_program() && !it.shared) {
            let (start, end) = (area.start, area.end);
            let watched = match self.is_watched() && is_anonymous(area) {
                true => map.written_and_present(start, end)?,
                false => None,
            };
            unsent.extend(match watched {
                Some((written, present)) => {
                    let at_home = Vec::from_iter(within(&self.home, start, end));
                    minus(&present, &minus(&at_home, &written))
                }
                None if is_anonymous(area) => map.ranges(start, end, Want::Contents)?,
                None => map.ranges(start, end, Want::Own)?,
            });
        }
        Ok(compressed_size(pid, &unsent))
    }
}

/// Extrapolates from evenly spaced pages.
fn compressed_size(pid: i32, ranges: &[Range]) -> u64 {
    let bytes = total(ranges);
    let step = (bytes / PAGE / SAMPLED_PAGES).max(1) * PAGE;
    let (mut sample, mut next) = (Vec::new(), 0);
    for (start, end) in ranges {
        while start + next < *end {
            sample.extend(mem::read_vec(pid, start + next, PAGE as usize).unwrap_or_default());
            next += step;
        }
        next -= end - start;
    }
    let ratio = Compressor::Zstd.compress(&sample).len() as f64 / sample.len().max(1) as f64;
    ((bytes as f64 * ratio) as u64).clamp(bytes / MAX_RATIO, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_memory_that_compresses_counts_less() {
        const LEN: usize = 1 << 20;
        let mut random = vec![0; LEN];
        blake3::Hasher::new().finalize_xof().fill(&mut random);
        let buffers = [random, vec![7; LEN]];
        let [random, equal] =
            (buffers.each_ref()).map(|it| (it.as_ptr() as u64, it.as_ptr() as u64 + LEN as u64));
        let quarters = |ranges: &[Range]| {
            let bytes = compressed_size(std::process::id() as i32, ranges);
            (bytes as f64 / (LEN / 4) as f64).round() as u32
        };
        let sizes = [&[random][..], &[equal], &[equal, random], &[]].map(quarters);
        assert_eq!(sizes, [4, 1, 4, 0]);
    }
}
