//! Decides where the contents of a new file mapping come from.

use std::io;
use std::ops::Range;

use crate::cache::content::Kind;
use crate::cache::protocol::OpenFile;
use crate::guest::host::Syscall;
use crate::guest::mm::Memory;
use crate::guest::mm::downloads::Claims;
use crate::guest::mm::file_cache::MAP_DENYWRITE;
use crate::guest::mm::mmap::{Source, mapped_fd};
use crate::guest::task::{Current, Task};
use crate::image::Area;
use crate::image::format::areas;
use crate::image::transfer::layout;
use crate::sys::abi;
use crate::sys::backing::Backing;
use crate::wire::ctl::UNLEASED;

impl Memory {
    /// Finds or downloads a complete copy, and sets `offsets` to the range that it has.
    pub(super) fn find_copy(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        source: &Source,
        offsets: &mut Range<u64>,
        claims: &mut Claims,
    ) -> io::Result<Option<(Backing, Kind)>> {
        let (file, is_shared) = (&source.file, call.args[3] & abi::MAP_SHARED != 0);
        if !is_shared {
            let is_library = call.args[3] & MAP_DENYWRITE != 0;
            if let Some(copy) =
                (self.cache).get_or_lock(current, file, offsets, is_library, claims)?
            {
                return Ok(Some((copy, Kind::Program)));
            }
        } else if let Some(kept) = source
            .version
            .and_then(|it| self.leased.take(file, it, offsets))
        {
            *offsets = kept.offsets;
            return Ok(Some((kept.contents, Kind::Data)));
        }
        let can_page = self.can_page(current, call)?;
        if offsets.start > offsets.end / 2 || can_page && !current.control().is_popular(file) {
            return Ok(None);
        }
        let wanted = OpenFile {
            fd: mapped_fd(call).0,
            file: file.clone(),
            end: offsets.end.min(file.size),
            may_be_program: !is_shared,
            may_be_data: !can_page && source.version.is_some_and(|it| is_shared || it != UNLEASED),
        };
        let found = self.downloads.get(current, claims, &wanted)?;
        if let Some((copy, Kind::Program)) = &found {
            self.cache.insert(file, copy.file()?);
        }
        Ok(found)
    }

    /// Whether the mapping can be left to demand paging.
    pub(super) fn can_page(&self, task: &Task, call: &Syscall) -> io::Result<bool> {
        let [_, len, _, flags, ..] = call.args;
        // Listing the VMAs comes last, because it makes loading libraries quadratic.
        Ok(flags & abi::MAP_SHARED == 0
            && self.paging.files.is_some()
            && len < areas::TASK_END
            && layout::may_be_fetched(len, areas::TASK_END)
            && layout::may_be_fetched(len, mapped_file_bytes(task)?))
    }

    /// The memory that a new copy of these offsets may take.
    pub(super) fn copy_size(&self, call: &Syscall, source: &Source, offsets: &Range<u64>) -> u64 {
        let len = offsets.end - offsets.start;
        match call.args[3] & abi::MAP_SHARED == 0 && self.paging.files.is_some() {
            // Demand paging fills only the holes that the program touches.
            true => len.min(source.stat.blocks.saturating_mul(512)),
            false => len,
        }
    }
}

fn mapped_file_bytes(task: &Task) -> io::Result<u64> {
    let vmas = areas::areas(task.live_tid().0)?;
    let files = vmas.iter().filter(|vma| vma.file.is_some());
    Ok(files.map(Area::len).sum())
}
