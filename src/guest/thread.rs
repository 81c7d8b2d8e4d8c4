//! One thread of a guest, as its host knows it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::image::attributes::words::Words;
use crate::image::{self};
use crate::migrate::deputy::{Deputy, SigInfo};
use crate::sys::abi;
use crate::sys::regs::Regs;
use crate::sys::seccomp::Notification;
use crate::sys::tracked::CpuClock;
use crate::syscall::Forward;
use crate::syscall::Resume;

/// A program's call that the deputy executes.
pub struct Call {
    pub notification: Notification,
    pub forward: Forward,
    pub issued: Instant,
    /// What is left of a relative time-out, at `issued`.
    pub left: Option<Duration>,
    /// Signals that the deputy caught since the call was issued.
    pub signalled: bool,
    /// It was interrupted for a move: a partial result is then not the program's to see.
    pub disturbed: bool,
    /// The home process was stopped (`SIGSTOP`) meanwhile: some calls then fail with `EINTR`.
    pub halted: bool,
    /// Bytes that earlier parts of a divided transfer have moved.
    pub done: u64,
    /// It is the rest of a transfer with a file, which nothing interrupts.
    pub steady: bool,
}

/// A sleep that the host itself waits out.
pub struct Sleep {
    pub notification: Notification,
    pub until: Instant,
    /// Where the remaining time is written when a handler interrupts it.
    pub remainder: u64,
    pub absolute: bool,
}

/// What a thread waits for. It changes by [`Thread::enter`] only, and each wait begins and ends at `Running`:
///
/// ```text
///            ┌─ call for home ──────▶ InCall ─── answer, or interruption ──┐
///            ├─ sleep ──────────────▶ Sleeping ─ deadline, signal, move ───┤
///  Running ──┼─ shared mmap ────────▶ Asking ─── the warden's answer ──────┼──▶ Running
///            ├─ message not ready ──▶ Mail ───── news, signal, move ───────┤
///            ├─ bytes not ready ────▶ Shortcut ─ news, time, signal, move ─┤
///            ├─ vfork ──────────────▶ Lending ── child executes or ends ───┘
///            └─ exit ───────────────▶ Ending ─── its deputy has ended ────────▶ (gone)
/// ```
pub enum Phase {
    /// The host owes it nothing.
    Running,
    InCall(Box<Call>),
    Sleeping(Sleep),
    /// It is to map a file shared, and the warden is asked whether that may be here.
    Asking(Notification),
    /// A child of this number at home has its memory until it executes a program or ends (`vfork`): it stands still.
    Lending(i32),
    /// It ends: its deputy does first.
    Ending(Notification),
    /// It waits for a message, or for room for one, or for one to arrive.
    Mail(Notification),
    /// It waits for bytes that do not pass home, or for room for them: at most `until` then. An interruption ends the call with `code`.
    Shortcut {
        notification: Notification,
        code: i64,
        until: Option<Instant>,
    },
}

/// What a deputy blocks that its thread does not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Holds {
    #[default]
    Nothing,
    /// What the call under way holds back.
    Call,
    /// Everything, until the call is made that held something back and that the thread stands in front of. What was taken off home
    /// already is not sent to the thread before.
    Repeated,
}

/// Who is to take a program here that a thread executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaits {
    /// A mover, to another host.
    Mover,
    /// The warden, which leaves it to this host.
    Warden,
}

/// A program's step from the end of one call to the next, which has begun as the first one was answered.
pub struct Step {
    /// How often the thread had run before; `None` when it has since.
    pub turns: Option<u64>,
    pub look_at: Instant,
    pub until: Instant,
}

/// The call in front of which a guest has arrived, and where that is.
#[derive(Clone, Copy, Debug)]
pub struct Repeated {
    pub nr: u64,
    pub code: i64,
    pub rip: u64,
    pub rsp: u64,
}

impl Repeated {
    /// Of a thread as it came.
    pub fn of(thread: &image::Thread) -> Option<Repeated> {
        let (nr, code) = thread.interrupted?;
        let regs = Regs::from_array(thread.registers().ok()?);
        Some(Repeated {
            nr,
            code,
            rip: regs.rip,
            rsp: regs.rsp,
        })
    }

    /// Its number, if it is what a thread with these registers does next.
    pub fn next(&self, regs: &Regs) -> Option<u64> {
        self.is_next(regs).then_some(self.nr)
    }

    pub fn is_next(&self, regs: &Regs) -> bool {
        regs.orig_rax as i64 == -1
            && (regs.rax, regs.rip, regs.rsp) == (self.nr, self.rip, self.rsp)
    }
}

/// The call of a thread as it came that had begun to wait, and its first argument.
fn waited(thread: &image::Thread) -> Option<(u64, u64)> {
    let (nr, _) = thread.interrupted?;
    let regs = Regs::from_array(thread.registers().ok()?);
    Some((nr, regs.rdi))
}

/// One thread of the guest, with its deputy.
pub struct Thread {
    /// Its number at this node and at home.
    pub tid: i32,
    pub home_tid: i32,
    pub deputy: Deputy,
    /// Its signal mask now, and the one that the deputy has.
    pub mask: u64,
    pub home_mask: u64,
    pub holds: Holds,
    /// Sent to it, not delivered yet.
    pub pending: VecDeque<Box<SigInfo>>,
    /// Delivery stops that were passed over, to be sent to it again.
    pub resend: Vec<i32>,
    phase: Phase,
    /// The deputy has just been given a new call: what was interrupted, and further pieces, must leave turns to others.
    pub just_asked: bool,
    /// The call in front of which it has arrived, and how that is continued: both hold until it makes a call or runs a handler.
    pub repeats: Option<Repeated>,
    pub resume: Resume,
    /// The call by which it had begun to wait, and its first argument, while it may make that again.
    pub waited: Option<(u64, u64)>,
    /// When the last wait on a futex ends that had a relative time-out, if no other call came after it.
    pub timed: Option<Instant>,
    /// The last call that waited for a shortcut, by the number of its notification, and when that came.
    pub call_since: Option<(u64, Instant)>,
    /// It is in a ptrace stop. The kernel says so, whatever its phase is.
    pub stopped: bool,
    /// The last call was answered with -ERESTARTSYS.
    pub told_to_restart: bool,
    /// A larger staging area at home: address and length.
    pub big: Option<(u64, u64)>,
    /// The kernel may still read what the last call put there.
    pub lent: bool,
    /// Who awaits the program at home that it executes.
    pub awaited: Option<Awaits>,
    /// It is on its way from one call to the next, and is not to be disturbed yet.
    pub step: Option<Step>,
    /// When the deputy's call is to be interrupted again.
    pub nudge_at: Option<Instant>,
    /// The warden was asked for that and has not said that it is over.
    pub interrupting: bool,
    pub clear_tid: u64,
    /// Its rseq area as the program has registered it at home; and whether it is still registered there.
    pub rseq: (u64, u32, u32),
    /// Attributes that are other than usual, as home has them.
    pub words: Words,
    pub rseq_at_home: bool,
    /// CPU time here, and at other nodes than home before, in nanoseconds.
    cpu: CpuClock,
    cpu_before: u64,
}

impl Thread {
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Goes on to the next phase, and gives the one that is over.
    pub fn enter(&mut self, next: Phase) -> Phase {
        let allowed = match (&self.phase, &next) {
            (Phase::Ending(_), _) => false,
            (Phase::Running, _) | (_, Phase::Running) => true,
            _ => false,
        };
        debug_assert!(allowed, "thread {} leaves a wait unanswered", self.tid);
        std::mem::replace(&mut self.phase, next)
    }

    /// The call that its deputy is making.
    pub fn call_mut(&mut self) -> Option<&mut Call> {
        match &mut self.phase {
            Phase::InCall(call) => Some(call),
            _ => None,
        }
    }

    /// CPU time that it has used at other nodes than home, here included, in nanoseconds.
    pub fn cpu_away(&self) -> u64 {
        self.cpu_before.saturating_add(self.cpu.nanoseconds())
    }

    /// The same at nodes where it was before.
    pub fn cpu_elsewhere(&self) -> u64 {
        self.cpu_before
    }

    /// Whether a child has its memory.
    pub fn lends(&self) -> bool {
        matches!(self.phase, Phase::Lending(_))
    }

    /// Whether it is at home to execute a program.
    pub fn executes(&self) -> bool {
        let call = match &self.phase {
            Phase::InCall(call) => call.notification.nr as u64,
            _ => return false,
        };
        matches!(call, abi::SYS_EXECVE | abi::SYS_EXECVEAT)
    }

    /// One that has just arrived, stopped, as `tid`.
    pub fn arrived(image: &image::Thread, tid: i32, deputy: Deputy) -> Thread {
        Thread {
            tid,
            home_tid: image.tid,
            deputy,
            mask: image.mask,
            home_mask: !0,
            holds: Holds::Nothing,
            pending: VecDeque::new(),
            resend: Vec::new(),
            phase: Phase::Running,
            just_asked: false,
            repeats: Repeated::of(image),
            resume: image.resume.clone(),
            waited: waited(image),
            timed: None,
            call_since: None,
            stopped: true,
            told_to_restart: false,
            big: None,
            lent: false,
            awaited: None,
            step: None,
            nudge_at: None,
            interrupting: false,
            clear_tid: image.clear_tid,
            rseq: image.rseq,
            words: image.words.clone(),
            rseq_at_home: image.rseq_at_home,
            cpu: CpuClock::of_thread(tid),
            cpu_before: image.cpu_away_ns,
        }
    }
}
