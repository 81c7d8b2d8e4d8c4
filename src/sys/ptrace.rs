//! Tracing: states of a traced thread as types, and what can be read and written while it is stopped.
//!
//! A [`Running`] becomes [`Stopped`] by a report of [`wait_any`] or [`Running::wait`]; a [`Stopped`] becomes `Running` by
//! [`Stopped::cont`]. A thread that was killed meanwhile answers `ESRCH` (see [`is_gone`](super::errno::is_gone)); its end is then
//! reported by the next wait.

pub(crate) mod alarm;
pub(crate) mod exit_trap;
mod holds;
mod seccomp_stop;
mod waits;
mod watchpoint;

use std::ffi::c_void;
use std::io;
use std::mem::size_of;

use super::cpu;
use super::errno::check;
use super::lent;
use super::regs::Regs;
use super::status::Status;
pub use seccomp_stop::SeccompStop;
use waits::ended_before;
pub use waits::{stop_is_there, try_wait_for, wait_any, wait_for, wait_for_any, wait_stop};

/// Options of [`Running::seize`]. `TRACESYSGOOD` is always added.
pub const EXITKILL: u64 = libc::PTRACE_O_EXITKILL as u64;
pub const TRACECLONE: u64 = libc::PTRACE_O_TRACECLONE as u64;
pub const TRACEFORK: u64 = libc::PTRACE_O_TRACEFORK as u64;
pub const TRACEVFORK: u64 = libc::PTRACE_O_TRACEVFORK as u64;
pub const TRACEEXEC: u64 = libc::PTRACE_O_TRACEEXEC as u64;
pub const TRACESECCOMP: u64 = libc::PTRACE_O_TRACESECCOMP as u64;
const ALWAYS: u64 = libc::PTRACE_O_TRACESYSGOOD as u64;

const PTRACE_GET_RSEQ_CONFIGURATION: libc::c_uint = 0x420f;
const NT_X86_XSTATE: usize = 0x202;

/// The register set that has all floating-point and vector registers.
fn vector_regset() -> usize {
    match cpu::has_xsave() {
        true => NT_X86_XSTATE,
        false => libc::NT_PRFPREG as usize,
    }
}

/// What one request reads or writes.
const WORD: usize = 8;

/// A `siginfo_t`.
pub type SigInfo = [u8; 128];

/// A traced thread that runs (or has ended without us knowing yet).
#[derive(Debug, PartialEq, Eq)]
pub struct Running {
    pid: i32,
}

/// A traced thread in a ptrace stop.
#[derive(Debug, PartialEq, Eq)]
pub struct Stopped {
    pid: i32,
}

/// What a report made of a running thread.
#[derive(Debug)]
pub enum Now {
    Stopped(Stopped, Status),
    /// Its end: `Exited` or `Signaled`.
    Ended(Status),
}

/// `rseq` registration of a thread; address 0 when there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rseq {
    pub address: u64,
    pub size: u32,
    pub signature: u32,
}

/// A request whose last argument is a number.
fn request(what: libc::c_uint, pid: i32, addr: usize, data: usize) -> io::Result<i64> {
    seccomp_stop::forget_entry();
    // SAFETY: callers pass requests that read no memory of ours, or whose `data` points to a live buffer of the size that the
    // request (or `addr`) says.
    check(unsafe { libc::ptrace(what, pid, addr as *mut c_void, data as *mut c_void) })
}

/// The words in which `len` bytes from `addr` lie: address, bytes in front of the wanted ones, and how many those are.
fn words(addr: u64, len: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    let end = addr + len as u64;
    let first = addr / WORD as u64 * WORD as u64;
    (first..end).step_by(WORD).map(move |word| {
        let (from, to) = (addr.max(word), end.min(word + WORD as u64));
        (word, (from - word) as usize, (to - from) as usize)
    })
}

fn peek_word(pid: i32, addr: u64) -> io::Result<[u8; WORD]> {
    let (what, mut word) = (libc::c_long::from(libc::PTRACE_PEEKDATA), [0; WORD]);
    // SAFETY: the raw call stores one word in `word`, which is live and as long.
    check(unsafe { libc::syscall(libc::SYS_ptrace, what, pid, addr, word.as_mut_ptr()) })?;
    Ok(word)
}

/// Reads memory of a stopped thread that this one traces, whatever the protection of its pages says.
pub fn peek(pid: i32, addr: u64, buf: &mut [u8]) -> io::Result<()> {
    let mut rest = buf;
    for (at, skipped, len) in words(addr, rest.len()) {
        let (part, behind) = rest.split_at_mut(len);
        part.copy_from_slice(&peek_word(pid, at)?[skipped..][..len]);
        rest = behind;
    }
    Ok(())
}

/// Writes memory of a stopped thread that this one traces, into a private copy of pages that are not writable.
pub fn poke(pid: i32, addr: u64, data: &[u8]) -> io::Result<()> {
    let mut rest = data;
    for (at, skipped, len) in words(addr, rest.len()) {
        let (part, behind) = rest.split_at(len);
        let mut word = match len {
            WORD => [0; WORD],
            _ => peek_word(pid, at)?,
        };
        word[skipped..][..len].copy_from_slice(part);
        let word = u64::from_le_bytes(word) as usize;
        request(libc::PTRACE_POKEDATA, pid, at as usize, word)?;
        rest = behind;
    }
    Ok(())
}

impl Running {
    /// Attaches to `pid` without stopping it. The calling thread becomes its tracer.
    pub fn seize(pid: i32, options: u64) -> io::Result<Running> {
        exit_trap::yield_if(|it| it == pid, || Running::attach(pid, options))
    }

    fn attach(pid: i32, options: u64) -> io::Result<Running> {
        let seize = || request(libc::PTRACE_SEIZE, pid, 0, (options | ALWAYS) as usize);
        lent::traces(pid, seize, |_| {
            let stopped = Running { pid }.stop_past_signals();
            // One that has ended need not be let go.
            let _ = stopped.map(|task| task.map(|task| task.detach(0)));
        })?;
        Ok(Running { pid })
    }

    /// A thread that is traced already because its creator was traced with `TRACECLONE` or the like.
    pub fn inherited(pid: i32) -> Running {
        Running { pid }
    }

    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Asks it to stop; the stop is reported as `Event(EVENT_STOP, SIGTRAP)`, unless another stop comes first.
    pub fn interrupt(&self) -> io::Result<()> {
        request(libc::PTRACE_INTERRUPT, self.pid, 0, 0).map(drop)
    }

    /// The state after a report of `wait_any` about this pid.
    pub fn after(self, status: Status) -> Now {
        if status.is_end() {
            Now::Ended(status)
        } else {
            Now::Stopped(Stopped { pid: self.pid }, status)
        }
    }

    /// Blocks until this thread stops or ends.
    ///
    /// The kernel tells of the end of a process's first thread when its others are reaped, which their tracer has to do.
    pub fn wait(self) -> io::Result<Now> {
        while let Some(other) = ended_before(self.pid)? {
            wait_for(other)?;
        }
        let status = wait_for(self.pid)?;
        Ok(self.after(status))
    }

    /// `interrupt` and `wait` in one. The stop that comes may be another one (a signal's delivery).
    pub fn stop(self) -> io::Result<Now> {
        self.interrupt()?;
        self.wait()
    }

    /// As [`Running::stop`], but signals that come first are delivered as they would have been. `None`: it has ended.
    pub fn stop_past_signals(self) -> io::Result<Option<Stopped>> {
        self.stop_past_signals_by(Running::stop)
    }

    /// The same where another function does what [`Running::stop`] does.
    pub fn stop_past_signals_by(
        mut self,
        stop: impl Fn(Running) -> io::Result<Now>,
    ) -> io::Result<Option<Stopped>> {
        loop {
            match stop(self)? {
                Now::Ended(_) => return Ok(None),
                Now::Stopped(task, Status::SignalStop(signo)) => self = task.cont(signo)?,
                Now::Stopped(task, _) => return Ok(Some(task)),
            }
        }
    }
}

impl Stopped {
    /// For a thread whose stop was reported elsewhere.
    pub fn known(pid: i32) -> Stopped {
        Stopped { pid }
    }

    pub fn pid(&self) -> i32 {
        self.pid
    }

    fn resume(self, how: libc::c_uint, signo: i32) -> io::Result<Running> {
        match request(how, self.pid, 0, signo as usize) {
            Err(error) if error.raw_os_error() != Some(libc::ESRCH) => Err(error),
            _ => Ok(Running { pid: self.pid }),
        }
    }

    /// Lets it run; `signo` (0: none) is delivered when the stop was a signal's. A thread that was killed meanwhile counts as
    /// running: its end will be reported.
    pub fn cont(self, signo: i32) -> io::Result<Running> {
        self.resume(libc::PTRACE_CONT, signo)
    }

    /// Lets it run to the next entry of or return from a call (`SyscallStop`).
    pub fn cont_to_syscall(self) -> io::Result<Running> {
        self.resume(libc::PTRACE_SYSCALL, 0)
    }

    /// The same for a thread that is stopped to take signal `signo`. If it blocks that by now, the signal waits as if it had come just then.
    pub fn pass_to_syscall(self, signo: i32) -> io::Result<Running> {
        self.resume(libc::PTRACE_SYSCALL, signo)
    }

    /// Has it stop again without running on, in a stop behind which the kernel still looks at the call that it was in. `None`: it
    /// has ended.
    pub fn stop_again(self) -> io::Result<Option<Stopped>> {
        let running = Running { pid: self.pid };
        running.interrupt()?;
        match self.cont(0)?.wait()? {
            Now::Ended(_) => Ok(None),
            Now::Stopped(task, Status::SignalStop(signo)) => task.cont(signo)?.stop_past_signals(),
            Now::Stopped(task, _) => Ok(Some(task)),
        }
    }

    /// Lets it execute one instruction.
    pub fn step(self) -> io::Result<Running> {
        self.resume(libc::PTRACE_SINGLESTEP, 0)
    }

    /// As [`Stopped::step`], delivering a signal: it stops at the first instruction of the handler.
    pub fn step_with(self, signo: i32) -> io::Result<Running> {
        self.resume(libc::PTRACE_SINGLESTEP, signo)
    }

    /// Leaves a group-stopped thread stopped, but so that `SIGCONT` is reported.
    pub fn listen(self) -> io::Result<Running> {
        self.resume(libc::PTRACE_LISTEN, 0)
    }

    /// Ends tracing; `signo` as in [`Stopped::cont`].
    pub fn detach(self, signo: i32) -> io::Result<()> {
        self.resume(libc::PTRACE_DETACH, signo).map(drop)
    }

    pub fn regs(&self) -> io::Result<Regs> {
        let mut regs = Regs::default();
        request(libc::PTRACE_GETREGS, self.pid, 0, &raw mut regs as usize)?;
        Ok(regs)
    }

    pub fn set_regs(&self, regs: &Regs) -> io::Result<()> {
        request(
            libc::PTRACE_SETREGS,
            self.pid,
            0,
            std::ptr::from_ref(regs) as usize,
        )
        .map(drop)
    }

    /// The XSAVE area in the standard (uncompacted) format.
    pub fn xsave(&self) -> io::Result<Vec<u8>> {
        let mut area = vec![0u8; cpu::xsave_size()];
        let mut iov = libc::iovec {
            iov_base: area.as_mut_ptr().cast(),
            iov_len: area.len(),
        };
        request(
            libc::PTRACE_GETREGSET,
            self.pid,
            vector_regset(),
            &raw mut iov as usize,
        )?;
        area.truncate(iov.iov_len);
        match cpu::has_xsave() {
            true => Ok(area),
            false => Ok(super::xsave::to_local(&area)?),
        }
    }

    /// Sets the XSAVE area, which may be of another CPU. Fails if this one lacks registers that hold values.
    pub fn set_xsave(&self, area: &[u8]) -> io::Result<()> {
        let mut area = super::xsave::to_local(area)?;
        area.resize(cpu::xsave_size(), 0);
        let mut iov = libc::iovec {
            iov_base: area.as_mut_ptr().cast(),
            iov_len: area.len(),
        };
        request(
            libc::PTRACE_SETREGSET,
            self.pid,
            vector_regset(),
            &raw mut iov as usize,
        )
        .map(drop)
    }

    /// Blocked signals; bit `n` is signal `n + 1`.
    pub fn sigmask(&self) -> io::Result<u64> {
        let mut mask = 0u64;
        request(
            libc::PTRACE_GETSIGMASK,
            self.pid,
            size_of::<u64>(),
            &raw mut mask as usize,
        )?;
        Ok(mask)
    }

    pub fn set_sigmask(&self, mask: u64) -> io::Result<()> {
        request(
            libc::PTRACE_SETSIGMASK,
            self.pid,
            size_of::<u64>(),
            &raw const mask as usize,
        )
        .map(drop)
    }

    /// The signal of a signal-delivery stop.
    pub fn siginfo(&self) -> io::Result<SigInfo> {
        let mut info = [0u8; 128];
        request(
            libc::PTRACE_GETSIGINFO,
            self.pid,
            0,
            info.as_mut_ptr() as usize,
        )?;
        Ok(info)
    }

    /// Whether a fault of its own waits to be delivered: it is stopped in front of that. What the processor said of the fault is told to a handler only if no
    /// other trap comes first, and an instruction that traps behind itself is not made again.
    pub fn has_fault(&self) -> io::Result<bool> {
        /// Room for so many; a fault comes before what others have sent.
        const FAULTS: [i32; 6] = [
            libc::SIGSEGV,
            libc::SIGBUS,
            libc::SIGILL,
            libc::SIGFPE,
            libc::SIGTRAP,
            libc::SIGSYS,
        ];
        let waiting = self.pending(false, 0)?;
        let word = |info: &SigInfo, at: usize| {
            i32::from_le_bytes([info[at], info[at + 1], info[at + 2], info[at + 3]])
        };
        let is_fault = |info: &&SigInfo| FAULTS.contains(&word(info, 0)) && word(info, 8) > 0;
        let Some(fault) = waiting.iter().find(is_fault) else {
            return Ok(false);
        };
        // Only what is no fault, but news of the hardware, can be blocked.
        Ok(self.sigmask()? >> (word(fault, 0) - 1) & 1 == 0)
    }

    /// The next few signals that wait for this thread or, `shared`, for any of its process, from the one with this place in their row on.
    pub fn pending(&self, shared: bool, from: usize) -> io::Result<Vec<SigInfo>> {
        const SOME: usize = 8;
        #[repr(C)]
        struct Peek {
            offset: u64,
            flags: u32,
            count: i32,
        }
        let mut waiting = [[0u8; 128]; SOME];
        let peek = Peek {
            offset: from as u64,
            flags: shared.into(),
            count: SOME as i32,
        };
        let found = request(
            libc::PTRACE_PEEKSIGINFO,
            self.pid,
            &raw const peek as usize,
            waiting.as_mut_ptr() as usize,
        )?;
        Ok(waiting[..found as usize].to_vec())
    }

    /// Replaces the details of the signal of a signal-delivery stop.
    pub fn set_siginfo(&self, info: &SigInfo) -> io::Result<()> {
        request(libc::PTRACE_SETSIGINFO, self.pid, 0, info.as_ptr() as usize).map(drop)
    }

    pub fn rseq(&self) -> io::Result<Rseq> {
        #[repr(C)]
        #[derive(Default)]
        struct Configuration {
            pointer: u64,
            size: u32,
            signature: u32,
            flags: u32,
            pad: u32,
        }
        let mut conf = Configuration::default();
        let size = size_of::<Configuration>();
        match request(
            PTRACE_GET_RSEQ_CONFIGURATION,
            self.pid,
            size,
            &raw mut conf as usize,
        ) {
            Ok(_) => Ok(Rseq {
                address: conf.pointer,
                size: conf.size,
                signature: conf.signature,
            }),
            // Kernels built without rseq do not know the request.
            Err(error) if error.raw_os_error() == Some(libc::EIO) => Ok(Rseq::default()),
            Err(error) => Err(error),
        }
    }

    /// The new pid of a fork-like event, the exit status of an exit event, the filter's data of a seccomp event.
    pub fn event_message(&self) -> io::Result<u64> {
        let mut message = 0u64;
        request(
            libc::PTRACE_GETEVENTMSG,
            self.pid,
            0,
            &raw mut message as usize,
        )?;
        Ok(message)
    }
}
