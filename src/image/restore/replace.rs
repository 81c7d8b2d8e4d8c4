//! An image takes the place of what a process of this node is: its pid, files, user and filters stay.
//!
//! It is built as a guest is ([`restore`](crate::image::restore)), but within that process, with memory of its own where it mapped files, and without what
//! only hosts need. Nothing of ours is left in it.

use std::io::{self, Read};

use serde::{Deserialize, Serialize};

use crate::image::Program;
use crate::image::format::alarms::Alarms;
use crate::image::format::attributes::coredump_filter;
use crate::image::format::gadget::{Chore, SCRATCH, run_list};
use crate::image::format::home_attributes::Standing;
use crate::image::format::pending_signals::Pending;
use crate::image::format::vma_flags::Mark;
use crate::image::format::{areas, vdso};
use crate::image::restore::backing::Backings;
use crate::image::restore::fd_passing::Gate;
use crate::image::restore::kernel_state;
use crate::image::restore::lock_owners::Owners;
use crate::image::restore::readahead::Ahead;
use crate::image::restore::sandbox::{Empty, Numbers};
use crate::image::restore::{GuestBuilder, gadget};
use crate::image::transfer::layout;
use crate::sys::inject::Injector;
use crate::sys::launch::NOT_STARTED;
use crate::sys::limits::{RLIMIT_AS, RLIMIT_DATA};
use crate::sys::locks::Lock;
use crate::sys::process::{gettid, tgkill};
use crate::sys::ptrace::Stopped;
use crate::sys::{abi, mem, procfs};
use crate::wire::channel::{STUB_SIZE, stub_of};

/// What a thread has besides its image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Besides {
    pub name: String,
    /// Signals that wait for it, a bit each.
    pub signals: u64,
    /// What these tell, as far as that is known.
    pub pending: Vec<Pending>,
}

impl Besides {
    /// Gives them to a thread of process `pid`. `room`: memory for what calls point to.
    fn give(&self, thread: &mut Injector, pid: i32, room: u64) -> io::Result<()> {
        let name: Vec<u8> = self.name.bytes().chain([0]).collect();
        mem::write_all(pid, room, &name)?;
        thread.call(abi::SYS_PRCTL, [abi::PR_SET_NAME, room, 0, 0, 0, 0])?;
        for pending in &self.pending {
            pending.send(thread, pid, room)?;
        }
        let is_known = |signo: i32| self.pending.iter().any(|it| it.signo() == signo);
        (1..=64)
            .filter(|signo| self.signals & abi::bit(*signo) != 0 && !is_known(*signo))
            .try_for_each(|signo| tgkill(pid, thread.pid()?, signo))
    }
}

/// What a process is to become.
#[derive(Clone, Copy)]
pub struct Replacement<'a> {
    pub program: &'a Program,
    /// In the order of the image.
    pub threads: &'a [Besides],
    /// Memory that it shares.
    pub shared: &'a [Shared],
    /// Signals that it is to get after a time.
    pub alarms: &'a Alarms,
    pub standing: &'a Standing,
    /// Locks that it has, by its descriptors.
    pub locks: &'a [(i32, Lock)],
    /// Ranges of descriptors that it does not have.
    pub closed: &'a [(u32, u32)],
    /// Its threads get the numbers that they had.
    pub numbers: bool,
    /// So many of them get room for a stub where they had it.
    pub stubs: u64,
}

/// Shared memory, and the descriptor by which it is to be mapped.
#[derive(Clone, Copy, Debug)]
pub struct Shared {
    pub start: u64,
    pub end: u64,
    pub prot: u32,
    pub fd: i32,
    pub offset: u64,
}

/// A process that has become another one, and stands still. It ends with the thread that has made it so, if it is not let go before.
pub struct Replaced {
    first: Stopped,
    others: Vec<i32>,
}

impl Replaced {
    /// Its threads, in the order of the image.
    pub fn threads(&self) -> Vec<i32> {
        let others = self.others.iter().copied();
        std::iter::once(self.first.pid()).chain(others).collect()
    }

    /// It goes on.
    ///
    /// # Errors
    ///
    /// When it has ended.
    pub fn go_on(self) -> io::Result<()> {
        for tid in self.others {
            Stopped::known(tid).detach(0)?;
        }
        self.first.detach(0)
    }
}

/// Has process `pid`, which waits, become that program. It is traced by the caller, and ends if this fails after it has lost what it was.
///
/// # Errors
///
/// What could not be done.
pub fn replace(
    pid: i32,
    replacement: Replacement<'_>,
    memory: impl Read + Send + 'static,
) -> io::Result<Replaced> {
    replace_or_report(pid, replacement, memory, |error| error)
}

/// Like [`replace`], but passes an error that is fatal to the process through `report` before the
/// process is terminated, and so before its parent can observe the exit.
///
/// # Errors
///
/// As [`replace`].
pub fn replace_or_report(
    pid: i32,
    replacement: Replacement<'_>,
    memory: impl Read + Send + 'static,
    report: impl Fn(io::Error) -> io::Error,
) -> io::Result<Replaced> {
    let program = replacement.program;
    let owners = Owners::among(program.threads.iter().filter(|thread| thread.tid != pid));
    // The thread that reads has time to spare.
    let mut memory = Ahead::new(owners.in_passing(memory))?;
    let places = layout::places(program)?;
    let files = Backings::new(areas::files(&program.areas), &[])?;
    let empty = Empty {
        pid,
        numbers: replacement.numbers.then_some(Numbers::Here),
        ..Empty::default()
    };
    let mut builder = GuestBuilder::of(empty, program, places, (files, Gate::new()?))?;
    builder.is_at_home = true;
    let [data, space] = program.memory_limits;
    builder.limits = [(RLIMIT_DATA, data), (RLIMIT_AS, space)];
    if let Err(error) = builder.take_over(replacement.standing.executable.as_deref()) {
        builder.empty = Empty::default();
        // If this tracer has attached, its exit kills the process. Otherwise that is as it was.
        let is_attached = procfs::status(pid).is_ok_and(|it| it.tracer == gettid());
        return Err(if is_attached { report(error) } else { error });
    }
    let filled = builder
        .clear_and_map(program, None)
        .and_then(|()| builder.receive(&mut memory))
        .map_err(&report);
    if filled.is_err()
        && let Ok(injector) = builder.injector()
    {
        // It is killed if it cannot even do that.
        let _ = injector.call(abi::SYS_EXIT_GROUP, [NOT_STARTED as u64, 0, 0, 0, 0, 0]);
    }
    filled?;
    builder.run_here(replacement, &owners).map_err(report)
}

impl GuestBuilder {
    fn take_over(&mut self, executable: Option<&str>) -> io::Result<()> {
        let mut injector = self.attach(executable)?;
        // A process that has been migrated or saved still has a stub of its own.
        injector.call(abi::SYS_MUNMAP, [self.stub, STUB_SIZE, 0, 0, 0, 0])?;
        self.map_stub(injector)
    }

    fn run_here(&mut self, replacement: Replacement<'_>, owners: &Owners) -> io::Result<Replaced> {
        let Replacement {
            program, threads, ..
        } = replacement;
        self.drop_the_rest()?;
        // The vDSO keeps the state of getrandom(2) there, so each restart would repeat its output.
        self.make_zero(program.marks.at(Mark::Droppable))?;
        self.write_copy()?;
        let mut calls: Vec<Chore> = replacement.shared.iter().map(Shared::mapping).collect();
        calls.extend(self.last_calls(replacement.closed)?);
        let stub = self.stub;
        run_list(self.injector()?, stub, &calls)?;
        program.import_cpu_state(self.pid(), &mut |nr, args| self.injector()?.call(nr, args))?;
        if let Some(path) = &replacement.standing.executable
            && let Err(error) =
                kernel_state::set_executable(self.injector()?, stub + SCRATCH, &program.mm, path)
        {
            // A restart needs neither the file nor the privilege.
            log::info!("cannot point /proc/self/exe to {path}: {error}");
        }
        // To close any descriptor of a file gives up the locks on it.
        for (fd, lock) in replacement.locks {
            let (nr, args) = lock.call(*fd, stub + SCRATCH);
            mem::write_all(self.pid(), stub + SCRATCH, &lock.encode())?;
            self.injector()?.call(nr, args).map_err(|error| {
                let why = format!("cannot restore the lock on descriptor {fd}: {error}");
                io::Error::new(error.kind(), why)
            })?;
        }
        let (others, _) = self.other_threads()?;
        let pid = self.pid();
        for (thread, tid) in program
            .threads
            .iter()
            .zip(std::iter::once(&pid).chain(&others))
        {
            if owners.is_free(thread.tid) {
                renumber(pid, thread.clear_tid, (thread.tid, *tid))?;
            }
        }
        if let Some(first) = threads.first() {
            first.give(self.injector()?, pid, stub + SCRATCH)?;
        }
        for (tid, other) in others.iter().zip(threads.iter().skip(1)) {
            let mut inside = Injector::new(Stopped::known(*tid), gadget(stub))?;
            other.give(&mut inside, pid, stub + SCRATCH)?;
            inside.finish()?;
        }
        let before = program.threads.iter().map(|thread| thread.tid);
        let numbers = before.zip(std::iter::once(pid).chain(others.iter().copied()));
        let numbers: Vec<(i32, i32)> = numbers.collect();
        replacement
            .alarms
            .set(self.injector()?, stub + SCRATCH, &numbers)?;
        replacement.standing.set(self.injector()?, stub + SCRATCH)?;
        coredump_filter::restore(pid, &program.words)?;
        let there = areas::of_guest(pid, &program.areas)?;
        let injector = self.injector()?;
        if let Some(call) = vdso::find_syscall(pid, &there) {
            injector.set_gadget(call);
            injector.call(abi::SYS_MUNMAP, [stub, STUB_SIZE, 0, 0, 0, 0])?;
            let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
            let prot = abi::PROT_READ | abi::PROT_WRITE | abi::PROT_EXEC;
            for at in 0..replacement.stubs {
                let args = [
                    stub_of(stub, at),
                    STUB_SIZE,
                    prot,
                    flags | abi::MAP_FIXED,
                    u64::MAX,
                    0,
                ];
                injector.call(abi::SYS_MMAP, args)?;
            }
        }
        let first = self.let_go()?;
        // From here on it is not ours to end.
        self.empty = Empty::default();
        Ok(Replaced { first, others })
    }
}

impl Shared {
    /// In the place of whatever room the stack was given there.
    fn mapping(&self) -> Chore {
        const SHARED_FIXED: u64 = 0x01 | 0x10;
        let (len, prot, fd) = (self.end - self.start, self.prot.into(), self.fd as u64);
        let args = [self.start, len, prot, SHARED_FIXED, fd, self.offset];
        Chore::must("map shared memory", abi::SYS_MMAP, args)
    }
}

/// C libraries keep a thread's number where the kernel is to clear it when the thread ends.
fn renumber(pid: i32, at: u64, (before, now): (i32, i32)) -> io::Result<()> {
    let mut there = [0; 4];
    if mem::read_exact(pid, at, &mut there).is_ok() && i32::from_le_bytes(there) == before {
        mem::write_all(pid, at, &now.to_le_bytes())?;
    }
    Ok(())
}
