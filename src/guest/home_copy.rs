//! Home's copy of the guest's memory, as it was when the process left: it is given up when home is short of memory.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::memory::HomeCopy;
use crate::guest::mutex::lock;
use crate::guest::process::Guest;
use crate::image::calls::Calls;
use crate::image::copier::is_anonymous;
use crate::image::ranges::{Range, minus, sorted};
use crate::sys::abi;
use crate::sys::errno::is_cut;
use crate::sys::pagemap::PAGE;

/// Bytes that are given up at once: the deputy serves nobody meanwhile.
const PIECE: u64 = 16 << 20;
/// Time for others between two pieces.
const PAUSE: Duration = Duration::from_millis(5);
/// How soon it is tried again when no deputy has time for it.
const AGAIN: Duration = Duration::from_millis(200);

impl HomeCopy {
    /// Home needs the memory.
    pub fn give_up(&mut self) {
        self.at.get_or_insert_with(Instant::now);
    }

    /// The next piece; `None`: that was all.
    fn next(&mut self) -> Option<Range> {
        let rest = self.rest.as_mut()?;
        let Some((start, end)) = rest.pop() else {
            *self = HomeCopy::default();
            return None;
        };
        let from = start.max(end.saturating_sub(PIECE));
        if start < from {
            rest.push((start, from));
        }
        Some((from, end))
    }
}

impl Guest {
    /// Gives up the next piece, if it is time.
    pub fn free_home_copy(&mut self) -> io::Result<()> {
        let now = Instant::now();
        if self.home_copy.at.is_none_or(|at| now < at) {
            return Ok(());
        }
        let busy = self.is_halted()
            || self.journey.has_begun()
            || self.late.window.is_some()
            || self.home_is_in_use();
        let Some(t) = self.idle().filter(|_| !busy) else {
            self.home_copy.at = Some(now + AGAIN);
            return Ok(());
        };
        match self.free_piece(t) {
            // That is found as soon as the channels are looked at.
            Err(error) if is_cut(&error) => Ok(()),
            result => result,
        }
    }

    /// Gives up all of it, for a guest that is stopped.
    pub fn free_home_now(&mut self) -> io::Result<()> {
        if self.home_is_in_use() {
            return Ok(());
        }
        self.home_copy.give_up();
        while self.home_copy.at.is_some()
            && let Some(t) = self.idle()
        {
            match self.free_piece(t) {
                Err(error) if is_cut(&error) => return Ok(()),
                result => result?,
            }
        }
        Ok(())
    }

    fn free_piece(&mut self, t: usize) -> io::Result<()> {
        self.put_back(t)?;
        if self.home_copy.rest.is_none() {
            // There is no way back to it any more, and all must be sent when the guest goes home.
            self.has_no_way_back(t, Some("the home node was low on memory"))?;
            lock(&self.outgoing).forget_home();
            self.home_copy.rest = Some(self.copied());
        }
        if let Some((start, end)) = self.home_copy.next() {
            // Holes do not matter.
            let args = [start, end - start, abi::MADV_DONTNEED_LOCKED, 0, 0, 0];
            self.threads[t].deputy.raw_call(abi::SYS_MADVISE, args)?;
            self.home_copy.at = Some(Instant::now() + PAUSE);
        }
        Ok(())
    }

    /// Anonymous memory as the process brought it, but for arguments and environment, which others look at.
    fn copied(&self) -> Vec<Range> {
        let areas = self
            .meta
            .program
            .areas
            .iter()
            .filter(|area| is_anonymous(area));
        let all = sorted(areas.map(|area| (area.start, area.end)).collect());
        let mm = &self.meta.program.mm;
        let end = mm.env_end.next_multiple_of(PAGE);
        minus(&all, &[(mm.arg_start / PAGE * PAGE, end)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_is_given_up_piece_by_piece() {
        let ranges = [(PAGE, 2 * PAGE), (PIECE, 3 * PIECE + PAGE)];
        let mut copy = HomeCopy {
            rest: Some(ranges.to_vec()),
            ..HomeCopy::default()
        };
        copy.give_up();
        let mut pieces = Vec::new();
        while let Some(piece) = copy.next() {
            assert!(piece.1 - piece.0 <= PIECE && copy.at.is_some());
            pieces.push(piece);
        }
        assert!(copy.at.is_none());
        assert_eq!((pieces.len(), sorted(pieces)), (4, ranges.to_vec()));
    }
}
