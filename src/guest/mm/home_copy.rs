//! Discards the stale copy of the guest's memory when the home node is short of memory.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::mm::Memory;
use crate::guest::task::{Current, Task};
use crate::image::Program;
use crate::image::format::ranges::{Range, common, minus, sorted};
use crate::image::transfer::copier::is_anonymous;
use crate::sys::abi;
use crate::sys::pagemap::PAGE;

/// Bytes per request, during which the deputy is unavailable.
const PIECE: u64 = 16 << 20;
const PAUSE: Duration = Duration::from_millis(5);
/// The delay if no deputy is idle.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct HomeCopy {
    at: Option<Instant>,
    rest: Option<Vec<Range>>,
    /// Later recovery points do not need it.
    pub(super) is_forgotten: bool,
}

impl HomeCopy {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.at
    }

    fn schedule(&mut self) {
        self.at.get_or_insert_with(Instant::now);
    }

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

impl Memory {
    /// Starts to discard the copy in the background.
    pub fn discard_home_copy(&mut self) {
        self.home_copy.schedule();
    }

    /// Whether the copy is to be discarded, and recovery points may still depend on it.
    pub(crate) fn is_about_to_discard(&self, task: &Task) -> bool {
        self.home_copy.at.is_some() && (!self.home_copy.is_forgotten || task.needs_home_copy())
    }

    /// The pages that are to be discarded, and that the last recovery point needs.
    pub(crate) fn needed_home_copy(&self, task: &Task) -> Vec<Range> {
        common(&discardable(task.program()), task.needed_at_home())
    }

    /// Discards all of it while the guest is stopped.
    pub fn discard_home_copy_now(&mut self, current: &mut Current) -> io::Result<()> {
        match current.uses_home_memory() {
            true => Ok(()),
            false => self.discard_home_copy_except(current, &[]),
        }
    }

    /// The same, if deputies use only the pages in `kept`.
    pub(crate) fn discard_home_copy_except(
        &mut self,
        current: &mut Current,
        kept: &[Range],
    ) -> io::Result<()> {
        self.home_copy.schedule();
        while self.home_copy.at.is_some() {
            self.discard_piece(current, kept)?;
        }
        Ok(())
    }

    pub(super) fn discard_if_due(&mut self, task: &mut Task) -> io::Result<()> {
        if self.home_copy.at.is_some_and(|at| at <= Instant::now()) {
            match self
                .maintenance_thread(task)
                .filter(|_| !task.needs_home_copy())
            {
                Some(index) => self.discard_piece(&mut task.current(index), &[])?,
                None => self.home_copy.at = Some(Instant::now() + RETRY_INTERVAL),
            }
        }
        Ok(())
    }

    fn discard_piece(&mut self, current: &mut Current, kept: &[Range]) -> io::Result<()> {
        self.unstash(current)?;
        if self.home_copy.rest.is_none() {
            self.on_home_copy_lost(current)?;
            self.home_copy.rest = Some(minus(
                &discardable(current.program()),
                &sorted(kept.to_vec()),
            ));
        }
        if let Some((start, end)) = self.home_copy.next() {
            let mut advise =
                |advice| current.try_home(abi::SYS_MADVISE, [start, end - start, advice]);
            // A home node before Linux 5.18 keeps its copy of locked pages.
            if advise(abi::MADV_DONTNEED_LOCKED)? == -i64::from(abi::EINVAL) {
                advise(abi::MADV_DONTNEED)?;
            }
            self.home_copy.at = Some(Instant::now() + PAUSE);
        }
        Ok(())
    }
}

/// Anonymous memory, except for the arguments and environment that `ps` reads.
fn discardable(program: &Program) -> Vec<Range> {
    let vmas = program.areas.iter().filter(|vma| is_anonymous(vma));
    let visible = (
        program.mm.arg_start / PAGE * PAGE,
        program.mm.env_end.next_multiple_of(PAGE),
    );
    minus(
        &sorted(vmas.map(|vma| (vma.start, vma.end)).collect()),
        &[visible],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_discarded_in_pieces() {
        let ranges = [(PAGE, 2 * PAGE), (PIECE, 3 * PIECE + PAGE)];
        let mut copy = HomeCopy {
            rest: Some(ranges.to_vec()),
            ..HomeCopy::default()
        };
        copy.schedule();
        let mut pieces = Vec::new();
        while let Some(piece) = copy.next() {
            assert!(piece.1 - piece.0 <= PIECE && copy.at.is_some());
            pieces.push(piece);
        }
        assert!(copy.at.is_none());
        assert_eq!((pieces.len(), sorted(pieces)), (4, ranges.to_vec()));
    }
}
