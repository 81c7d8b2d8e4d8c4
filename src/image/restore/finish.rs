//! The last steps of building a guest: what its kernel keeps, its threads, the filter, and registers (steps 7 to 10 of `restore`).

use std::io;

use crate::image::format::attributes::words;
use crate::image::format::error::InvalidImage;
use crate::image::format::gadget::{Chore, PERMITS, SCRATCH, TIMES, run_list};
use crate::image::format::ranges;
use crate::image::format::vdso;
use crate::image::format::vdso::clock::Detour;
use crate::image::restore::kernel_state::{self, Data};
use crate::image::restore::sandbox::Numbers;
use crate::image::restore::{Built, GuestBuilder, gadget};
use crate::image::transfer::layout::Plot;
use crate::image::{Kind, Thread};
use crate::sys::cpu_clock::Elsewhere;
use crate::sys::inject::Injector;
use crate::sys::limits;
use crate::sys::mem;
use crate::sys::ptrace::{Stopped, wait_stop};
use crate::sys::regs::{REGS, Regs};
use crate::sys::scheduling::Scheduling;
use crate::sys::seccomp::{self, Listener};
use crate::sys::tracked;
use crate::sys::{abi, process};

const SYS_MMAP: u64 = 9;
use crate::wire::channel::STUB_SIZE;
use crate::wire::pid_counter::PidCounter;

const SYS_MPROTECT: u64 = 10;
const SYS_CLOSE: u64 = 3;
const SYS_SIGALTSTACK: u64 = 131;
const SYS_GETPID: u64 = 39;
const SYS_CLONE: u64 = 56;
const SYS_PRCTL: u64 = 157;
const SYS_SECCOMP: u64 = 317;
const SYS_CLOSE_RANGE: u64 = 436;
/// CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD | CLONE_SYSVSEM
const THREAD_FLAGS: u64 = 0x100 | 0x200 | 0x400 | 0x800 | 0x1_0000 | 0x4_0000;
const PROT_NONE: u64 = 0;
/// MAP_SHARED | MAP_FIXED_NOREPLACE
const MAP_VIEW_HERE: u64 = 0x01 | 0x10_0000;
const MLOCK_ONFAULT: u64 = 1;

impl GuestBuilder {
    /// Steps 7 to 10. `filter` makes the filter's program: it is told where the call for the clock of the process's CPU time ends to which
    /// its host has something added.
    pub fn finish(mut self, filter: impl FnOnce(Option<u64>) -> Vec<u8>) -> io::Result<Built> {
        self.drop_the_rest()?;
        self.write_copy()?;
        let clock = self.lead_clock();
        // Before the kernel knows where the arguments are, of which it tells everybody: they wait from now on.
        self.hold_back()?;
        // The connection, and whatever it had no time to close itself.
        let calls = self.last_calls(&[(0, u32::MAX)])?;
        let stub = self.stub;
        run_list(self.injector()?, stub, &calls)?;
        self.watch_files()?;
        let first = self.number_of_first()? == self.threads[0].tid;
        let (others, numbered) = self.other_threads()?;
        let numbered = first && numbered;
        let listener = self.install(&filter(clock.map(|(call, _)| call)))?;
        let task = self.let_go()?;
        let empty = std::mem::take(&mut self.empty);
        let files = std::mem::take(&mut self.files).names()?;
        let (watch, puller) = (self.watch.take(), self.puller.take());
        let (late, missing) = (std::mem::take(&mut self.late), self.missing.take());
        Ok(Built {
            pid: task.pid(),
            others,
            listener,
            anchor: empty.anchor,
            numbers: empty.numbers,
            numbered,
            clock_offsets: empty.clock_offsets,
            ahead: empty.ahead,
            files,
            watch,
            puller,
            missing,
            late,
            clock: clock.map(|(_, word)| word),
            has_own_vdso: self.has_own_vdso,
        })
    }

    /// Leads its own CPU clock through code that can add something: where the call ends, and where the word is of what is added. `None` where
    /// that cannot be: then its host is asked for the clock each time.
    fn lead_clock(&mut self) -> Option<(u64, u64)> {
        let vdso = self.places.iter().find(|place| place.kind == Kind::Vdso)?;
        let (start, len) = (vdso.start, (vdso.end - vdso.start) as usize);
        let code = vdso::read_at(self.empty.pid, start, len).ok()?;
        let detour = Detour::find(&code)?;
        for (addr, bytes) in detour.pieces(start, &Elsewhere::default()) {
            self.forced.write_all(addr, &bytes).ok()?;
        }
        let at = |offset: usize| start + offset as u64;
        Some((at(detour.own_call()), at(detour.process_word())))
    }

    /// Step 8: their numbers here, and whether they have those of the image.
    pub(super) fn other_threads(&mut self) -> io::Result<(Vec<i32>, bool)> {
        let (mut others, mut numbered) = (Vec::new(), true);
        for at in 1..self.threads.len() {
            let (tid, number) = self.another_thread(at)?;
            numbered &= number == self.threads[at].tid;
            others.push(tid);
        }
        let stub = self.stub;
        kernel_state::mend_trap(self.injector()?, stub)?;
        Ok((others, numbered))
    }

    fn number_of_first(&mut self) -> io::Result<i32> {
        Ok(self.injector()?.call(SYS_GETPID, [0; 6])? as i32)
    }

    /// Step 8 for one thread, which stays stopped: its number here, and in the guest's namespace.
    fn another_thread(&mut self, at: usize) -> io::Result<(i32, i32)> {
        let wanted = self.threads[at].tid;
        let number = match self.numbered_thread(wanted)? {
            Some(number) => number,
            None => {
                let is_shared = matches!(self.empty.numbers, Some(Numbers::Here));
                let _counter = is_shared.then(PidCounter::save).transpose()?;
                if let Some(numbers) = &mut self.empty.numbers {
                    numbers.next(wanted)?;
                }
                let args = [THREAD_FLAGS, 0, 0, 0, 0, 0];
                self.injector()?.call(SYS_CLONE, args)? as i32
            }
        };
        let injector = self.injector()?;
        let tid = injector.take_child().ok_or_else(crate::sys::errno::gone)?;
        wait_stop(tid)?;
        let mut inside = Injector::new(Stopped::known(tid), gadget(self.stub))?;
        let thread = self.threads[at].clone();
        let (stack, flags, size) = thread.altstack;
        let altstack: Vec<u8> = [stack, u64::from(flags as u32), size]
            .into_iter()
            .flat_map(u64::to_le_bytes)
            .collect();
        mem::write_all(tid, self.stub + SCRATCH, &altstack)?;
        let mut calls = vec![Chore::may(
            SYS_SIGALTSTACK,
            [self.stub + SCRATCH, 0, 0, 0, 0, 0],
        )];
        calls.extend(self.thread_calls(&thread)?);
        run_list(&mut inside, self.stub, &calls)?;
        leave_as(inside, &thread)?;
        Ok((tid, number))
    }

    /// A thread with this number, if the process may choose that. Nobody else's next one is changed by it.
    fn numbered_thread(&mut self, number: i32) -> io::Result<Option<i32>> {
        if !matches!(self.empty.numbers, Some(Numbers::Here)) {
            return Ok(None);
        }
        let place = self.stub + SCRATCH;
        let args = process::numbered(THREAD_FLAGS, 0, place);
        let words = args.iter().flat_map(|word| word.to_le_bytes());
        let bytes: Vec<u8> = [i64::from(number)]
            .iter()
            .flat_map(|word| word.to_le_bytes())
            .chain(words)
            .collect();
        mem::write_all(self.empty.pid, place, &bytes)?;
        let args = [place + 8, size_of_val(&args) as u64, 0, 0, 0, 0];
        let made = self.injector()?.raw_call(abi::SYS_CLONE3, args)? as i64;
        Ok((made > 0).then_some(made as i32))
    }

    /// What a thread's kernel side has beyond registers, mask and alternate stack.
    fn thread_calls(&mut self, thread: &Thread) -> io::Result<Vec<Chore>> {
        if thread.rseq.0 != 0 {
            self.write(thread.rseq.0, &kernel_state::UNREGISTERED)?;
        }
        let mut calls = kernel_state::addresses(thread);
        calls.extend(words::calls(&thread.words));
        calls.extend(self.scheduling(thread)?);
        Ok(calls)
    }

    /// A guest gets no more of the processors than its host, which has what mosd was started with.
    fn scheduling(&self, thread: &Thread) -> io::Result<Option<Chore>> {
        const PLACE: u64 = SCRATCH + 0x100;
        let Some(wanted) = words::scheduling(&thread.words) else {
            return Ok(None);
        };
        let wanted = wanted.no_better_than(&Scheduling::of(self.empty.pid)?);
        mem::write_all(self.empty.pid, self.stub + PLACE, &wanted.encode())?;
        let args = [0, self.stub + PLACE, 0, 0, 0, 0];
        Ok(Some(Chore::may(abi::SYS_SCHED_SETATTR, args)))
    }

    /// A view of a file whose contents are complete.
    fn view(&self, place: &Plot) -> Option<Chore> {
        let backed = place.file.as_ref().filter(|_| place.shared)?;
        let (len, prot) = (place.end - place.start, u64::from(place.prot));
        let fd = self.files.descriptor(backed) as u64;
        let args = [place.start, len, prot, MAP_VIEW_HERE, fd, backed.offset];
        Some(Chore::must("map a file", SYS_MMAP, args))
    }

    /// What is locked at home is locked here too, and all in memory. Where some is still to come, that cannot be waited for: so each page is
    /// when it is touched.
    fn locking(&self) -> impl Iterator<Item = Chore> {
        let how = if self.late.is_empty() {
            0
        } else {
            MLOCK_ONFAULT
        };
        let own = self.places.iter().filter(|place| place.is_anonymous());
        own.flat_map(|place| ranges::within(&self.locked, place.start, place.end))
            .map(move |(start, end)| {
                let args = [start, end - start, how, 0, 0, 0];
                Chore::must("lock memory", abi::SYS_MLOCK2, args)
            })
    }

    /// The keys that it has at home, by their numbers: the kernel gives the first that is free.
    fn key_calls(&self) -> Vec<Chore> {
        let most = u16::BITS - self.keys.leading_zeros();
        let taken = (1..most).map(|_| {
            let what = "allocate protection keys";
            Chore::must(what, abi::SYS_PKEY_ALLOC, [0; 6])
        });
        let free = (1..most).filter(|key| self.keys & 1 << key == 0);
        let given_back = free.map(|key| {
            let args = [key.into(), 0, 0, 0, 0, 0];
            Chore::may(abi::SYS_PKEY_FREE, args)
        });
        taken.chain(given_back).collect()
    }

    pub(super) fn write_copy(&mut self) -> io::Result<()> {
        let Some((start, mut bytes)) = self.copy.take() else {
            return Ok(());
        };
        vdso::patch(&mut bytes)?;
        mem::write_all(self.empty.pid, start, &bytes)
    }

    /// Step 7; descriptors with these numbers are closed.
    pub(super) fn last_calls(&mut self, closed: &[(u32, u32)]) -> io::Result<Vec<Chore>> {
        let mut data = Data::new(self.stub, &self.actions);
        let first = self.threads[0].clone();
        let mut limits = Vec::new();
        for (resource, soft) in self.limits {
            // The hard limit, which it has from us, is not ours to raise.
            let (_, hard) = limits::own(resource)?;
            limits.push(data.place(&[soft.min(hard), hard]));
        }
        let program = self
            .places
            .iter()
            .filter(|place| place.prot != place.first_prot() && !place.shared);
        let own = program.filter(|place| place.kind != Kind::Vvar && (place.kind != Kind::Vdso));
        // Before the kernel takes one for memory that may only be executed.
        let mut calls = self.key_calls();
        calls.extend(own.map(protection));
        let fetched = self.fetched();
        let fetched: Vec<usize> = fetched.iter().map(|(backed, _)| backed.file).collect();
        self.files.seal(&fetched)?;
        calls.extend(self.places.iter().filter_map(|place| self.view(place)));
        calls.extend(kernel_state::marks(&self.marks, &self.places));
        calls.extend(self.locking());
        let copied = self.places.iter().find(|place| place.kind == Kind::Vdso);
        // A vDSO of this kernel's is protected as it must be already, and cannot be changed.
        calls.extend(copied.map(|place| Chore {
            must: None,
            ..protection(place)
        }));
        calls.push(data.layout(&self.mm));
        calls.extend(data.actions());
        // Commands by which one registers; a kernel may lack the newer ones.
        let commands = [1 << 2, 1 << 4, 1 << 6, 1 << 8];
        let registered = commands
            .into_iter()
            .filter(|command| self.barriers & command != 0);
        calls.extend(
            registered.map(|command| {
                Chore::may(abi::SYS_MEMBARRIER, [u64::from(command), 0, 0, 0, 0, 0])
            }),
        );
        calls.push(data.altstack(&first));
        calls.extend(self.thread_calls(&first)?);
        for ((resource, _), at) in self.limits.iter().zip(limits) {
            let args = [u64::from(*resource), at, 0, 0, 0, 0];
            calls.push(Chore::must("set a limit", abi::SYS_SETRLIMIT, args));
        }
        calls.extend(words::calls(&self.words));
        calls.extend(closed.iter().map(|(first, last)| {
            let args = [u64::from(*first), u64::from(*last), 0, 0, 0, 0];
            Chore::must("close descriptors", SYS_CLOSE_RANGE, args)
        }));
        if self.code_is_fixed {
            let args = [abi::PR_SET_MDWE, abi::PR_MDWE_REFUSE_EXEC_GAIN, 0, 0, 0, 0];
            calls.push(Chore::must("set PR_SET_MDWE", SYS_PRCTL, args));
        }
        calls.extend(kernel_state::seals(&self.marks));
        data.write(self.empty.pid)?;
        Ok(calls)
    }

    /// Step 9. What is left of the room for building goes first.
    fn install(&mut self, filter: &[u8]) -> io::Result<Listener> {
        const FPROG: usize = 16;
        let pid = self.empty.pid;
        // No thread uses this room yet.
        let scratch = self.stub + TIMES;
        if (filter.len() + FPROG) as u64 > STUB_SIZE - TIMES {
            return Err(InvalidImage::FilterTooLong.into());
        }
        let program = scratch + FPROG as u64;
        mem::write_all(pid, scratch, &seccomp::fprog_bytes(filter, program))?;
        mem::write_all(pid, program, filter)?;
        let stub = self.stub;
        let injector = self.injector()?;
        close_room(injector, stub)?;
        let args = [
            seccomp::SET_MODE_FILTER,
            seccomp::install_flags()? | seccomp::ALL_THREADS,
            scratch,
            0,
            0,
            0,
        ];
        let fd = injector.call(SYS_SECCOMP, args)?;
        let listener = Listener::from(tracked::copy_of_descriptor(pid, fd as i32)?);
        // Older kernels do not have it, and are slower.
        let _ = listener.set_sync_wake_up();
        injector.call(SYS_CLOSE, [fd, 0, 0, 0, 0, 0])?;
        Ok(listener)
    }

    /// Step 10.
    pub(super) fn let_go(&mut self) -> io::Result<Stopped> {
        let first = &self.threads[0];
        let regs = registers(first)?;
        let mut injector = self.injector.take().ok_or_else(crate::sys::errno::gone)?;
        *injector.saved_mut() = regs;
        injector.set_mask(first.mask);
        let task = injector.finish()?;
        task.set_xsave(&first.xsave)?;
        Ok(task)
    }
}

/// What of the room for building a guest is not for later is taken away, and the program cannot change the code by which its host makes calls in it.
fn close_room(injector: &mut Injector, stub: u64) -> io::Result<()> {
    let (rest, len) = (stub + 2 * SCRATCH, PERMITS - 2 * SCRATCH);
    // Kernels before 6.10 have no seals.
    let _ = injector.call(abi::SYS_MSEAL, [gadget(stub), SCRATCH, 0, 0, 0, 0]);
    injector.call(abi::SYS_MADVISE, [rest, len, abi::MADV_DONTNEED, 0, 0, 0])?;
    injector.call(SYS_MPROTECT, [rest, len, PROT_NONE, 0, 0, 0])?;
    Ok(())
}

/// Ends the calls in a thread, which stays stopped with the registers and the mask of this image.
pub(super) fn leave_as(mut injector: Injector, thread: &Thread) -> io::Result<()> {
    *injector.saved_mut() = registers(thread)?;
    injector.set_mask(thread.mask);
    injector.finish()?.set_xsave(&thread.xsave)
}

fn registers(thread: &Thread) -> io::Result<Regs> {
    let words: [u64; REGS] = thread
        .regs
        .as_slice()
        .try_into()
        .map_err(|_| InvalidImage::IncompleteRegisters)?;
    Ok(Regs::from_array(words))
}

fn protection(place: &Plot) -> Chore {
    let args = [
        place.start,
        place.end - place.start,
        u64::from(place.prot),
        0,
        0,
        0,
    ];
    Chore::must("protect memory", SYS_MPROTECT, args)
}
