//! Unmaps a file at home when the guest does. The deputy's mapping would otherwise keep its locks,
//! its lease and its disk space.
//!
//! The filter watches the data mappings that the guest arrives with, and the window in which new ones
//! are placed. Any others are checked before each syscall, through which alone that could be noticed.

use std::io;

use crate::guest::host::{Syscall, filter};
use crate::guest::mm::Memory;
use crate::guest::mm::mmap::{failure, is_returning};
use crate::guest::rollback;
use crate::guest::task::{Action, Current, Task, padded};
use crate::image::Area;
use crate::image::capture::copies;
use crate::image::format::areas;
use crate::image::format::ranges::{self, Range, overlaps};
use crate::image::transfer::pull::Puller;
use crate::sys::abi::{self, PAGE};
use crate::syscall;

/// Where the deputy maps the files of which the guest has copies. Runtime data is omitted, to save
/// each program a round trip for the loader's cache.
#[derive(Clone, Default)]
pub struct HomeMappings {
    all: Vec<Range>,
    /// Those that are not programs or libraries.
    data: Vec<Range>,
    /// Those of `data` that the filter does not watch. Adjacent ones are not merged.
    unwatched: Vec<Range>,
    /// Those that a rollback would need.
    original: Vec<Range>,
}

impl HomeMappings {
    pub fn new(areas: &[Area]) -> HomeMappings {
        let files =
            copies::classify(areas).filter(|(_, file, _)| !copies::is_runtime_data(&file.path));
        let all = ranges::sorted(files.map(|(area, ..)| (area.start, area.end)).collect());
        let data = copies::data_ranges(areas);
        HomeMappings {
            unwatched: ranges::minus(&data, filter::watched()),
            original: all.clone(),
            all,
            data,
        }
    }

    pub fn add(&mut self, range: Range, is_data: bool) {
        self.all = ranges::union(&self.all, &[range]);
        if is_data {
            self.data = ranges::union(&self.data, &[range]);
            self.unwatched
                .extend(ranges::minus(&[range], filter::watched()));
            self.unwatched.sort_unstable();
        }
    }
}

pub fn pages(start: u64, len: u64) -> Range {
    let end = start.saturating_add(len).min(areas::TASK_END);
    (start, end.next_multiple_of(PAGE).max(start))
}

/// Finds room where the guest's filter watches addresses. Huge pages need the alignment.
pub fn free_range(current: &Current, len: u64) -> io::Result<Option<std::ops::Range<u64>>> {
    const HUGE_PAGE: u64 = 2 << 20;
    let window = filter::shm_window(current.stub());
    let vmas = areas::areas(current.tid().0)?;
    let used = ranges::sorted(vmas.iter().map(|vma| (vma.start, vma.end)).collect());
    let used = ranges::union(&used, current.needed_at_home());
    let gaps = ranges::minus(&[(window.start, window.end)], &used);
    Ok(gaps.into_iter().find_map(|(start, end)| {
        let start = start.next_multiple_of(if len < HUGE_PAGE { PAGE } else { HUGE_PAGE });
        (start < end && len <= end - start).then(|| start..start + len.next_multiple_of(PAGE))
    }))
}

/// Whether this is `munmap` or a plain anonymous `mmap`.
fn maps_no_file(call: &Syscall) -> bool {
    matches!(call.nr, abi::SYS_MUNMAP | abi::SYS_MMAP) && syscall::is_allowed(call.nr, &call.args)
}

impl Memory {
    pub(super) fn removes_file(&self, call: &Syscall) -> bool {
        let [start, len, _, flags, ..] = call.args;
        match call.nr {
            abi::SYS_MUNMAP => overlaps(&self.at_home.all, pages(start, len)),
            // The loader replaces parts of each library, which releases nothing.
            _ => flags & abi::MAP_FIXED != 0 && overlaps(&self.at_home.data, pages(start, len)),
        }
    }

    /// Whether a syscall was intercepted only because of its address or length.
    pub fn allows(&self, call: &Syscall) -> bool {
        match maps_no_file(call) {
            true => !self.removes_file(call),
            false => filter::allows(call),
        }
    }

    /// Serves a `munmap` or an anonymous `mmap` that removes a file mapping.
    pub fn unmap(&mut self, current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
        if !self.removes_file(call) {
            return Ok(None);
        }
        if !current.fds().shared_memory().is_empty() {
            return Ok(Some(Action::GoHome(
                "unmaps shared memory that it has open",
            )));
        }
        if !maps_no_file(call) {
            return Ok(None);
        }
        if is_returning(current) {
            return Ok(Some(Action::GoHome("unmaps a file while migrating home")));
        }
        if !current.stop_in(call)? {
            return Ok(Some(Action::Pending));
        }
        Ok(Some(Action::Resume(
            match current.inject(call.nr, call.args) {
                Ok(result) => {
                    self.unmap_at_home(current, pages(call.args[0], call.args[1]))?;
                    result as i64
                }
                Err(error) => failure(&error),
            },
        )))
    }

    pub(crate) fn release_unwatched(&mut self, current: &mut Current) -> io::Result<()> {
        for (start, end) in self.at_home.unwatched.clone() {
            if !is_returning(current) && matches!(current.maps_file(start, end - start), Ok(false))
            {
                self.unmap_at_home(current, (start, end))?;
            }
        }
        Ok(())
    }

    fn unmap_at_home(&mut self, current: &mut Current, range: Range) -> io::Result<()> {
        if overlaps(&self.at_home.original, range)
            && rollback::before_final_effect(current, "it unmapped a file")?
        {
            self.at_home.original.clear();
        }
        let parts = ranges::common(&self.at_home.all, &[range]);
        self.forget_mappings(range);
        for (start, end) in parts {
            current
                .deputy()
                .call_later(abi::SYS_MUNMAP, padded([start, end - start]))?;
        }
        self.release_unmapped(current)?;
        current.deputy().make_later()
    }

    pub fn mremap(&self, task: &Task, call: &Syscall) -> io::Result<Action> {
        let [start, len, new_len, flags, new_start, _] = call.args;
        if task.maps_file(start, len.max(1))?
            || flags & abi::MREMAP_FIXED != 0 && task.maps_file(new_start, new_len)?
        {
            return Ok(Action::GoHome("remaps a mapped file"));
        }
        if start.is_multiple_of(PAGE)
            && len > 0
            && let Some(end) = start.saturating_add(len).checked_next_multiple_of(PAGE)
        {
            self.unregister(task, start, end)?;
        }
        Ok(Action::Native)
    }

    /// Removes a range from the userfaultfds, because `mremap` fails on a partly registered one.
    fn unregister(&self, task: &Task, start: u64, end: u64) -> io::Result<()> {
        let all = [
            self.paging.dirty.as_deref(),
            self.paging.post_copy.as_ref().map(Puller::watch),
        ];
        let remove = |start, end| {
            start < end
                && all
                    .iter()
                    .flatten()
                    .any(|uffd| uffd.remove(start, end).is_ok())
        };
        if !remove(start, end) {
            for vma in areas::areas(task.live_tid().0)? {
                remove(vma.start.max(start), vma.end.min(end));
            }
        }
        Ok(())
    }

    /// Call when the deputy's mappings in a range are removed or replaced.
    pub(super) fn forget_mappings(&mut self, range: Range) {
        for list in [
            &mut self.at_home.all,
            &mut self.at_home.data,
            &mut self.at_home.unwatched,
        ] {
            *list = ranges::minus(list, &[range]);
        }
        self.leased.on_unmap(range);
        if let Some(pager) = &self.paging.files {
            pager.parts().replaced(range.0, range.1);
        }
    }
}
