//! Copies of files that the guest maps shared and read-only, under a lease.
//!
//! A pool's worker maps the same array again for each task, so its copy is kept for a moment.
//! Afterwards the deputy unmaps the file too, or deleting it would free no space.

use std::io;
use std::ops::Range as Offsets;
use std::time::{Duration, Instant};

use crate::guest::mm::Memory;
use crate::guest::mm::file_maps::is_exclusive;
use crate::guest::task::Task;
use crate::image::ranges::{self, Range};
use crate::image::{Area, areas};
use crate::sys::abi;
use crate::sys::backing::Backing;
use crate::wire::control::HomeFile;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Each holds an fd open.
const MAX_COPIES: usize = 16;

struct KeptCopy {
    file: HomeFile,
    offsets: Offsets<u64>,
    contents: Backing,
    was_used: bool,
}

pub struct LeasedCopies {
    copies: Vec<KeptCopy>,
    /// Where the deputy maps such files.
    at_home: Vec<Range>,
    swept_at: Instant,
}

impl LeasedCopies {
    pub fn new(areas: &[Area]) -> LeasedCopies {
        let is_leased = |area: &&Area| {
            area.shared
                && area
                    .file
                    .as_ref()
                    .is_some_and(|it| is_exclusive(&it.path, true))
        };
        LeasedCopies {
            copies: Vec::new(),
            at_home: Vec::from_iter(areas.iter().filter(is_leased).map(|it| (it.start, it.end))),
            swept_at: Instant::now(),
        }
    }

    /// Removes and returns a copy that has these offsets, with all offsets that it has.
    pub fn take(
        &mut self,
        file: &HomeFile,
        wanted: &Offsets<u64>,
    ) -> Option<(Backing, Offsets<u64>)> {
        let index = self.copies.iter().position(|it| {
            it.file == *file && it.offsets.start <= wanted.start && wanted.end <= it.offsets.end
        })?;
        let copy = self.copies.remove(index);
        Some((copy.contents, copy.offsets))
    }

    /// Records a copy that is now mapped at `range`.
    pub fn put(&mut self, file: HomeFile, contents: Backing, offsets: Offsets<u64>, range: Range) {
        if self.copies.len() == MAX_COPIES {
            self.copies.remove(0);
        }
        self.copies.push(KeptCopy {
            file,
            offsets,
            contents,
            was_used: true,
        });
        self.at_home = ranges::union(&self.at_home, &[range]);
    }
}

impl Memory {
    /// Releases what the guest has unmapped.
    pub(super) fn sweep_leased(&mut self, task: &mut Task) -> io::Result<()> {
        let leased = &mut self.leased;
        if leased.at_home.is_empty() && leased.copies.is_empty()
            || leased.swept_at.elapsed() < SWEEP_INTERVAL
        {
            return Ok(());
        }
        leased.swept_at = Instant::now();
        // A guest that has died has nothing to release.
        let Ok(mut vmas) = areas::areas(task.live_tid().0) else {
            return Ok(());
        };
        vmas.retain(|vma| vma.file.is_some());
        leased.copies.retain_mut(|copy| {
            let inode = copy.contents.inode().ok();
            let is_mapped = vmas
                .iter()
                .any(|vma| vma.file.as_ref().map(|it| it.inode) == inode);
            std::mem::replace(&mut copy.was_used, is_mapped) || is_mapped
        });
        let mapped = ranges::sorted(vmas.iter().map(|vma| (vma.start, vma.end)).collect());
        let unmapped = ranges::minus(&leased.at_home, &mapped);
        if !unmapped.is_empty()
            && !task.can_roll_back()
            && let Some(index) = self.maintenance_thread(task)
        {
            let current = &mut task.current(index);
            self.unstash(current)?;
            for (start, end) in &unmapped {
                current.try_home(abi::SYS_MUNMAP, [*start, end - start])?;
            }
            self.leased.at_home = ranges::minus(&self.leased.at_home, &unmapped);
        }
        Ok(())
    }

    /// Call before the deputy maps something else in a range.
    pub fn forget_leased(&mut self, start: u64, len: u64) {
        let range = (start, start.saturating_add(len).min(areas::TASK_END));
        let range = (range.0, range.1.next_multiple_of(abi::PAGE));
        self.leased.at_home = ranges::minus(&self.leased.at_home, &[range]);
    }
}
