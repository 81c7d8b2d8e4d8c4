//! What a process is wherever and whenever it runs: registers, areas of memory, signals, threads.

use std::io;

use serde::{Deserialize, Serialize};

use crate::image::format::areas::{Area, TASK_END};
use crate::image::format::attributes::words::Words;
use crate::image::format::error::ImageError;
use crate::image::format::error::InvalidImage;
use crate::image::format::ranges::{Range, ascend};
use crate::image::format::shared_anonymous::Present;
use crate::image::format::vma_flags::Marks;
use crate::sys::process::{monotonic_ns, realtime_ns};
use crate::sys::regs::REGS;
use crate::sys::{cpu, xsave};
use crate::syscall::Resume;
use crate::wire::channel::SIGINFO_LEN;
use crate::wire::channel::{BIG, THREADS};
use crate::wire::cpu::Cpu;

/// Register state that is in use in every process, because the kernel sets it: access by memory protection keys.
pub(crate) const KERNELS: u64 = 1 << 9;
/// Processes with more threads stay at home.
pub const MAX_THREADS: usize = 500;

/// The part of an image that a checkpoint has. It is stored as text, by names: a field that is added has a default, and a name keeps its meaning.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Program {
    /// Where its address space leaves room for the first stub: the same at home and in every guest.
    pub stub: u64,
    pub threads: Vec<Thread>,
    pub areas: Vec<Area>,
    pub mm: MmLayout,
    /// Entry `n` is the action of signal `n + 1`, as `rt_sigaction` gives it: handler, flags, restorer, mask.
    pub actions: Vec<[u64; 4]>,
    /// Soft and hard RLIMIT_STACK, needed where the stack grows.
    pub stack_limit: (u64, u64),
    /// Soft RLIMIT_DATA and RLIMIT_AS, in bytes.
    pub memory_limits: [u64; 2],
    /// Private memory that it has locked, in ascending order.
    pub locked: Vec<Range>,
    /// Memory for which it has asked for huge pages, in ascending order; known of processes that move while they run.
    pub huge: Vec<Range>,
    /// Other properties of its memory.
    pub marks: Marks,
    /// A bit for each protection key that it has.
    pub keys: u16,
    /// It has forbidden itself new executable memory (`PR_SET_MDWE`).
    pub code_is_fixed: bool,
    /// `membarrier` commands by which it has registered.
    pub barriers: u32,
    /// Attributes of the whole process that differ from the usual ones.
    pub words: Words,
    /// When the image was made: time-outs of interrupted calls count from then.
    pub sent: Moment,
    /// SHA-256 of the vDSO's code that the process has seen at home.
    pub vdso_hash: String,
    /// Processor features on which it may depend.
    pub needs: Cpu,
    /// Name (`/proc/PID/comm`).
    pub comm: String,
    /// Which parts of its common memory have contents. Only the sender needs that.
    #[serde(skip)]
    pub common: Present,
}

impl Program {
    /// Takes register state out that the process does not depend on: the receiver may not have it.
    /// Values in it are lost; see [`Program::fit_state`].
    pub fn cut_state(&mut self) {
        let keys = if self.keys == 0 { 0 } else { KERNELS };
        let state = self.needs.state() | keys;
        for thread in &mut self.threads {
            cpu::keep_components(&mut thread.xsave, state);
        }
    }

    /// As [`Program::cut_state`], if nothing is lost by it.
    ///
    /// # Errors
    ///
    /// In words, when the process uses register state that it was not to see.
    pub fn fit_state(&mut self) -> io::Result<()> {
        let state = self.needs.state() | KERNELS;
        let mut used = self.threads.iter().map(|thread| xsave::live(&thread.xsave));
        if let Some(more) = used.find(|used| used & !state != 0) {
            let component = (more & !state).trailing_zeros();
            return Err(ImageError::HiddenRegisters(component).into());
        }
        self.cut_state();
        Ok(())
    }

    /// What can be told of an early image by itself: of its threads, it has but the first one's number.
    ///
    /// # Errors
    ///
    /// `InvalidData` when it cannot be the image of a process.
    pub fn check_sketch(&self) -> io::Result<()> {
        match self.stub < TASK_END && self.threads.len() == 1 {
            true => Ok(()),
            false => Err(incomplete()),
        }
    }

    /// What can be told of an image from the wire by itself.
    ///
    /// # Errors
    ///
    /// `InvalidData` when it cannot be the image of a process.
    pub fn check(&self) -> io::Result<()> {
        let signal =
            |info: &Vec<u8>| info.len() == SIGINFO_LEN && matches!(info[..4], [1..=64, 0, 0, 0]);
        if !ascend(&self.locked) || !ascend(&self.huge) || !self.marks.can_be() {
            return Err(incomplete());
        }
        let first = self.stub;
        let stub = |stub: u64| stub == first || (first + THREADS..first + BIG).contains(&stub);
        let whole = |thread: &Thread| {
            let state = thread.regs.len() == REGS && thread.pending.iter().all(signal);
            state && stub(thread.stub) && thread.channel_fd >= 0
        };
        let number = (1..=MAX_THREADS).contains(&self.threads.len());
        // The stub and what lies behind it must not wrap around.
        if first < TASK_END && number && self.threads.iter().all(whole) && self.actions.len() == 64
        {
            return Ok(());
        }
        Err(incomplete())
    }
}

pub(crate) fn incomplete() -> io::Error {
    InvalidImage::Incomplete.into()
}

/// When an image was made, all its threads having stopped if it is the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// Home's CLOCK_MONOTONIC in nanoseconds, as the process sees it.
    pub home_ns: i64,
    /// The sender's CLOCK_REALTIME.
    pub real_ns: i64,
}

impl Moment {
    /// Now; `ahead`: how much the process's monotonic clock is ahead of this node's.
    pub fn now(ahead: i64) -> Moment {
        Moment {
            home_ns: monotonic_ns().saturating_add(ahead),
            real_ns: realtime_ns(),
        }
    }
}

/// One thread, stopped outside of the kernel: a call that was interrupted is set up to be made again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Thread {
    /// As home numbers it.
    pub tid: i32,
    /// Base of its stub's range at home.
    pub stub: u64,
    /// Number of its channel's descriptor in the deputy.
    pub channel_fd: i32,
    /// `user_regs_struct`: 27 words in the kernel's order (r15 … gs).
    pub regs: Vec<u64>,
    /// XSAVE area in the standard (uncompacted) format, as NT_X86_XSTATE gives it.
    #[serde(with = "crate::wire::bytes")]
    pub xsave: Vec<u8>,
    pub mask: u64,
    /// `stack_t`: pointer, flags, size.
    pub altstack: (u64, i32, u64),
    /// rseq: address, size, signature; address 0 when not registered.
    pub rseq: (u64, u32, u32),
    /// The home kernel knows that too: the thread was not made elsewhere.
    pub rseq_at_home: bool,
    /// Robust list head and its length; 0 when none.
    pub robust: (u64, u64),
    pub clear_tid: u64,
    /// Attributes of its own that are other than usual.
    pub words: Words,
    /// Signals taken at home, not yet delivered: `siginfo_t` of 128 bytes each.
    pub pending: Vec<Vec<u8>>,
    pub resume: Resume,
    /// The call that it will repeat, and the kernel's code for how (512 … 516, negative): a handler that runs first may
    /// make it fail with `EINTR` instead.
    pub interrupted: Option<(u64, i64)>,
    /// CPU time at other nodes so far, in nanoseconds.
    pub cpu_away_ns: u64,
}

impl Thread {
    /// The registers, complete.
    ///
    /// # Errors
    ///
    /// `InvalidData` when they are not.
    pub fn registers(&self) -> io::Result<[u64; REGS]> {
        let all = self.regs.as_slice().try_into();
        all.map_err(|_| InvalidImage::IncompleteRegisters.into())
    }
}

/// `prctl_mm_map` without its pointers to auxv and exe; read from `/proc/PID/stat` and, for brk, from the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MmLayout {
    pub start_code: u64,
    pub end_code: u64,
    pub start_data: u64,
    pub end_data: u64,
    pub start_brk: u64,
    pub brk: u64,
    pub start_stack: u64,
    pub arg_start: u64,
    pub arg_end: u64,
    pub env_start: u64,
    pub env_end: u64,
}
