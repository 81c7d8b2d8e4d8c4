//! Unmaps a file at home when the guest does. The deputy's mapping would otherwise keep its locks,
//! its lease and its disk space.

use std::io;

use crate::guest::host::Syscall;
use crate::guest::mm::Memory;
use crate::guest::mm::mmap::{failure, is_returning};
use crate::guest::rollback;
use crate::guest::task::{Action, Current, padded};
use crate::image::copies::{self, Treatment};
use crate::image::ranges::{self, Range};
use crate::image::{Area, areas};
use crate::sys::abi;
use crate::syscall;

/// Where the deputy maps the files of which the guest has copies. Runtime data is omitted, to save
/// each program a round trip for the loader's cache.
#[derive(Clone, Default)]
pub struct HomeMappings {
    all: Vec<Range>,
    /// Those that are not programs or libraries.
    data: Vec<Range>,
    /// Those that a rollback would need.
    original: Vec<Range>,
}

impl HomeMappings {
    pub fn new(areas: &[Area]) -> HomeMappings {
        let mut mappings = HomeMappings::default();
        for (area, file, treatment) in copies::classify(areas) {
            if !copies::is_runtime_data(&file.path) {
                ranges::push(&mut mappings.all, (area.start, area.end));
            }
            if treatment != Treatment::Copy {
                ranges::push(&mut mappings.data, (area.start, area.end));
            }
        }
        mappings.original.clone_from(&mappings.all);
        mappings
    }

    pub fn add(&mut self, range: Range, is_data: bool) {
        self.all = ranges::union(&self.all, &[range]);
        if is_data {
            self.data = ranges::union(&self.data, &[range]);
        }
    }
}

pub(super) fn pages(start: u64, len: u64) -> Range {
    let end = start.saturating_add(len).min(areas::TASK_END);
    (start, end.next_multiple_of(abi::PAGE).max(start))
}

fn overlaps(ranges: &[Range], (start, end): Range) -> bool {
    let next = ranges.get(ranges.partition_point(|it| it.1 <= start));
    next.is_some_and(|it| it.0 < end)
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

    /// Whether a syscall was intercepted only because it might have unmapped a file.
    pub fn allows(&self, call: &Syscall) -> bool {
        maps_no_file(call) && !self.removes_file(call)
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

    fn unmap_at_home(&mut self, current: &mut Current, range: Range) -> io::Result<()> {
        if overlaps(&self.at_home.original, range) {
            rollback::commit(current, Some("it unmapped a file"))?;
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

    /// Call when the deputy's mappings in a range are removed or replaced.
    pub(super) fn forget_mappings(&mut self, range: Range) {
        for list in [&mut self.at_home.all, &mut self.at_home.data] {
            *list = ranges::minus(list, &[range]);
        }
        self.leased.on_unmap(range);
        if let Some(pager) = &self.paging.files {
            pager.parts().replaced(range.0, range.1);
        }
    }
}
