//! What a kernel keeps of a program besides its memory and registers, as calls that give it to a process which is being built.

use std::io;

use crate::image::format::gadget::{Chore, DATA};
use crate::image::format::vma_flags::Marks;
use crate::image::transfer::layout::Plot;
use crate::image::{MmLayout, Thread};
use crate::sys::inject::Injector;
use crate::sys::{abi, advice, mem};

const PR_SET_MM: u64 = 35;
const PR_SET_MM_MAP: u64 = 14;
/// With which all kernels register a thread's rseq area.
const RSEQ_SIZE: u32 = 32;
/// How that area begins before its first registration, which the kernel wants.
pub(super) const UNREGISTERED: [u8; 8] = [0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff];
/// Signals whose actions cannot be set: `SIGKILL`, `SIGSTOP`.
const FIXED_SIGNALS: [u64; 2] = [9, 19];

/// What such calls point to, in the room behind a stub's base. It begins with the signal actions.
pub(super) struct Data {
    stub: u64,
    bytes: Vec<u8>,
}

/// A `struct prctl_mm_map` without an auxiliary vector.
fn mm_map(mm: &MmLayout, exe_fd: u32) -> [u64; 13] {
    [
        mm.start_code,
        mm.end_code,
        mm.start_data,
        mm.end_data,
        mm.start_brk,
        mm.brk,
        mm.start_stack,
        mm.arg_start,
        mm.arg_end,
        mm.env_start,
        mm.env_end,
        0,
        u64::from(exe_fd) << 32,
    ]
}

/// Points `/proc/PID/exe` to `path`, using the page at `scratch`. This requires
/// `CAP_CHECKPOINT_RESTORE`, and that the previous executable is no longer mapped.
pub(super) fn set_executable(
    injector: &mut Injector,
    scratch: u64,
    mm: &MmLayout,
    path: &str,
) -> io::Result<()> {
    const PATH_MAX: usize = 4096;
    if path.len() >= PATH_MAX {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    let pid = injector.pid()?;
    mem::write_all(pid, scratch, &[path.as_bytes(), &[0]].concat())?;
    let flags = abi::O_CLOEXEC | abi::O_NONBLOCK;
    let fd = injector.call(abi::SYS_OPEN, [scratch, flags, 0, 0, 0, 0])?;
    let map = mm_map(mm, fd as u32).map(u64::to_le_bytes).concat();
    let args = [PR_SET_MM, PR_SET_MM_MAP, scratch, map.len() as u64, 0, 0];
    let set = mem::write_all(pid, scratch, &map).and_then(|()| injector.call(abi::SYS_PRCTL, args));
    injector.call(abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0])?;
    set.map(drop)
}

impl Data {
    pub(super) fn new(stub: u64, actions: &[[u64; 4]]) -> Data {
        let bytes = Vec::new();
        let mut data = Data { stub, bytes };
        data.place(actions.as_flattened());
        data
    }

    /// Adds words; where they will be.
    pub(super) fn place(&mut self, words: &[u64]) -> u64 {
        let at = self.stub + DATA + self.bytes.len() as u64;
        self.bytes
            .extend(words.iter().flat_map(|word| word.to_le_bytes()));
        at
    }

    pub(super) fn actions(&self) -> impl Iterator<Item = Chore> + use<> {
        let (stub, what) = (self.stub, "set a signal action");
        let signals = (1..=64).filter(|signo| !FIXED_SIGNALS.contains(signo));
        signals.map(move |signo| Chore::must(what, abi::SYS_RT_SIGACTION, action(stub, signo)))
    }

    /// Tells the kernel where heap, arguments and the like are, by a `struct prctl_mm_map` without auxiliary vector and program.
    pub(super) fn layout(&mut self, mm: &MmLayout) -> Chore {
        const NO_FILE: u32 = u32::MAX;
        let map = mm_map(mm, NO_FILE);
        let (at, len) = (self.place(&map), size_of_val(&map) as u64);
        let args = [PR_SET_MM, PR_SET_MM_MAP, at, len, 0, 0];
        Chore::must("set up the heap", abi::SYS_PRCTL, args)
    }

    pub(super) fn name(&mut self, comm: &str) -> Chore {
        let mut name = [0; 16];
        let len = comm.len().min(name.len() - 1);
        name[..len].copy_from_slice(&comm.as_bytes()[..len]);
        let at = self.place(&[0, 8].map(|at| mem::word64(&name, at)));
        Chore::may(abi::SYS_PRCTL, [abi::PR_SET_NAME, at, 0, 0, 0, 0])
    }

    pub(super) fn altstack(&mut self, thread: &Thread) -> Chore {
        let (stack, flags, size) = thread.altstack;
        let at = self.place(&[stack, u64::from(flags as u32), size]);
        Chore::may(abi::SYS_SIGALTSTACK, [at, 0, 0, 0, 0, 0])
    }

    pub(super) fn write(&self, pid: i32) -> io::Result<()> {
        mem::write_all(pid, self.stub + DATA, &self.bytes)
    }
}

fn action(stub: u64, signo: u64) -> [u64; 6] {
    [signo, stub + DATA + (signo - 1) * 32, 0, 8, 0, 0]
}

/// The end of each list of calls is a trap, which takes the action of `SIGTRAP` away: it is set again from the [`Data`] that was written last.
pub(super) fn mend_trap(injector: &mut Injector, stub: u64) -> io::Result<()> {
    let args = action(stub, abi::SIGTRAP as u64);
    injector.call(abi::SYS_RT_SIGACTION, args).map(drop)
}

/// The addresses that a thread's kernel knows: robust list, what is cleared at its end, and rseq area, which must be [`UNREGISTERED`].
pub(super) fn addresses(thread: &Thread) -> Vec<Chore> {
    let mut calls = Vec::new();
    let (head, len) = thread.robust;
    if head != 0 {
        let args = [head, len, 0, 0, 0, 0];
        calls.push(Chore::may(abi::SYS_SET_ROBUST_LIST, args));
    }
    let args = [thread.clear_tid, 0, 0, 0, 0, 0];
    calls.push(Chore::may(abi::SYS_SET_TID_ADDRESS, args));
    let (address, size, signature) = thread.rseq;
    let of = |size: u32| [address, u64::from(size), 0, u64::from(signature), 0, 0];
    match size {
        _ if address == 0 => {}
        RSEQ_SIZE => calls.push(Chore::must("register rseq", abi::SYS_RSEQ, of(size))),
        // An older kernel knows the first size alone. Where the larger one was taken, the second call finds the area registered.
        _ => calls.extend([size, RSEQ_SIZE].map(|size| Chore::may(abi::SYS_RSEQ, of(size)))),
    }
    calls
}

/// What the kernel is to keep of memory, but for seals.
pub(super) fn marks(marks: &Marks, places: &[Plot]) -> Vec<Chore> {
    let protections = places.iter();
    let protections: Vec<_> = protections
        .map(|place| ((place.start, place.end), place.prot))
        .collect();
    let set = marks.set(&Marks::default(), &protections);
    let guards = advice::is_known(abi::MADV_GUARD_INSTALL);
    let calls = set.into_iter().map(|(nr, args)| match (nr, args[2]) {
        (abi::SYS_MADVISE, abi::MADV_GUARD_INSTALL) if !guards => {
            let [start, len, ..] = args;
            Chore::must(
                "install guard pages",
                abi::SYS_MPROTECT,
                [start, len, 0, 0, 0, 0],
            )
        }
        (abi::SYS_MADVISE, abi::MADV_GUARD_INSTALL) | (abi::SYS_PKEY_MPROTECT, _) => {
            Chore::must("install guard pages", nr, args)
        }
        // It matters where the process forks, or is for its kernel to follow or not.
        _ => Chore::may(nr, args),
    });
    calls.collect()
}

/// These come behind all else.
pub(super) fn seals(marks: &Marks) -> impl Iterator<Item = Chore> + use<> {
    let seals = marks.seal(&Marks::default()).into_iter();
    seals.map(|(nr, args)| Chore::must("seal memory", nr, args))
}
