//! One guest thread, and what it waits for.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::getcpu::CpuNumber;
use crate::guest::task::grace::GracePeriod;
use crate::guest::task::pending::ExtraMask;
use crate::guest::task::restart::Restart;
use crate::guest::task::starvation::Starvation;
use crate::image::format::attributes::words::Words;
use crate::image::format::calls::Injected;
use crate::image::format::ranges::Range;
use crate::image::{self, Area, capture, restore};
use crate::migrate::deputy::{Deputy, SigInfo};
use crate::migrate::tracee;
use crate::sys::ids::{Fd, Pid};
use crate::sys::inject::Injector;
use crate::sys::ptrace::Stopped;
use crate::sys::tracked::CpuClock;
use crate::syscall::fork::{self, CLONE_CHILD_CLEARTID, Fork};
use crate::syscall::{Forward, Resume};
use crate::wire::channel::DATA;

/// What carries over between the requests of one forwarded syscall.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Bytes transferred by earlier requests.
    pub done: u64,
    /// The remaining relative timeout when the request was sent.
    pub timeout: Option<Duration>,
    /// The deputy has caught a signal.
    pub signalled: bool,
    /// Interrupted for a migration, so the program must not see a partial result.
    pub migrating: bool,
    pub uninterruptible: bool,
}

/// A syscall that the deputy is executing.
pub struct Forwarded {
    pub call: Syscall,
    pub forward: Forward,
    pub progress: Progress,
    pub sent_at: Instant,
    /// The home process was stopped meanwhile.
    pub was_stopped: bool,
}

/// A sleep, which the host times so that it can migrate.
#[derive(Clone, Copy)]
pub struct Sleep {
    pub until: Instant,
    /// Where to store the remaining time if a handler runs.
    pub remainder: Option<u64>,
}

/// Why the host holds a syscall. `restart` is its result if it is interrupted.
#[derive(Clone, Copy)]
pub enum Wait {
    Sleep(Sleep),
    /// In a replay, until another thread has repeated its request. The name is part of the published library.
    Lease,
    Mailbox {
        restart: i64,
    },
    Stream {
        restart: i64,
        retry_at: Option<Instant>,
    },
}

pub enum Phase {
    /// The host owes the thread nothing.
    Running,
    Forwarded(Box<Forwarded>),
    Blocked(Syscall, Wait),
    /// Suspended until the child with this home pid calls exec or exits.
    Vfork(Pid),
    /// In `exit`, waiting for its deputy to exit first.
    Exiting(Syscall),
}

/// Who is to bring the program that a thread executes to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExecBy {
    /// A mover, to a new host.
    Mover,
    /// The warden, for an in-place exec.
    Warden,
}

/// A thread's buffer at home for large transfers.
#[derive(Clone, Copy, Default)]
pub struct Staging {
    /// Address and length.
    pub area: Option<(u64, u64)>,
    /// The kernel may still read the data of an earlier syscall from it.
    pub is_pinned: bool,
}

pub struct Thread {
    tid: Pid,
    home_tid: Pid,
    deputy: Deputy,
    phase: Phase,
    pub(super) in_ptrace_stop: bool,
    pub(super) mask: u64,
    pub(super) deputy_mask: u64,
    pub(super) extra_mask: ExtraMask,
    /// Signals taken from the deputy and not yet delivered.
    pub(super) pending: VecDeque<Box<SigInfo>>,
    /// Signals whose delivery was suppressed, to be raised again on resumption.
    pub(super) suppressed: Vec<i32>,
    pub(super) restart: Restart,
    pub(super) resume: Resume,
    /// The program's own timeout argument, while its syscall runs with another.
    pub(super) replaced_timeout: Option<u64>,
    pub(super) grace: Option<GracePeriod>,
    pub(crate) starvation: Starvation,
    /// When to ask the warden again to interrupt the deputy.
    pub(super) interrupt_at: Option<Instant>,
    /// The number of such requests that the warden has not confirmed yet.
    pub(super) interruptions: u32,
    /// A syscall that waits for these confirmations.
    pub(super) held: Option<Syscall>,
    /// The ID of a syscall that may be dispatched repeatedly, and when it was first seen.
    first_seen: Option<(u64, Instant)>,
    staging: Staging,
    exec_by: Option<ExecBy>,
    pub(super) clear_tid: u64,
    pub(super) rseq: (u64, u32, u32),
    /// Tracked for recovery points, because a thread in a syscall cannot be asked for it.
    pub(super) altstack: (u64, i32, u64),
    rseq_at_home: bool,
    pub(super) cpu_number: CpuNumber,
    /// Attributes with non-default values.
    pub(super) attributes: Words,
    cpu: CpuClock,
    earlier_cpu_ns: u64,
}

impl Thread {
    /// A thread in a ptrace stop, whose deputy blocks all signals.
    pub fn new(image: &image::Thread, tid: Pid, deputy: Deputy) -> Thread {
        Thread {
            tid,
            home_tid: Pid(image.tid),
            deputy,
            phase: Phase::Running,
            in_ptrace_stop: true,
            mask: image.mask,
            deputy_mask: !0,
            extra_mask: ExtraMask::Nothing,
            pending: VecDeque::new(),
            suppressed: Vec::new(),
            restart: Restart::new(image),
            resume: image.resume.clone(),
            replaced_timeout: None,
            grace: None,
            starvation: Starvation::default(),
            interrupt_at: None,
            interruptions: 0,
            held: None,
            first_seen: None,
            staging: Staging::default(),
            exec_by: None,
            clear_tid: image.clear_tid,
            rseq: image.rseq,
            altstack: image.altstack,
            rseq_at_home: image.rseq_at_home,
            cpu_number: CpuNumber::default(),
            attributes: image.words.clone(),
            cpu: CpuClock::of_thread(tid.0),
            earlier_cpu_ns: image.cpu_away_ns,
        }
    }

    /// The thread that this one has created with `clone`, in this process or a new one.
    pub fn on_clone(&self, fork: &Fork, tid: Pid, home_tid: Pid, deputy: Deputy) -> Thread {
        let clears_tid = fork.flags & CLONE_CHILD_CLEARTID != 0;
        let image = image::Thread {
            tid: home_tid.0,
            mask: self.mask,
            clear_tid: if clears_tid { fork.child_tid } else { 0 },
            words: self.attributes.clone(),
            ..image::Thread::default()
        };
        let mut child = Thread::new(&image, tid, deputy);
        child.cpu_number = self.cpu_number.on_clone(fork);
        match fork.flags & fork::CLONE_THREAD {
            0 => Thread {
                altstack: self.altstack,
                rseq: self.rseq,
                rseq_at_home: self.rseq_at_home,
                deputy_mask: self.deputy_mask,
                ..child
            },
            _ => child,
        }
    }

    /// Adds what survives exec to the image of a new program's thread.
    pub fn preserve_on_exec(&self, image: &mut image::Thread) {
        image.mask = self.mask;
        image.words = self.attributes.clone();
        image.cpu_away_ns = self.earlier_cpu_ns;
    }

    pub(super) fn on_exec(self, image: &image::Thread) -> Thread {
        Thread {
            pending: self.pending,
            ..Thread::new(image, self.tid, self.deputy)
        }
    }

    /// The tid on this node.
    pub fn tid(&self) -> Pid {
        self.tid
    }

    pub fn home_tid(&self) -> Pid {
        self.home_tid
    }

    pub fn deputy(&self) -> &Deputy {
        &self.deputy
    }

    pub fn deputy_mut(&mut self) -> &mut Deputy {
        &mut self.deputy
    }

    pub fn channel_fd(&self) -> Fd {
        Fd(self.deputy.channel_fd)
    }

    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Changes the phase and returns the previous one.
    pub fn enter(&mut self, next: Phase) -> Phase {
        let allowed = match (&self.phase, &next) {
            (Phase::Exiting(_), _) => false,
            (Phase::Running, _) | (_, Phase::Running) => true,
            _ => false,
        };
        debug_assert!(allowed, "thread {} leaves a wait unanswered", self.tid);
        std::mem::replace(&mut self.phase, next)
    }

    pub fn forwarded(&self) -> Option<&Forwarded> {
        match &self.phase {
            Phase::Forwarded(sent) => Some(sent),
            _ => None,
        }
    }

    pub fn forwarded_mut(&mut self) -> Option<&mut Forwarded> {
        match &mut self.phase {
            Phase::Forwarded(sent) => Some(sent),
            _ => None,
        }
    }

    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running)
    }

    pub fn is_in_vfork(&self) -> bool {
        matches!(self.phase, Phase::Vfork(_))
    }

    pub fn has_idle_deputy(&self) -> bool {
        !matches!(self.phase, Phase::Forwarded(_) | Phase::Exiting(_))
    }

    pub fn is_in_ptrace_stop(&self) -> bool {
        self.in_ptrace_stop
    }

    pub fn mark_stopped(&mut self) {
        self.in_ptrace_stop = true;
    }

    /// Requests a ptrace stop, which a thread in an intercepted syscall enters when that returns.
    pub fn interrupt(&self) -> io::Result<()> {
        match self.in_ptrace_stop {
            true => Ok(()),
            false => ignore_esrch(tracee::interrupt(self.tid.0)),
        }
    }

    /// Whether the syscall that it is about to repeat has already transferred some bytes.
    pub(crate) fn has_partial_transfer(&self) -> bool {
        matches!(self.resume, Resume::Written { .. })
    }

    /// How an interrupted syscall continues when the thread repeats it.
    pub fn continuation(&mut self) -> &mut Resume {
        &mut self.resume
    }

    /// When this was first called for `call`.
    pub fn first_seen(&mut self, call: &Syscall) -> Instant {
        self.first_seen.take_if(|(id, _)| *id != call.id());
        self.first_seen.get_or_insert((call.id(), Instant::now())).1
    }

    pub fn staging(&mut self) -> &mut Staging {
        &mut self.staging
    }

    pub fn exec_by(&mut self) -> &mut Option<ExecBy> {
        &mut self.exec_by
    }

    pub fn set_clear_tid(&mut self, address: u64) {
        self.clear_tid = address;
    }

    pub fn attributes(&self) -> &Words {
        &self.attributes
    }

    pub fn attributes_mut(&mut self) -> &mut Words {
        &mut self.attributes
    }

    pub fn rseq_range(&self) -> Option<Range> {
        let (address, size, _) = self.rseq;
        (address != 0).then(|| (address, address + u64::from(size)))
    }

    pub(super) fn release_home_rseq(&mut self) -> io::Result<()> {
        self.rseq_at_home = self.rseq_at_home && !self.deputy.give_up_rseq(self.rseq)?;
        Ok(())
    }

    /// CPU time on previous remote nodes.
    pub fn earlier_cpu_ns(&self) -> u64 {
        self.earlier_cpu_ns
    }

    /// CPU time on all remote nodes, including this one.
    pub fn remote_cpu_ns(&self) -> u64 {
        self.earlier_cpu_ns.saturating_add(self.cpu.nanoseconds())
    }

    /// The earliest of the thread's timers.
    pub fn deadline(&self) -> Option<Instant> {
        let wait = match self.phase {
            Phase::Blocked(_, Wait::Sleep(sleep)) => Some(sleep.until),
            Phase::Blocked(_, Wait::Stream { retry_at, .. }) => retry_at,
            _ => None,
        };
        let grace = self.grace.as_ref().map(GracePeriod::deadline);
        [self.deputy.later_due(), wait, self.interrupt_at, grace]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the image of the stopped thread, and the program break.
    pub fn capture(&mut self, stub: u64, vmas: &[Area]) -> io::Result<(image::Thread, u64)> {
        let emulated_rseq = self.cpu_number.capture(self.tid)?;
        let mut captured = capture::thread_state(self.tid.0, vmas)?;
        captured.rseq = emulated_rseq.unwrap_or(captured.rseq);
        let resume = self.capture_futex_wait(stub, &mut captured)?;
        let injector = Injector::new(Stopped::known(self.tid.0), restore::gadget(stub))?;
        let inner = capture::local_state(&mut Injected::new(injector, stub + DATA))?;
        // The size is ignored, because this kernel may support only a smaller one.
        if (captured.rseq.0, captured.rseq.2) != (self.rseq.0, self.rseq.2) {
            self.deputy.unregister_rseq(self.rseq)?;
            (self.rseq, self.rseq_at_home) = (captured.rseq, false);
        }
        let image = image::Thread {
            tid: self.home_tid.0,
            stub: self.deputy.base,
            channel_fd: self.deputy.channel_fd,
            rseq: self.rseq,
            rseq_at_home: self.rseq_at_home,
            altstack: inner.altstack,
            clear_tid: self.clear_tid,
            words: self.attributes.clone(),
            interrupted: self.capture_interrupted(&captured)?,
            mask: self.mask,
            pending: self.pending.iter().map(|info| info.to_vec()).collect(),
            resume,
            ..captured
        };
        Ok((image, inner.brk))
    }
}
