//! The guest's address space: file mappings, VMA flags, post-copy, and the stale copy at home.
//!
//! - A mapped file is also mapped in the deputy, at the same address. The guest maps a local copy.
//! - Pages stashed at home are restored before anything uses or changes the deputy's memory.
//!
//! A child inherits file mappings and VMA flags, but no dirty tracking, and fork waits for missing
//! pages. Exec keeps only the mapped-file cache. On migration the VMAs are captured under their
//! names at home.

mod changes;
mod downloads;
mod file_cache;
mod file_maps;
mod find_copy;
mod flags;
mod home_copy;
mod leased;
mod mmap;
mod post_copy;
mod same_file;
mod stash;
mod unmap;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::guest::mm::changes::Baseline;
use crate::guest::mm::downloads::Downloads;
use crate::guest::mm::flags::VmaFlags;
use crate::guest::mm::home_copy::HomeCopy;
use crate::guest::mm::leased::LeasedCopies;
use crate::guest::mm::mmap::InstalledCopy;
use crate::guest::mm::stash::Stash;
use crate::guest::mm::unmap::HomeMappings;
use crate::guest::rollback::{self, NewMappings};
use crate::guest::task::{Current, Task, ThreadIndex, ignore_disconnect};
use crate::image::capture::{copies, forwarded};
use crate::image::format::areas;
use crate::image::format::gadget::ours;
use crate::image::format::ranges::Range;
use crate::image::transfer::copier::watched;
use crate::image::transfer::demand_paging::Missing;
use crate::image::transfer::pull::Puller;
use crate::image::{Area, FileArea, Program};
use crate::migrate::outgoing::Outgoing;
use crate::sys::ids::Pid;
use crate::sys::writes::WriteWatch;

pub use changes::read_pages;
pub use downloads::connect_to_warden;
pub use file_cache::MappedFileCache;
pub use file_maps::FileMaps;
pub use mmap::{CachedStat, mapped_fd};
pub use post_copy::PostCopy;
pub use same_file::FileAtHome;
pub use unmap::{free_range, pages};

/// A fork fetches at most this much of mapped files, since nobody would handle the child's faults.
const MAX_FETCH_ON_FORK: u64 = 64 << 20;

/// The userfaultfds of a guest that was restored from a migration.
#[derive(Default)]
pub struct Paging {
    /// Fetches pages of mapped files on demand.
    pub files: Option<Missing>,
    pub dirty: Option<Arc<WriteWatch>>,
    pub post_copy: Option<Puller>,
    /// The ranges left for post-copy.
    pub missing: Vec<Range>,
}

pub struct Memory {
    files: FileMaps,
    cache: Arc<MappedFileCache>,
    downloads: Downloads,
    installed: Option<InstalledCopy>,
    at_home: HomeMappings,
    may_have_leases: bool,
    /// It is a `vfork` child whose copies are covered by the leases of its parent.
    uses_parent_leases: bool,
    leased: LeasedCopies,
    new_mappings: NewMappings,
    flags: VmaFlags,
    paging: Paging,
    post_copy: Option<PostCopy>,
    /// Locked by the pre-copy thread while that runs.
    sender: Arc<Mutex<Outgoing>>,
    home_copy: HomeCopy,
    baseline: Option<Baseline>,
    stash: Stash,
}

impl Memory {
    /// `files` identifies the mapped files by the inodes of their local copies.
    pub fn new(task: &Task, files: Vec<(u64, FileArea)>, paging: Paging) -> Memory {
        let parts = paging
            .files
            .as_ref()
            .map(Missing::parts)
            .unwrap_or_default();
        let leased = copies::to_lease(&task.program().areas, |_| false);
        let may_have_leases = !leased.is_empty();
        if may_have_leases {
            task.control().on_lease_granted(false);
        }
        let shared = areas::files(task.program().areas.iter().filter(|it| it.is_shared()));
        if (leased.iter()).any(|file| shared.iter().any(|it| it.is_of(file))) {
            task.control().on_guard_unknown();
        }
        let sender = Outgoing::of_guest(task.pid().0, task.image(), paging.dirty.clone(), parts);
        Memory {
            files: FileMaps::new(files, &task.program().areas),
            cache: Arc::default(),
            downloads: Downloads::default(),
            installed: None,
            at_home: HomeMappings::new(&task.program().areas),
            may_have_leases,
            leased: LeasedCopies::default(),
            uses_parent_leases: false,
            new_mappings: NewMappings::default(),
            flags: VmaFlags::new(task.program()),
            paging,
            post_copy: None,
            sender: Arc::new(Mutex::new(sender)),
            home_copy: HomeCopy::default(),
            baseline: None,
            stash: Stash::scheduled(),
        }
    }

    pub fn on_fork(&self, child: &Task) -> Memory {
        let memory = Memory {
            files: self.files.clone(),
            installed: self.installed.clone(),
            flags: self.flags.on_fork(),
            at_home: self.at_home.clone(),
            may_have_leases: false,
            uses_parent_leases: self.may_have_leases,
            ..self.on_exec(child, Vec::new())
        };
        child.control().on_leases_released();
        memory
    }

    pub fn on_exec(&self, task: &Task, files: Vec<(u64, FileArea)>) -> Memory {
        Memory {
            cache: Arc::clone(&self.cache),
            ..Memory::new(task, files, Paging::default())
        }
    }

    pub fn files(&self) -> &FileMaps {
        &self.files
    }

    pub(crate) fn files_mut(&mut self) -> &mut FileMaps {
        &mut self.files
    }

    /// Records the local file that stands for forwarded mappings.
    pub fn add_placeholder(&mut self, inode: u64) {
        self.files.files.insert(inode, forwarded::placeholder());
    }

    pub fn cache(&self) -> &MappedFileCache {
        &self.cache
    }

    pub fn sender(&self) -> &Arc<Mutex<Outgoing>> {
        &self.sender
    }

    /// Fetches the rest of the mapped files for a fork. Returns false if there is too much.
    pub fn fetch_for_fork(&self) -> io::Result<bool> {
        self.paging.files.as_ref().map_or(Ok(true), |files| {
            files.parts().complete_all(MAX_FETCH_ON_FORK)
        })
    }

    pub fn would_share_with_child(&self, task: &Task, is_vfork: bool) -> io::Result<bool> {
        let mut vmas = match task.may_have_shared_vmas() {
            true => areas::areas(task.live_tid().0)?,
            false => Vec::new(),
        };
        vmas.retain(|vma| !ours(task.stub()).contains(&vma.start));
        Ok(self.files.has_exclusive && !is_vfork
            || !task.fds().shared_memory().is_empty()
            || self.files.has_shared_memory(&vmas))
    }

    /// Extends dirty tracking to new VMAs. No thread may be running.
    pub fn track_new_vmas(&self, task: &Task) -> io::Result<()> {
        let vmas = areas::ascending(program_vmas(task.live_tid(), task.program())?);
        self.paging.dirty.as_deref().map_or(Ok(()), |dirty| {
            watched::widen(dirty, task.live_tid().0, &vmas)
        })
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.home_copy
            .deadline()
            .into_iter()
            .chain(self.stash.deadline())
            .chain(self.downloads.deadline())
            .min()
    }

    pub fn run_timers(&mut self, task: &mut Task) -> io::Result<()> {
        self.leased.expire();
        self.downloads.expire();
        // Otherwise the next recovery point releases them.
        if let Some(index) = self
            .maintenance_thread(task)
            .filter(|_| task.may_bypass_gate())
        {
            ignore_disconnect(self.release_unwatched(&mut task.current(index)))?;
        }
        ignore_disconnect(self.discard_if_due(task))?;
        ignore_disconnect(self.stash_if_due(task))
    }

    /// A thread whose deputy may change the memory at home now.
    fn maintenance_thread(&self, task: &Task) -> Option<ThreadIndex> {
        let is_busy = task.is_stopped()
            || task.migration().has_begun()
            || self.is_in_post_copy()
            || task.uses_home_memory();
        task.idle_thread().filter(|_| !is_busy)
    }

    /// Without the copy at home, rollback is impossible and a return must send every page.
    fn on_home_copy_lost(&mut self, current: &mut Current) -> io::Result<()> {
        rollback::before_losing_home_copy(current)?;
        self.forget_home_copy();
        Ok(())
    }
}

/// The guest's present VMAs, without those of mos.
pub fn program_vmas(tid: Pid, program: &Program) -> io::Result<Vec<Area>> {
    let mut vmas = areas::of_guest(tid.0, &program.areas)?;
    vmas.retain(|vma| !ours(program.stub).contains(&vma.start));
    Ok(vmas)
}
