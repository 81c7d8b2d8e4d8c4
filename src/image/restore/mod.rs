//! Building a guest from an image. The order of the steps:
//!
//! 1. an empty process in its own namespaces ([`sandbox`]), traced by us from here on;
//! 2. its rseq area is given up before the memory that holds it;
//! 3. the page of code by which all further calls are made ([`gadget`]);
//! 4. the kernel's vDSO aside, all else unmapped, the vDSO to where home has it (or a copy of home's, see below);
//! 5. every area, writable; those of files map copies of them that have no contents yet ([`backing`](crate::image::restore::backing));
//! 6. contents, first of the files, received by the process itself where that is possible;
//! 7. shared areas, protections, heap, signal actions, alternate stack, robust list, clear-tid address, rseq;
//! 8. further threads, each with its alternate stack, robust list, clear-tid address, rseq, registers and signal mask;
//! 9. the filter, for all of them; its listener goes to us;
//! 10. registers and signal mask of the first: it can run.
//!
//! Steps 5 and 6 may come several times, from images of the process as it runs on ([`relayout`](crate::image::restore::relayout)).
//!
//! The last four are in [`finish`](crate::image::restore::finish).
//!
//! Where home has another kernel, or clocks cannot be made equal, the vDSO of home is mapped as ordinary memory, with functions that
//! make plain system calls.

pub(crate) mod backing;
pub(super) mod compat;
mod contents;
mod executable;
mod fd_passing;
mod finish;
mod inherited;
mod kernel_state;
mod lock_owners;
mod readahead;
pub(crate) mod relayout;
pub(crate) mod replace;
pub(crate) mod sandbox;
pub(crate) mod seed;
mod spare_vdso;
pub(crate) mod successor;
mod track;

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;

use crate::image::format::areas::TASK_END;
use crate::image::format::attributes::words::Words;
use crate::image::format::clocks::Clocks;
use crate::image::format::error::InvalidImage;
use crate::image::format::gadget::{self, Chore, SCRATCH, run_list};
use crate::image::format::ranges::{Range, minus};
use crate::image::format::vma_flags::Marks;
use crate::image::format::{areas, vdso};
use crate::image::restore::backing::{AtHand, Backings};
use crate::image::restore::fd_passing::Gate;
use crate::image::restore::inherited::Inheritance;
use crate::image::restore::sandbox::{Empty, Numbers};
use crate::image::transfer::demand_paging::Missing;
use crate::image::transfer::inherited::Store;
use crate::image::transfer::layout::{self, Backed, Plot};
use crate::image::transfer::pull::Puller;
use crate::image::{Area, FileArea, Kind, Meta, MmLayout, Program, Thread};
use crate::sys::inject::Injector;
use crate::sys::limits;
use crate::sys::mem::{self, Arena, ProcMem};
use crate::sys::missing::Device;
use crate::sys::ptrace::{EXITKILL, Now, Running, TRACECLONE, TRACEFORK, TRACESECCOMP, TRACEVFORK};
use crate::sys::regs::REGS;
use crate::sys::seccomp::Listener;
use crate::sys::status::Status;
use crate::sys::writes::WriteWatch;
use crate::sys::{abi, advice};
use crate::wire::channel::STUB_SIZE;

/// How a guest is traced: what it makes is, too, and nothing of it is left when its host ends.
pub const TRACED: u64 = EXITKILL | TRACECLONE | TRACEFORK | TRACEVFORK | TRACESECCOMP;

const SYS_MMAP: u64 = 9;
const SYS_MPROTECT: u64 = 10;
const SYS_MUNMAP: u64 = 11;
const SYS_MREMAP: u64 = 25;
const SYS_RSEQ: u64 = 334;

const PROT_RW: u64 = 3;
const PROT_RX: u64 = 5;
/// MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED_NOREPLACE
const MAP_HERE: u64 = 0x02 | 0x20 | 0x4000 | 0x10_0000;
/// MAP_SHARED | MAP_NORESERVE | MAP_FIXED_NOREPLACE
const MAP_COMMON: u64 = 0x01 | 0x4000 | 0x10_0000;
/// MAP_PRIVATE | MAP_NORESERVE | MAP_FIXED_NOREPLACE
const MAP_FILE_HERE: u64 = 0x02 | 0x4000 | 0x10_0000;
const MAP_GROWSDOWN: u64 = 0x100;
const MREMAP_MAYMOVE_FIXED: u64 = 3;
const RSEQ_UNREGISTER: u64 = 1;
/// Distance from the stub's range to where the vDSO waits while all else is unmapped.
const ASIDE: u64 = 1 << 20;

/// The address of a `syscall` instruction in a guest.
pub fn gadget(stub: u64) -> u64 {
    stub
}

/// A guest that can be continued. It is stopped, and traced by the thread that built it.
#[derive(Debug)]
pub struct Built {
    pub pid: i32,
    pub listener: Listener,
    /// The further threads, in the order of the image.
    pub others: Vec<i32>,
    /// Process 1 of the guest's pid namespace, a child of ours to be killed after the guest; 0: none.
    pub anchor: i32,
    /// It numbers the guest's threads.
    pub numbers: Option<Numbers>,
    /// All threads have the numbers here that they have at home.
    pub numbered: bool,
    /// What must be added to the guest's monotonic and boot-time clocks, in nanoseconds, to get home's: not zero where the kernel
    /// gives it no clocks of its own. Its vDSO makes plain system calls then.
    pub clock_offsets: (i64, i64),
    /// What the clocks that it sees are ahead of this node's.
    pub ahead: (i64, i64),
    /// The files that it maps: inodes here, and what they stand for.
    pub files: Vec<(u64, FileArea)>,
    /// By which is known what it writes from now on, if that can be.
    pub watch: Option<Arc<WriteWatch>>,
    /// By which contents come late.
    pub puller: Option<Puller>,
    /// By which contents of files come when they are needed.
    pub missing: Option<Missing>,
    /// What is to come when it runs: it may not be touched before there is a window for it.
    pub late: Vec<Range>,
    /// The word in its memory of what is added to its own clock of CPU time; while that is 0, it asks for the clock.
    pub clock: Option<u64>,
    /// It has the vDSO of this kernel, which is home's as well.
    pub has_own_vdso: bool,
}

/// A guest under construction. Dropped, it is no more.
pub struct GuestBuilder {
    empty: Empty,
    injector: Option<Injector>,
    stub: u64,
    places: Vec<Plot>,
    files: Backings,
    /// The copy of home's vDSO that is to be patched, when this kernel's is not used: its address and bytes.
    copy: Option<(u64, Vec<u8>)>,
    has_own_vdso: bool,
    /// Beside such a copy, this kernel's vDSO stays mapped, because a mover needs it.
    is_at_home: bool,
    forced: ProcMem,
    conn: Option<i32>,
    /// Descriptors for files that later layouts map go through it.
    gate: Gate,
    watch: Option<Arc<WriteWatch>>,
    /// By which contents can come late.
    late_watch: Option<Arc<WriteWatch>>,
    puller: Option<Puller>,
    missing: Option<Missing>,
    /// Contents that come when it runs.
    late: Vec<Range>,
    /// Contents have come before, for an earlier layout.
    has_contents: bool,
    /// What of that the last change of the layout has left.
    kept: Vec<Range>,
    /// Anonymous memory that this round has been about so far, zeros apart.
    mentioned: Vec<Range>,
    /// Of that, what contents have come of.
    came: Vec<Range>,
    /// Anonymous memory that earlier rounds have been about, as far as it is kept.
    earlier: Vec<Range>,
    inheritance: Option<Inheritance>,
    threads: Vec<Thread>,
    actions: Vec<[u64; 4]>,
    mm: MmLayout,
    /// Soft limits of data and of the address space.
    limits: [(u32, u64); 2],
    /// Memory that is to be locked.
    locked: Vec<Range>,
    /// Memory that is to have huge pages.
    huge: Vec<Range>,
    /// What its kernel is to keep of its memory.
    marks: Marks,
    /// Its protection keys, a bit each.
    keys: u16,
    /// No memory is to become executable.
    code_is_fixed: bool,
    /// `membarrier` commands by which it is to register.
    barriers: u32,
    /// Attributes that all its threads are to have.
    words: Words,
}

impl GuestBuilder {
    /// Steps 1 to 5. With `conn`, the connection on which the contents will come, [`GuestBuilder::receive`] is fast.
    /// With the `device`, some of it may come when the guest runs. Nothing comes of the files that are `ready`.
    pub fn create(
        meta: &Meta,
        conn: Option<BorrowedFd<'_>>,
        device: Option<&Device>,
        ready: &AtHand,
    ) -> io::Result<GuestBuilder> {
        check_whole(&meta.program)?;
        GuestBuilder::sketch(meta, conn, device, ready)
    }

    /// As `create`, from an image without the state of its threads, which a later one will have.
    pub fn sketch(
        meta: &Meta,
        conn: Option<BorrowedFd<'_>>,
        device: Option<&Device>,
        ready: &AtHand,
    ) -> io::Result<GuestBuilder> {
        GuestBuilder::start(meta, meta.ahead(&Clocks::here()), conn, device, ready, None)
    }

    /// Like `create` if `is_last`, and otherwise like `sketch`. `ahead` has the offsets of home's clocks.
    pub(crate) fn for_arrival(
        store: Option<Store>,
        (meta, is_last): (&Meta, bool),
        ahead: (i64, i64),
        conn: BorrowedFd<'_>,
        device: Option<&Device>,
        ready: &AtHand,
    ) -> io::Result<GuestBuilder> {
        if is_last {
            check_whole(&meta.program)?;
        }
        match store {
            Some(store) => {
                GuestBuilder::from_store(store, (meta, is_last), ahead, conn, device, ready)
            }
            None => GuestBuilder::start(meta, ahead, Some(conn), device, ready, None),
        }
    }

    /// As `sketch`. The process keeps its copy of the caller's `arena`.
    fn start(
        meta: &Meta,
        ahead: (i64, i64),
        conn: Option<BorrowedFd<'_>>,
        device: Option<&Device>,
        ready: &AtHand,
        arena: Option<&Arena>,
    ) -> io::Result<GuestBuilder> {
        let places = layout::places(&meta.program)?;
        let files = Backings::new(areas::files(&meta.program.areas), ready)?;
        let gate = Gate::new()?;
        let mut kept = files.descriptors();
        kept.extend(conn.map(|fd| fd.as_raw_fd()));
        kept.push(gate.inner());
        kept.extend(device.map(AsRawFd::as_raw_fd));
        let empty = sandbox::start_with(meta, ahead, &kept, arena)?;
        let mut builder = GuestBuilder::of(empty, &meta.program, places, (files, gate))?;
        builder.conn = conn.map(|fd| fd.as_raw_fd());
        builder.seize()?;
        builder.open_watch(device)?;
        builder.clear_and_map(&meta.program, arena.map(Arena::range))?;
        // Its peak resident size is still that of mos, which `ru_maxrss` must not show.
        if let Err(error) = std::fs::write(format!("/proc/{}/clear_refs", builder.empty.pid), "5") {
            log::debug!("cannot reset the peak size of a guest: {error}");
        }
        Ok(builder)
    }

    /// Whether its kernel shows it home's monotonic clocks.
    pub(crate) fn has_home_clocks(&self) -> bool {
        self.empty.clock_offsets == (0, 0)
    }

    /// With what an image says, for a process that is still to be emptied.
    fn of(
        empty: Empty,
        program: &Program,
        places: Vec<Plot>,
        (files, gate): (Backings, Gate),
    ) -> io::Result<GuestBuilder> {
        let forced = ProcMem::open(empty.pid);
        Ok(GuestBuilder {
            injector: None,
            stub: program.stub,
            files,
            copy: None,
            has_own_vdso: false,
            is_at_home: false,
            forced: match forced {
                Ok(forced) => forced,
                Err(error) => {
                    empty.destroy();
                    return Err(error);
                }
            },
            empty,
            conn: None,
            gate,
            watch: None,
            late_watch: None,
            puller: None,
            missing: None,
            late: Vec::new(),
            has_contents: false,
            kept: Vec::new(),
            mentioned: Vec::new(),
            came: Vec::new(),
            earlier: Vec::new(),
            inheritance: None,
            threads: program.threads.clone(),
            actions: program.actions.clone(),
            mm: program.mm,
            limits: limits(program, &places),
            locked: program.locked.clone(),
            huge: program.huge.clone(),
            marks: program.marks.clone(),
            keys: program.keys,
            code_is_fixed: program.code_is_fixed,
            barriers: program.barriers,
            words: program.words.clone(),
            places,
        })
    }

    /// Pid of the process.
    pub fn pid(&self) -> i32 {
        self.empty.pid
    }

    fn injector(&mut self) -> io::Result<&mut Injector> {
        self.injector.as_mut().ok_or_else(crate::sys::errno::gone)
    }

    fn seize(&mut self) -> io::Result<()> {
        let injector = self.attach(None)?;
        self.map_stub(injector)
    }

    /// Stops the process. If there is an `executable`, its `/proc/PID/exe` is to point to that.
    fn attach(&self, executable: Option<&str>) -> io::Result<Injector> {
        let mut running = Running::seize(self.empty.pid, TRACED)?;
        let task = loop {
            match running.stop()? {
                Now::Stopped(task, Status::Event(..)) => break task,
                Now::Stopped(task, _) => running = task.cont(0)?,
                Now::Ended(_) => return Err(crate::sys::errno::gone()),
            }
        };
        let task = match executable {
            Some(path) => crate::image::restore::executable::load(task, path)?,
            None => task,
        };
        let call = crate::image::restore::executable::syscall_instruction(self.empty.pid)?;
        let rseq = task.rseq()?;
        let mut injector = Injector::new(task, call)?;
        if rseq.address != 0 {
            let (size, signature) = (u64::from(rseq.size), u64::from(rseq.signature));
            injector.call(
                SYS_RSEQ,
                [rseq.address, size, RSEQ_UNREGISTER, signature, 0, 0],
            )?;
        }
        Ok(injector)
    }

    fn map_stub(&mut self, mut injector: Injector) -> io::Result<()> {
        injector.call(
            SYS_MMAP,
            [self.stub, STUB_SIZE, PROT_RW, MAP_HERE, u64::MAX, 0],
        )?;
        mem::write_all(self.empty.pid, self.stub, &gadget::code())?;
        injector.call(SYS_MPROTECT, [self.stub, SCRATCH, PROT_RX, 0, 0, 0])?;
        injector.set_gadget(gadget(self.stub));
        self.injector = Some(injector);
        Ok(())
    }

    /// Steps 4 and 5. The range `spared` stays mapped.
    fn clear_and_map(&mut self, program: &Program, spared: Option<Range>) -> io::Result<()> {
        let own = areas::areas(self.empty.pid)?;
        let same_code = vdso::hash(self.empty.pid, &own)? == program.vdso_hash;
        let taken = (same_code && self.has_home_clocks()).then_some(&own);
        let (mut calls, has_own) = cleared(taken, &program.areas, self.stub, spared);
        self.has_own_vdso = has_own;
        if !has_own {
            if self.is_at_home
                && let Some(unused) = spare_vdso::place(&own, program)
            {
                (calls, _) = cleared(Some(&own), &unused, self.stub, spared);
            }
            let vdso = program.areas.iter().find(|area| area.kind == Kind::Vdso);
            self.copy = vdso.map(|area| (area.start, vec![0; area.len() as usize]));
            // What the program mapped in place of home's vvar pages could not return home.
            let vvar = self.places.iter().filter(|place| place.kind == Kind::Vvar);
            calls.extend(vvar.map(|place| mapping(place, abi::PROT_NONE as u32, |_| -1)));
        }
        let program = self
            .places
            .iter()
            .filter(|place| place.kind != Kind::Vvar && !place.shared);
        let wanted = program.filter(|place| !has_own || place.kind != Kind::Vdso);
        calls.extend(wanted.map(|place| self.mapping(place)));
        calls.extend(self.advice());
        let stub = self.stub;
        run_list(self.injector()?, stub, &calls).map(drop)
    }

    /// What does not concern the layout is as this image has it, which is the last one.
    fn set_state(&mut self, program: &Program) -> io::Result<()> {
        check_whole(program)?;
        self.threads = program.threads.clone();
        self.actions = program.actions.clone();
        self.mm = program.mm;
        self.limits = limits(program, &self.places);
        self.locked.clone_from(&program.locked);
        self.marks.clone_from(&program.marks);
        self.keys = program.keys;
        self.code_is_fixed = program.code_is_fixed;
        self.barriers = program.barriers;
        self.words.clone_from(&program.words);
        Ok(())
    }

    /// Fresh memory where the process has some, or its copy of a file's.
    fn mapping(&self, place: &Plot) -> Chore {
        mapping(place, place.first_prot(), |backed| {
            self.files.descriptor(backed)
        })
    }
}

/// The same with this protection; `descriptor` gives the files their numbers.
fn mapping(place: &Plot, prot: u32, descriptor: impl Fn(&Backed) -> RawFd) -> Chore {
    let grows = if place.kind == Kind::Stack {
        MAP_GROWSDOWN
    } else {
        0
    };
    let (flags, fd, offset) = match &place.file {
        Some(backed) => {
            let flags = match place.kind {
                Kind::Common => MAP_COMMON,
                _ if place.shared => MAP_COMMON,
                _ => MAP_FILE_HERE,
            };
            (flags, descriptor(backed) as u64, backed.offset)
        }
        None if place.kind == Kind::Droppable && advice::drops() => {
            let flags = MAP_HERE & !abi::MAP_PRIVATE | abi::MAP_DROPPABLE;
            (flags, u64::MAX, 0)
        }
        None => (MAP_HERE | grows, u64::MAX, 0),
    };
    let (len, prot) = (place.end - place.start, u64::from(prot));
    let args = [place.start, len, prot, flags, fd, offset];
    Chore::must("map memory", SYS_MMAP, args)
}

fn check_whole(program: &Program) -> io::Result<()> {
    let whole = |thread: &Thread| thread.regs.len() == REGS;
    if program.threads.is_empty()
        || !program.threads.iter().all(whole)
        || program.actions.len() != 64
    {
        return Err(InvalidImage::Incomplete.into());
    }
    Ok(())
}

impl Drop for GuestBuilder {
    fn drop(&mut self) {
        self.empty.destroy();
    }
}

fn limits(program: &Program, places: &[Plot]) -> [(u32, u64); 2] {
    let stack = |kind: Kind| kind == Kind::Stack;
    let whole = places.iter().filter(|place| stack(place.kind));
    let used = program.areas.iter().filter(|area| stack(area.kind));
    let whole: u64 = whole.map(|place| place.end - place.start).sum();
    limits_here(program, whole.saturating_sub(used.map(Area::len).sum()))
}

/// The program's limits, and above them what is only here: the room for calls, and so many bytes of stack that are mapped before they are used.
pub fn limits_here(program: &Program, unused: u64) -> [(u32, u64); 2] {
    let more = STUB_SIZE + unused;
    let [data, space] = program.memory_limits;
    [
        (limits::RLIMIT_DATA, data.saturating_add(STUB_SIZE)),
        (limits::RLIMIT_AS, space.saturating_add(more)),
    ]
}

/// Whether two sets of the kernel's areas differ in their place only.
fn same_shape(here: &[&Area], home: &[&Area]) -> bool {
    let (Some(first_here), Some(first_home)) = (here.first(), home.first()) else {
        return false;
    };
    let shape = |area: &Area, first: &Area| (area.start - first.start, area.len(), area.kind);
    here.len() == home.len()
        && here
            .iter()
            .zip(home)
            .all(|(a, b)| shape(a, first_here) == shape(b, first_home))
}

/// Takes away all that a process has but the room at its stub; true: its vDSO goes where `home` has it. `own`: its areas, if it may keep that.
fn cleared(
    own: Option<&Vec<Area>>,
    home: &[Area],
    stub: u64,
    spared: Option<Range>,
) -> (Vec<Chore>, bool) {
    let is_kernels = |area: &&Area| matches!(area.kind, Kind::Vdso | Kind::Vvar);
    let here: Vec<&Area> = own.into_iter().flatten().filter(is_kernels).collect();
    let home: Vec<&Area> = home.iter().filter(is_kernels).collect();
    let ours = (stub, stub + STUB_SIZE);
    if !same_shape(&here, &home) {
        return (unmapped(&[ours], spared), false);
    }
    let aside = stub + STUB_SIZE + ASIDE;
    let by = |area: &Area| aside + (area.start - here[0].start);
    let last = here[here.len() - 1];
    let mut calls: Vec<Chore> = here
        .iter()
        .map(|area| moved(area, area.start, by(area)))
        .collect();
    calls.extend(unmapped(&[ours, (aside, by(last) + last.len())], spared));
    let back = here.iter().zip(home);
    calls.extend(back.map(|(from, to)| moved(from, by(from), to.start)));
    (calls, true)
}

fn moved(area: &Area, from: u64, to: u64) -> Chore {
    let args = [from, area.len(), area.len(), MREMAP_MAYMOVE_FIXED, to, 0];
    Chore::must("move the vDSO", SYS_MREMAP, args)
}

fn unmapped(kept: &[Range], spared: Option<Range>) -> Vec<Chore> {
    debug_assert!(kept.iter().all(|(_, end)| *end <= TASK_END));
    let ranges = minus(&layout::outside(kept), spared.as_slice()).into_iter();
    ranges
        .map(|(start, end)| {
            Chore::must("clear memory", SYS_MUNMAP, [start, end - start, 0, 0, 0, 0])
        })
        .collect()
}
