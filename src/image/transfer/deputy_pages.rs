//! The pages that a process has of its own, where its host fetches them from its deputy instead of being sent them.

use std::io;

use crate::image::Area;
use crate::image::Kind;
use crate::image::format::ranges::{self, Range};
use crate::image::transfer::layout::{self, Plot};
use crate::sys::abi;
use crate::sys::mem::{self, ProcMem};
use crate::sys::pagemap::{PAGE, Pagemap, Want};

/// Bytes that are fetched at once.
const BATCH: u64 = 128 << 10;
/// Far more than any process has that comes so.
const MOST: u64 = 1 << 30;

/// Where they are in these areas of a process that stands still. `None`: it may not read some of them, and so its deputy could not send them.
pub(crate) fn find<'a>(
    pid: i32,
    areas: impl Iterator<Item = &'a Area>,
) -> io::Result<Option<Vec<Range>>> {
    let (mut all, mut closed) = (Vec::new(), Vec::new());
    for area in areas.filter(|area| area.is_program() && !area.shared) {
        ranges::push(&mut all, (area.start, area.end));
        if u64::from(area.prot) & abi::PROT_READ == 0 {
            ranges::push(&mut closed, (area.start, area.end));
        }
    }
    let (map, mut own) = (Pagemap::open(pid)?, Vec::new());
    for (start, end) in all {
        own.extend(map.ranges(start, end, Want::Own)?);
    }
    Ok(ranges::common(&own, &closed).is_empty().then_some(own))
}

/// Those of the pages in a range.
pub(crate) fn addresses((start, end): Range) -> impl Iterator<Item = u64> {
    (start..end).step_by(PAGE as usize)
}

/// Whether ranges that have come from elsewhere can be such pages of a process with these places.
pub(crate) fn can_be(own: &[Range], places: &[Plot]) -> bool {
    let is_private = |at: u64| {
        let place = layout::holding(places, at, PAGE);
        place.is_some_and(|place| !place.shared && !matches!(place.kind, Kind::Vdso | Kind::Vvar))
    };
    let fits = |range: &Range| {
        (range.0 | range.1).is_multiple_of(PAGE) && addresses(*range).all(is_private)
    };
    ranges::ascend(own) && ranges::total(own) <= MOST && own.iter().all(fits)
}

/// The memory of a process at home, to its host.
pub trait Origin {
    /// Asks for the contents of some ranges.
    fn ask_for(&mut self, ranges: &[Range]) -> io::Result<()>;

    /// Waits for those that were asked for last, which are these.
    fn contents(&mut self, ranges: &[Range]) -> io::Result<Vec<u8>>;
}

/// Gives them to stopped process `pid`. Home reads the next ones meanwhile.
pub(crate) fn fill(pid: i32, own: &[Range], origin: &mut impl Origin) -> io::Result<()> {
    let mut batches = batches(own).into_iter().peekable();
    batches
        .peek()
        .map_or(Ok(()), |first| origin.ask_for(first))?;
    while let Some(batch) = batches.next() {
        let contents = origin.contents(&batch)?;
        batches.peek().map_or(Ok(()), |next| origin.ask_for(next))?;
        if contents.len() as u64 != ranges::total(&batch) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut rest = &contents[..];
        for (start, end) in batch {
            let part;
            (part, rest) = rest.split_at((end - start) as usize);
            mem::write_all(pid, start, part)
                .or_else(|_| ProcMem::open(pid)?.write_all(start, part))?;
        }
    }
    Ok(())
}

/// The same pages in lists of [`BATCH`] bytes at most.
fn batches(all: &[Range]) -> Vec<Vec<Range>> {
    let (mut batches, mut room) = (Vec::<Vec<Range>>::new(), 0);
    for (start, end) in all.iter().copied() {
        for at in (start..end).step_by(BATCH as usize) {
            let len = BATCH.min(end - at);
            match batches.last_mut().filter(|_| len <= room) {
                Some(last) => last.push((at, at + len)),
                None => {
                    batches.push(vec![(at, at + len)]);
                    room = BATCH;
                }
            }
            room -= len;
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_have_all_and_fit() {
        let all = [
            (0, PAGE),
            (2 * PAGE, 2 * BATCH + 3 * PAGE),
            (9 * BATCH, 9 * BATCH + PAGE),
        ];
        let batches = batches(&all);
        assert_eq!(ranges::sorted(batches.concat()), all);
        assert_eq!(batches.len(), 4);
        assert!(batches.iter().all(|batch| ranges::total(batch) <= BATCH));
    }
}
