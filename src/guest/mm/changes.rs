//! What a recovery point must save, and which of the deputy's memory it depends on instead.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::guest::host::{filter, lock};
use crate::guest::mm::{Memory, pages};
use crate::guest::rollback;
use crate::guest::task::{Current, Task, padded};
use crate::image::Program;
use crate::image::format::areas;
use crate::image::format::digest::{Digest, Key};
use crate::image::format::ranges::{self, Range, common, minus, overlaps, sorted, union};
use crate::image::transfer::copier::changes::Changes;
use crate::sys::abi::{self, PAGE};
use crate::sys::ids::Pid;
use crate::sys::mem::ProcMem;
use crate::sys::tracked;
use crate::sys::writes::{self, WriteWatch};

/// Pages that are still as the deputy has them, although their dirty bits do not show it.
pub(super) struct Baseline {
    key: Key,
    ranges: Vec<Range>,
    digests: HashMap<u64, Digest>,
}

impl Baseline {
    /// Drops those of the `dirty` pages that have changed since the first call.
    fn update(&mut self, tid: Pid, dirty: &[Range]) -> io::Result<()> {
        let (suspect, mut same) = (common(&self.ranges, dirty), Vec::new());
        self.ranges = minus(&self.ranges, dirty);
        read_pages(tid, &suspect, |start, pages| {
            for (page, digest) in (start..)
                .step_by(PAGE as usize)
                .zip(self.key.digests(pages))
            {
                if *self.digests.entry(page).or_insert(digest) == digest {
                    ranges::push(&mut same, (page, page + PAGE));
                }
            }
            io::Result::Ok(())
        })?;
        self.ranges = union(&self.ranges, &same);
        Ok(())
    }
}

/// Passes the contents of `ranges` to `visit`, in pieces. Pages shared with other processes stay so.
pub fn read_pages<E: From<io::Error>>(
    tid: Pid,
    ranges: &[Range],
    mut visit: impl FnMut(u64, &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    const PIECE: usize = 64 << 10;
    if ranges.is_empty() {
        return Ok(());
    }
    let (memory, mut buffer) = (ProcMem::open(tid.0)?, vec![0; PIECE]);
    for &(start, end) in ranges {
        for address in (start..end).step_by(PIECE) {
            let pages = &mut buffer[..PIECE.min((end - address) as usize)];
            memory.read_exact(address, pages)?;
            visit(address, pages)?;
        }
    }
    Ok(())
}

/// Only the stopped guest itself can create one for its memory.
fn open_userfaultfd(current: &Current) -> io::Result<OwnedFd> {
    let (mut injector, (nr, flags)) = (current.injector(current.tid())?, writes::OPEN);
    let fd = (current.host()).call_through(current.inbox(), &mut injector, nr, padded([flags]))?;
    let copy = tracked::copy_of_descriptor(current.pid().0, fd as i32);
    injector.call(abi::SYS_CLOSE, padded([fd]))?;
    injector.finish()?;
    copy
}

impl Memory {
    /// Call before an arriving guest runs.
    pub(crate) fn record_baseline(&mut self, task: &Task, max_bytes: u64) -> io::Result<()> {
        let vmas = task.program().areas.iter();
        let untracked = vmas.filter(|it| it.file.is_some() || self.paging.dirty.is_none());
        let untracked = sorted(untracked.map(|it| (it.start, it.end)).collect());
        let mut ranges = common(
            &self.take_changes(task, task.program(), (0, 0))?.not_at_home,
            &untracked,
        );
        if let Some(at_home) = &task.image().journey.home_has {
            ranges = common(&ranges, at_home);
        }
        if ranges::total(&ranges) > max_bytes {
            return Ok(());
        }
        let baseline = Baseline {
            key: Key::new()?,
            ranges,
            digests: HashMap::new(),
        };
        self.baseline
            .insert(baseline)
            .update(task.live_tid(), &untracked)
    }

    /// The deputy is about to lose the `replaced` range. No thread may be running.
    pub(crate) fn take_changes(
        &mut self,
        task: &Task,
        program: &Program,
        replaced: Range,
    ) -> io::Result<Changes> {
        let tid = task.live_tid();
        let mut changes = lock(&self.sender)
            .copier()
            .take_changes(tid.0, program, replaced)?;
        if let Some(baseline) = &mut self.baseline {
            baseline.ranges = minus(&common(&baseline.ranges, &changes.not_at_home), &[replaced]);
            baseline.update(tid, &changes.dirty)?;
            changes.at_home = union(&changes.at_home, &baseline.ranges);
            changes.not_at_home = minus(&changes.not_at_home, &baseline.ranges);
        }
        Ok(changes)
    }

    /// The deputy's memory may have changed in any way while the process was unprotected.
    pub(crate) fn forget_baseline(&mut self) {
        self.baseline = None;
    }

    /// Makes the next point save all pages.
    pub(crate) fn forget_home_copy(&mut self) {
        lock(&self.sender).forget_home();
        self.baseline = None;
        self.home_copy.is_forgotten = true;
    }

    /// Call before a new child or program runs. Without dirty tracking, each point reads all its memory.
    pub(crate) fn start_dirty_tracking(&mut self, current: &Current) {
        match open_userfaultfd(current)
            .and_then(WriteWatch::new)
            .map(Arc::new)
        {
            Ok(watch) => {
                lock(&self.sender).copier().set_watch(Arc::clone(&watch));
                self.paging.dirty = Some(watch);
            }
            Err(error) => log::debug!(
                "process {} has no dirty tracking: {error}",
                current.home_pid()
            ),
        }
    }

    /// Executes an `mmap` in the guest, whose address the deputy will use too. The kernel may choose
    /// a range that the program has freed but the last point needs.
    pub(super) fn inject_mmap(&self, current: &Current, mut args: [u64; 6]) -> io::Result<u64> {
        let (start, end) = pages(current.inject(abi::SYS_MMAP, args)?, args[1]);
        let needed = current.needed_at_home();
        if !overlaps(needed, (start, end)) || args[3] & abi::MAP_FIXED_NOREPLACE != 0 {
            return Ok(start);
        }
        current.inject(abi::SYS_MUNMAP, [start, end - start])?;
        let vmas = areas::areas(current.tid().0)?;
        let used = union(
            &sorted(vmas.iter().map(|it| (it.start, it.end)).collect()),
            needed,
        );
        let window = filter::shm_window(current.stub());
        let top = if window.contains(&start) {
            window.end
        } else {
            end
        };
        let gap = minus(&[(0, top)], &used)
            .into_iter()
            .rfind(|it| it.1 - it.0 >= end - start);
        args[0] = gap.map_or(0, |it| it.1 - (end - start));
        current.inject(abi::SYS_MMAP, args)
    }

    /// Call before the deputy maps a file. A fixed mapping has had its point, if it needs one.
    pub(super) fn before_home_mmap(
        &mut self,
        current: &mut Current,
        start: u64,
        len: u64,
        flags: u64,
    ) -> io::Result<()> {
        if flags & abi::MAP_FIXED == 0 && current.is_needed_at_home(pages(start, len)) {
            rollback::commit(current, Some("it mapped a file over existing memory"))?;
        }
        self.new_mappings.add(current, start, len)
    }
}
