//! Restores an image into its own deputy, when a process returns home or is thawed.

use std::io::{self, Read};

use crate::home::clocks;
use crate::home::mover::capture::unprotect::protect;
use crate::home::mover::inject::stubs;
use crate::home::mover::interrupted::transfers_back;
use crate::home::mover::restore::reconcile::{self, Reconciliation};
use crate::home::mover::restore::space::Space;
use crate::home::mover::restore::staged::StagedPages;
use crate::home::mover::restore::{flags, merge, resume};
use crate::image::format::error::InvalidImage;
use crate::image::format::pages::Got;
use crate::image::format::ranges::{self, Range};
use crate::image::format::vma_flags::Marks;
use crate::image::format::{areas, pages};
use crate::image::{Area, Kind, Meta};
use crate::migrate::deputy::Deputy;
use crate::sys::cpu;
use crate::sys::pagemap::{PAGE, Pagemap, Want};
use crate::sys::{abi, advice, mem, stub, tracked};
use crate::wire::channel::{BIG, ROOM, UNDO_LIST};

/// PROT_READ | PROT_WRITE
const READ_WRITE: u32 = 3;
const EVERYWHERE: Range = (0, u64::MAX);

/// Which vDSO a restored process gets.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Vdso {
    FromImage,
    /// That of a guest was patched for the remote node.
    Unchanged,
}

/// A process that is coming home.
pub(crate) struct Arrival {
    pid: i32,
    pub(crate) meta: Meta,
    plan: Reconciliation,
    /// Contents of areas that do not exist at home yet, page by page.
    waiting: StagedPages,
    /// What of `plan.kept` maps no file.
    anonymous: Vec<Range>,
    space: Space,
    /// What home's kernel keeps of it.
    marks: Marks,
    /// What the last stage has mentioned so far.
    right: Vec<Range>,
}

impl Arrival {
    /// Begins a round, after the `previous` one of the same migration.
    pub(crate) fn new(pid: i32, meta: Meta, previous: Option<Arrival>) -> io::Result<Arrival> {
        meta.program.check_registers(cpu::xfeatures())?;
        let waiting = previous.map(|it| it.waiting).unwrap_or_default();
        let (there, marks) = flags::there(pid, &meta)?;
        let mut plan = reconcile::plan(&there, &meta.program.areas, reserved(&meta));
        flags::leave_guarded(&mut plan, &marks);
        let own = plan.kept.iter().filter(|(_, file)| !file);
        let anonymous = ranges::sorted(own.map(|(range, _)| *range).collect());
        Ok(Arrival {
            anonymous,
            space: Space::new(pid),
            marks,
            pid,
            meta,
            plan,
            waiting,
            right: Vec::new(),
        })
    }

    /// Fails unless the deputy maps all files of the final image.
    pub(crate) fn check_files(&self) -> io::Result<()> {
        match self.plan.lacking.first() {
            Some((start, _)) => Err(InvalidImage::FileNotMappedAtHome(*start).into()),
            None => Ok(()),
        }
    }

    /// Reads the pages of one round.
    pub(crate) fn receive(&mut self, source: &mut impl Read) -> io::Result<()> {
        pages::receive(source, &mut |addr, got| match got {
            Got::Contents(data) => self.page(addr, data),
            Got::Kept(len) => self.kept(addr, len),
        })
    }

    /// Contents for one run of pages. They go straight into the home process where it has the area: it does not use its
    /// memory while it is away, and the host has told it to forget the way back.
    pub(crate) fn page(&mut self, addr: u64, data: &[u8]) -> io::Result<()> {
        let mut at = addr;
        let end = addr + data.len() as u64;
        while at < end {
            let slice = |to: u64| &data[(at - addr) as usize..(to - addr) as usize];
            let next = self
                .plan
                .kept
                .partition_point(|((_, kept_end), _)| *kept_end <= at);
            match self.plan.kept.get(next).copied() {
                Some(((start, stop), file)) if start <= at => {
                    let to = stop.min(end);
                    self.space.write((at, to), file)?;
                    self.waiting.discard((at, to));
                    for (page, data) in write_home(self.pid, at, slice(to))? {
                        self.space.hold(data.len())?;
                        self.waiting.insert(page, &data)?;
                    }
                    at = to;
                }
                other => {
                    let to = other.map_or(end, |((start, _), _)| start.min(end));
                    self.space.hold((to - at) as usize)?;
                    for (page, data) in (at..)
                        .step_by(PAGE as usize)
                        .zip(slice(to).chunks(PAGE as usize))
                    {
                        self.waiting.insert(page, data)?;
                    }
                    at = to;
                }
            }
        }
        self.right.push((addr, end));
        Ok(())
    }

    /// What it has not written while it was away is still here; or it came in an earlier stage.
    fn kept(&mut self, addr: u64, len: u64) -> io::Result<()> {
        let end = addr + len;
        for (from, to) in ranges::minus(&[(addr, end)], &self.anonymous) {
            let waiting = self.waiting.count((from, to));
            if waiting != (to - from) / PAGE {
                return Err(InvalidImage::MissingPages.into());
            }
        }
        self.right.push((addr, end));
        Ok(())
    }

    /// Like [`Arrival::kept`], for pages that may also be private copies of a file's.
    pub(crate) fn keep(&mut self, pages: &[Range]) -> io::Result<()> {
        let mapped = ranges::sorted(self.plan.kept.iter().map(|it| it.0).collect());
        if !ranges::minus(pages, &mapped).is_empty() {
            return Err(InvalidImage::MissingPages.into());
        }
        self.right.extend(pages);
        Ok(())
    }

    /// Completes the process's memory and clocks after the final round.
    pub(crate) fn restore(&mut self, deputies: &mut [Deputy], vdso: Vdso) -> io::Result<()> {
        let (pid, deputy) = (self.pid, &mut deputies[0]);
        deputy.call(abi::SYS_BRK, [self.meta.program.mm.brk, 0, 0, 0, 0, 0])?;
        self.grow_stack(deputy)?;
        let mut before = areas::areas(pid)?;
        self.marks.name(&mut before);
        // A thread that left in the middle of a transfer may have exited since. Its record would keep
        // the process's children from migrating.
        for base in stubs::all(self.meta.program.stub, &before) {
            if !self.meta.program.threads.iter().any(|it| it.stub == base) {
                transfers_back::close(pid, base)?;
            }
        }
        let plan = self.update_vmas(deputy, &before)?;
        let flags = flags::undo(deputy, &self.meta, &self.marks, &plan)?;
        if vdso == Vdso::Unchanged {
            for area in before.iter().filter(|area| area.kind == Kind::Vdso) {
                self.waiting.discard((area.start, area.end));
            }
        }
        self.update_pages(deputy)?;
        flags::set(deputy, &self.meta, &flags)?;
        flags::lock(deputy, pid, &self.meta.program.locked)?;
        flags::populate_locked(deputy, &self.meta)?;
        merge::join(deputy, pid, &self.meta.program, &before)?;
        (self.meta.program).import_cpu_state(pid, &mut |nr, args| deputy.call(nr, args))?;
        if let Err(error) = clocks::complete(pid, &self.meta, deputies) {
            // Its clocks go back, which is no reason to lose it.
            log::warn!("cannot add remote CPU time to the clocks of process {pid}: {error}");
        }
        Ok(())
    }

    /// Lets the restored process run.
    pub(crate) fn resume(&self, deputies: Vec<Deputy>) -> io::Result<()> {
        resume::resume(self.pid, &self.meta, deputies)
    }

    fn update_vmas(&self, deputy: &mut Deputy, before: &[Area]) -> io::Result<Reconciliation> {
        let plan = reconcile::plan(before, &self.meta.program.areas, reserved(&self.meta));
        self.unmap_temporary(deputy, before)?;
        for (start, end) in &plan.unmap {
            deputy.call(abi::SYS_MUNMAP, [*start, end - start, 0, 0, 0, 0])?;
        }
        for (start, end, prot) in &plan.protect {
            protect(deputy, *start, *end, *prot)?;
        }
        for area in &plan.map {
            if !merge::grow(deputy, area, &self.meta.program, &self.marks)? {
                map(deputy, area)?;
            }
        }
        Ok(plan)
    }

    /// Unmaps the large staging areas, and whatever else a host that died has left beside the stubs.
    fn unmap_temporary(&self, deputy: &mut Deputy, vmas: &[Area]) -> io::Result<()> {
        let (base, end) = reserved(&self.meta);
        let registered = mem::read_word(self.pid, base + stub::UNDO)?;
        for vma in vmas.iter().filter(|it| it.start != registered) {
            if vma.start == base + UNDO_LIST || (base + BIG..end).contains(&vma.start) {
                deputy.call(abi::SYS_MUNMAP, [vma.start, vma.len(), 0, 0, 0, 0])?;
            }
        }
        Ok(())
    }

    /// Discards the pages that the image lacks, and writes those that had to wait for their VMAs.
    fn update_pages(&mut self, deputy: &mut Deputy) -> io::Result<()> {
        let listed = ranges::sorted(std::mem::take(&mut self.right));
        self.forget_stale(&listed, deputy)?;
        let mut waiting = std::mem::take(&mut self.waiting);
        for unlisted in ranges::minus(&[EVERYWHERE], &listed) {
            waiting.discard(unlisted);
        }
        self.write_closed(&mut waiting, deputy)?;
        waiting.drain(EVERYWHERE, |addr, data| {
            self.write_late(addr, data).map(|()| true)
        })
    }

    /// Writes what waits for memory that the program may not write (now): common memory, which nobody can write by force, and where the
    /// kernel lets nobody do so (`proc_mem.force_override`) any other.
    fn write_closed(&self, waiting: &mut StagedPages, deputy: &mut Deputy) -> io::Result<()> {
        let closed = |area: &&Area| area.prot & READ_WRITE != READ_WRITE;
        for area in self.meta.program.areas.iter().filter(closed) {
            let (start, end) = (area.start, area.end);
            let common = area.kind == Kind::Common;
            if !common {
                waiting.drain((start, end), |addr, data| {
                    Ok(force(self.pid, addr, data).is_ok())
                })?;
            }
            if waiting.count((start, end)) == 0 {
                continue;
            }
            match protect(deputy, start, end, READ_WRITE) {
                // What never could be written is as it was.
                Err(_) if common => {
                    waiting.discard((start, end));
                    continue;
                }
                opened => opened?,
            }
            let written = waiting.drain((start, end), |addr, data| {
                self.write_late(addr, data).map(|()| true)
            });
            protect(deputy, start, end, area.prot)?;
            written?;
        }
        Ok(())
    }

    /// Writes a page that had to wait. What covers a part of a file that the file no longer has is lost, as it would have been here.
    fn write_late(&self, addr: u64, data: &[u8]) -> io::Result<()> {
        let is_of_file = |area: &Area| {
            area.file.is_some()
                && area.kind != Kind::Common
                && (area.start..area.end).contains(&addr)
        };
        match force(self.pid, addr, data) {
            Err(error)
                if self.meta.program.areas.iter().any(is_of_file) && tracked::alive(self.pid) =>
            {
                let pid = self.pid;
                log::info!("process {pid}: page of a truncated file at {addr:#x}: {error}");
                Ok(())
            }
            result => result,
        }
    }

    /// The stack grows by being touched, so that it stays one area.
    fn grow_stack(&mut self, deputy: &mut Deputy) -> io::Result<()> {
        let Some(stack) = self
            .meta
            .program
            .areas
            .iter()
            .find(|area| area.kind == Kind::Stack)
        else {
            return Ok(());
        };
        let there = areas::areas(self.pid)?
            .iter()
            .any(|area| (area.start..area.end).contains(&stack.start));
        if !there {
            deputy.write_memory(stack.start, &[0])?;
        }
        Ok(())
    }

    /// Pages of its own that home still has and the image has not are dropped: they are zero now, or the file's.
    fn forget_stale(&self, right: &[Range], deputy: &mut Deputy) -> io::Result<()> {
        let map = Pagemap::open(self.pid)?;
        let discard = advice::discard();
        for ((start, end), file) in &self.plan.kept {
            let want = if *file { Want::Own } else { Want::Contents };
            let there = map.ranges(*start, *end, want)?;
            for (from, to) in ranges::minus(&there, right) {
                let args = [from, to - from, discard, 0, 0, 0];
                match deputy.call(abi::SYS_MADVISE, args) {
                    // What is sealed and cannot be written stays: it was zeros all the time.
                    Err(error) if error.raw_os_error() == Some(abi::EPERM) => continue,
                    // Locked pages, before Linux 5.18. `flags::lock` locks them again.
                    Err(error) if error.raw_os_error() == Some(abi::EINVAL) => {
                        deputy.call(abi::SYS_MUNLOCK, args)?;
                        deputy.call(abi::SYS_MADVISE, args)?
                    }
                    result => result?,
                };
            }
        }
        Ok(())
    }
}

fn reserved(meta: &Meta) -> (u64, u64) {
    (meta.program.stub, meta.program.stub + ROOM)
}

/// Writes contents; gives the pages that cannot be written now.
fn write_home(pid: i32, addr: u64, data: &[u8]) -> io::Result<Vec<(u64, Vec<u8>)>> {
    let Err(error) = force(pid, addr, data) else {
        return Ok(Vec::new());
    };
    if tracked::ends(pid) {
        return Err(error);
    }
    let pages = (addr..)
        .step_by(PAGE as usize)
        .zip(data.chunks(PAGE as usize));
    let closed = pages.filter(|(at, page)| force(pid, *at, page).is_err());
    Ok(closed.map(|(at, page)| (at, page.to_vec())).collect())
}

/// Writes whatever the program itself may do there.
fn force(pid: i32, addr: u64, data: &[u8]) -> io::Result<()> {
    match mem::write_all(pid, addr, data) {
        Ok(()) => Ok(()),
        Err(_) => mem::ProcMem::open(pid)?.write_all(addr, data),
    }
}

/// As the program would have mapped it, so that it becomes one with what lies beside it.
fn map(deputy: &mut Deputy, area: &Area) -> io::Result<()> {
    let kind = match area.kind {
        Kind::Stack => abi::MAP_PRIVATE | abi::MAP_GROWSDOWN,
        Kind::Droppable => abi::MAP_DROPPABLE,
        _ => abi::MAP_PRIVATE,
    };
    let (flags, prot) = (
        kind | abi::MAP_ANONYMOUS | abi::MAP_FIXED,
        u64::from(area.prot),
    );
    let mut mmap = |flags| {
        let args = [area.start, area.len(), prot, flags, u64::MAX, 0];
        deputy.call(abi::SYS_MMAP, args).map(drop)
    };
    match mmap(flags) {
        // An image does not show `MAP_NORESERVE`, which a mapping larger than home's memory needs.
        Err(error) if error.raw_os_error() == Some(abi::ENOMEM) => mmap(flags | abi::MAP_NORESERVE),
        result => result,
    }
}
