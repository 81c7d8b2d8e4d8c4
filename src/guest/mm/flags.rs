//! VMA flags, protection keys and memory locks. They are set in the guest, and at home on return.

use std::io;

use crate::guest::host::Syscall;
use crate::guest::mm::Memory;
use crate::guest::task::{Action, Current, Task, padded};
use crate::image::capture::check::{LOCKED_MAX, own_memory};
use crate::image::format::calls::{self, Calls, Injected};
use crate::image::format::ranges::{self, sorted};
use crate::image::format::vma_flags::{self, Mark, Marks};
use crate::image::format::{areas, shared_anonymous};
use crate::image::{Area, Kind, Program};
use crate::sys::pagemap::PAGE;
use crate::sys::{abi, advice, cpu, limits, locked};
use crate::syscall;
use crate::wire::channel::{ASIDE, DATA};

#[derive(Clone)]
pub struct VmaFlags {
    may_have_flags: bool,
    /// It has arrived with flags that affect only speed, as those of thread stacks do.
    has_hints: bool,
    may_have_locks: bool,
    /// Syscall numbers and operations that the home kernel is known to support.
    supported: Vec<(u64, u64)>,
}

impl VmaFlags {
    pub(super) fn new(program: &Program) -> VmaFlags {
        let has_droppable = program.areas.iter().any(|vma| vma.kind == Kind::Droppable);
        VmaFlags {
            may_have_flags: has_droppable || program.keys != 0 || !program.marks.are_hints(),
            has_hints: !program.marks.is_empty(),
            may_have_locks: !program.locked.is_empty(),
            supported: Vec::new(),
        }
    }

    pub(super) fn on_fork(&self) -> VmaFlags {
        VmaFlags {
            may_have_locks: false,
            ..self.clone()
        }
    }

    /// Lets a syscall set a flag if both kernels support it.
    fn set(
        &mut self,
        current: &mut Current,
        nr: u64,
        operation: u64,
        is_supported_here: bool,
    ) -> io::Result<Action> {
        if !self.supported.contains(&(nr, operation)) {
            if let errno @ ..0 = probe_home(current, nr, operation)? {
                return Ok(Action::Reply(errno));
            }
            self.supported.push((nr, operation));
        }
        if !is_supported_here {
            return Ok(Action::GoHome(
                "uses a memory feature that the remote kernel lacks",
            ));
        }
        self.may_have_flags = true;
        Ok(Action::Native)
    }
}

impl Memory {
    pub fn madvise(&mut self, current: &mut Current, call: &Syscall) -> io::Result<Action> {
        let [start, len, operation, ..] = call.args;
        if vma_flags::concerns(operation) {
            return self
                .flags
                .set(current, call.nr, operation, advice::is_known(operation));
        }
        Ok(if !syscall::drops_contents(operation) {
            match probe_home(current, abi::SYS_MADVISE, operation)? {
                errno @ ..0 => Action::Reply(errno),
                _ => Action::GoHome("calls madvise on individual pages"),
            }
        } else if current.maps_file(start, len)? {
            // Only home has the original contents.
            Action::GoHome("discards its changes to a mapped file")
        } else {
            Action::Native
        })
    }

    pub fn mseal(&mut self, current: &mut Current) -> io::Result<Action> {
        self.flags.set(current, abi::SYS_MSEAL, 0, advice::seals())
    }

    /// An anonymous `mmap` that the filter has intercepted.
    pub fn mmap_anonymous(&mut self, current: &mut Current, call: &Syscall) -> io::Result<Action> {
        match call.args[3] & abi::MAP_TYPE {
            abi::MAP_DROPPABLE => {
                self.flags
                    .set(current, call.nr, abi::MAP_DROPPABLE, advice::drops())
            }
            _ => Ok(Action::Native),
        }
    }

    /// `pkey_alloc` and `pkey_free`. Both kernels hold the same keys.
    pub fn pkey(&mut self, current: &mut Current, call: &Syscall) -> io::Result<Action> {
        if call.nr == abi::SYS_PKEY_FREE {
            if let errno @ ..0 = current.try_home(call.nr, call.args)? {
                return Ok(Action::Reply(errno));
            }
            current.image_mut().program.keys &= !(1 << (call.args[0] & 15));
            return Ok(Action::Native);
        }
        if !cpu::has_keys() && current.program().cpu_needs().is_subset() {
            return Ok(Action::error(abi::ENOSPC));
        } else if !cpu::has_keys() {
            return Ok(Action::GoHome("allocates a memory protection key"));
        }
        if !current.stop_in(call)? {
            return Ok(Action::Pending);
        }
        Ok(Action::Resume(match current.inject(call.nr, call.args) {
            Ok(key) if allocate_key_at_home(current, key)? => {
                self.flags.may_have_flags = true;
                current.image_mut().program.keys |= 1 << key;
                key as i64
            }
            Ok(key) => {
                current.inject(abi::SYS_PKEY_FREE, [key])?;
                -i64::from(abi::ENOSPC)
            }
            Err(error) => -i64::from(error.raw_os_error().unwrap_or(abi::ENOSPC)),
        }))
    }

    /// `mlock`, `mlock2` and `munlock`. Locks that cannot migrate or exceed a limit are left to
    /// home.
    pub fn mlock(&mut self, current: &mut Current, call: &Syscall) -> io::Result<Action> {
        let [start, len, flags, ..] = call.args;
        let is_allowed = match call.nr {
            abi::SYS_MUNLOCK => true,
            abi::SYS_MLOCK2 if flags != 0 => false,
            _ => may_lock(current, start, len)?,
        };
        if !is_allowed {
            return Ok(Action::GoHome("locked memory"));
        }
        self.flags.may_have_locks = true;
        Ok(Action::Native)
    }

    /// Like [`Memory::capture_vmas`], with exact hints and the pages of shared memory that migrates.
    pub fn capture(&self, task: &Task, vmas: Vec<Area>, program: &mut Program) -> io::Result<()> {
        let reads_flags = self.flags.may_have_flags || self.flags.has_hints;
        self.store_vmas(task, vmas, program, reads_flags)?;
        let tid = task.live_tid();
        let mut calls = Injected::new(task.injector(tid)?, task.stub() + DATA);
        program.common = shared_anonymous::present(&mut calls, tid.0, &program.areas)?;
        Ok(())
    }

    /// Stores the VMAs of the stopped guest in `program`, with their flags and locks. Reading the flags
    /// takes longer than all else, so mere hints stay as they were on arrival.
    pub fn capture_vmas(
        &self,
        task: &Task,
        vmas: Vec<Area>,
        program: &mut Program,
    ) -> io::Result<()> {
        self.store_vmas(task, vmas, program, self.flags.may_have_flags)
    }

    fn store_vmas(
        &self,
        task: &Task,
        mut vmas: Vec<Area>,
        program: &mut Program,
        reads_flags: bool,
    ) -> io::Result<()> {
        let (tid, arrived) = (task.live_tid(), task.program());
        program.marks = if reads_flags {
            Marks::look(tid.0, &mut vmas, arrived.keys)?
        } else if self.flags.has_hints {
            arrived.marks.inside(&vmas)
        } else {
            Marks::default()
        };
        if reads_flags && !advice::is_known(abi::MADV_GUARD_INSTALL) {
            let guarded = arrived.marks.at(Mark::Guarded);
            program.marks.uncover(&mut vmas, &arrived.areas, guarded);
        }
        self.files.label(&mut vmas)?;
        program.locked = match self.flags.may_have_locks {
            true => locked::ranges(tid.0)?,
            false => Vec::new(),
        };
        program.areas = vmas;
        Ok(())
    }
}

/// The kernel allocates the lowest free key, so lower ones are taken and freed again.
fn allocate_key_at_home(current: &mut Current, wanted: u64) -> io::Result<bool> {
    let mut others = Vec::new();
    let is_allocated = loop {
        match u64::try_from(current.try_home(abi::SYS_PKEY_ALLOC, [])?) {
            Ok(key) if key != wanted => others.push(key),
            result => break result.is_ok(),
        }
    };
    for key in others {
        current.try_home(abi::SYS_PKEY_FREE, [key])?;
    }
    Ok(is_allocated)
}

/// Tries an operation at home without touching the program's memory. Returns `-errno` if it is
/// unsupported.
fn probe_home(current: &mut Current, nr: u64, operation: u64) -> io::Result<i64> {
    if nr != abi::SYS_MMAP {
        return current.try_home(nr, [0, 0, operation]);
    }
    let (unused, flags) = (
        current.stub() + ASIDE - PAGE,
        operation | abi::MAP_ANONYMOUS | abi::MAP_FIXED,
    );
    let result = current.try_home(nr, [unused, PAGE, abi::PROT_NONE, flags, u64::MAX])?;
    if result > 0 {
        current.try_home(abi::SYS_MUNMAP, [unused, PAGE])?;
    }
    Ok(result)
}

fn may_lock(current: &mut Current, start: u64, len: u64) -> io::Result<bool> {
    let (tid, first) = (current.live_tid().0, start / PAGE * PAGE);
    let Some(end) = start.saturating_add(len).checked_next_multiple_of(PAGE) else {
        return Ok(false);
    };
    if first >= end || !ranges::holds(&own_memory(&areas::areas(tid)?), first, end) {
        return Ok(false);
    }
    let mut all = locked::ranges(tid)?;
    all.push((first, end));
    let (result, limit) = current.deputy().call_out(
        abi::SYS_PRLIMIT64,
        padded([0, limits::RLIMIT_MEMLOCK.into()]),
        3,
        16,
    )?;
    let ([at_home, ..], (here, _)) = (
        calls::words(&limit),
        limits::of(tid, limits::RLIMIT_MEMLOCK)?,
    );
    Ok(result == 0 && ranges::total(&sorted(all)) <= at_home.min(here).min(LOCKED_MAX))
}
