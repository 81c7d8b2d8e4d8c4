//! Recovery points of a guest under `mosrun --survive` or `--workers` (`docs/internals/recovery.md`).
//!
//! - Every request with an effect follows a point that shows its thread about to send it, except
//!   in a `gap`, during which home cannot recover the process, and if it joins the `task_log`.
//! - Whatever else has changed at home since the last point can be undone (`rollback`, `appends`).
//! - If a required point fails, the protection ends until `transfer` and `start` renew it.
//!
//! A child (`forks`) inherits no credit, and a program executed in place only that. On migration, the
//! next host continues the same journal.

mod account;
mod activity;
mod appends;
mod budget;
mod classify;
mod effects;
mod forks;
mod gap;
mod growth;
mod journal;
mod link;
mod point;
mod schedule;
mod start;
mod task_log;
mod tasks;
mod transfer;
mod usage;

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use self::account::Account;
pub use self::account::Priority;
use self::appends::{Appends, Target, Write};
use self::budget::Budget;
pub use self::classify::{Need, needs_undo};
pub use self::forks::{classify_in_child, prepare_fork};
use self::gap::Gap;
use self::growth::Growth;
use self::journal::Log;
pub use self::point::{Parts, Purpose};
use self::schedule::Schedule;
pub(crate) use self::start::occupies_deputy;
pub use self::start::{is_renewable, waits_for_input};
use self::task_log::TaskLog;
pub use self::task_log::is_recorded;
use self::tasks::Tasks;
use self::transfer::Transfer;
use self::usage::UsageReport;
use crate::guest::cputime::CpuAccount;
use crate::guest::host::Syscall;
use crate::guest::mm::Memory;
use crate::guest::rollback;
use crate::guest::shm::{Logging, Use};
use crate::guest::task::{Current, Medium, Task, padded};
use crate::image::format::calls::Calls;
use crate::image::store::journal::Mode;
use crate::migrate::inherited::Locks;
use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::sys::mem::word32;
use crate::sys::stub::stage::journal::{COUNTED, LOGGED, TERMINAL};
use crate::syscall::queue::is_queue_call;
use crate::syscall::traces::{self, Trace};
use crate::syscall::{self, Forward};
use crate::wire::warden::IsJobTerminal;

/// The state of a process that is to be protected, whether it is now or not.
pub struct Protection {
    account: Account,
    schedule: Schedule,
    log: Option<Log>,
    /// The task had a journal when it was last observed.
    is_active: bool,
    gap: Option<Gap>,
    /// Its last gap had several effects.
    expects_bursts: bool,
    growth: Growth,
    transfer: Transfer,
    appends: Appends,
    tasks: Tasks,
    task_log: TaskLog,
    /// The seconds that a point needs, if the last one was too expensive.
    refused_time: f64,
    usage: UsageReport,
    /// The CPU time on this node, as of the last point or second.
    cpu: Duration,
    /// The ID of each thread's last syscall with an effect.
    logged: HashMap<Pid, u64>,
    /// It has opened a file for reading since the last point.
    has_opened: bool,
    /// The signals that had handlers at the last point.
    caught: u64,
    /// Those that all threads blocked.
    blocked: u64,
    /// Whether it is known to hold no record lock.
    is_unlocked: Option<bool>,
    /// The session of the last terminal that it has written to, and whether that is the user's.
    terminal: Option<(u32, bool)>,
    /// The size of the process, as the stub has it.
    size: u64,
}

/// An effect that can do without a point.
pub enum Output {
    Terminal(Fd),
    File(Target),
    /// The close of a file that has been extended since the last point.
    Close(Fd),
}

impl Protection {
    fn new(budget: Budget) -> Protection {
        Protection {
            schedule: Schedule::new(budget.mode(), Instant::now()),
            account: Account::new(budget),
            log: None,
            is_active: false,
            gap: None,
            expects_bursts: false,
            growth: Growth::default(),
            transfer: Transfer::default(),
            appends: Appends::default(),
            tasks: Tasks::default(),
            task_log: TaskLog::default(),
            refused_time: 0.0,
            usage: UsageReport::default(),
            cpu: Duration::ZERO,
            logged: HashMap::new(),
            has_opened: false,
            caught: 0,
            blocked: 0,
            is_unlocked: None,
            terminal: None,
            size: 0,
        }
    }

    /// For a child, or the next guest of an idle host.
    pub fn for_sibling(&self) -> Protection {
        let mut sibling = Protection::new(self.account.budget.for_sibling(Instant::now()));
        sibling.usage.is_unwanted = self.usage.is_unwanted;
        sibling
    }

    pub fn on_exec(&self) -> Protection {
        Protection {
            usage: self.usage.on_exec(),
            account: self.account.on_exec(),
            ..Protection::new(self.account.budget.clone())
        }
    }

    pub fn mode(&self) -> Mode {
        self.account.budget.mode()
    }

    /// The fd of a journal that a child must close.
    pub fn detached_journal(&self) -> Option<Fd> {
        self.log
            .as_ref()
            .filter(|it| it.is_detached)
            .map(|it| it.fd)
    }

    /// Call before any other method when the protection may have ended, which any subsystem can cause.
    pub fn observe(&mut self, task: &Task, cpu: &CpuAccount) {
        let is_protected = task.can_roll_back() && !self.is_in_gap() || self.tasks.is_repeatable();
        self.usage.observe(is_protected, || cpu.local_ns());
        if self.is_active && !task.has_journal() {
            (self.is_active, self.gap) = (false, None);
            self.log.take_if(|it| !it.is_detached);
            self.task_log.close();
            (self.transfer, self.is_unlocked) = (Transfer::default(), None);
            self.schedule.on_end(Instant::now());
        }
    }

    pub fn is_report_due(&self) -> bool {
        self.usage.is_due(self.account.bytes)
    }

    /// Call about once a second of CPU time, and at the end of the program.
    pub fn report_usage(&mut self, current: &mut Current, cpu: &CpuAccount) -> io::Result<()> {
        self.tasks.on_computed();
        self.cpu = Duration::from_nanos(cpu.local_ns());
        self.usage
            .send(current, self.cpu.as_nanos() as u64, self.account.bytes)
    }

    pub fn classify(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        usage: Use,
        mm: &Memory,
    ) -> io::Result<Need> {
        self.appends.on_syscall(call);
        if usage == Use::None
            && let Some(need) = self.classify_for_log(current, call)?
        {
            return Ok(need);
        }
        let need = classify::classify(current, call, usage, (mm, &self.account.budget))?;
        if usage == Use::None && matches!(need, Need::Log) {
            self.note_output(current, call)?;
        }
        let awaits_point = self.is_in_gap() || self.appends.has_undoable_pwrite();
        Ok(match need {
            Need::Nothing if awaits_point && gap::may_block_deputy(call) => Need::Point((0, 0)),
            need => need,
        })
    }

    /// Estimates, without a request, whether a syscall would have needed a point.
    pub fn on_unprotected_syscall(&mut self, task: &Task, call: &Syscall) {
        let medium = || task.fds().get(call.fd()).medium;
        let is_final = match traces::trace(call.nr, &call.args) {
            _ if is_queue_call(call.nr, &call.args) => {
                self.mode() == Mode::Requested || self.lacks_task_log()
            }
            Trace::Seen if matches!(call.nr, abi::SYS_WRITE | abi::SYS_WRITEV) => {
                medium() != Some(Medium::File)
            }
            Trace::Position(_) => medium() == Some(Medium::Stream),
            trace => trace == Trace::Seen,
        };
        if is_final {
            self.on_unprotected_effect();
        }
    }

    pub fn on_unprotected_effect(&mut self) {
        self.schedule.on_unprotected_effect();
    }

    pub fn store_logging(&self) -> Logging {
        match self.account.budget.has_job {
            Some(true) => Logging::Batches,
            _ => Logging::SingleStores,
        }
    }

    /// Has the requests of a syscall logged.
    pub fn on_effect(&mut self, call: &Syscall) {
        if call.nr == abi::SYS_FCNTL && abi::LOCK_COMMANDS.contains(&(call.args[1] as i32)) {
            self.is_unlocked = None;
        }
        self.logged.insert(call.tid(), call.id());
    }

    pub fn logs(&self, task: &Task, call: &Syscall) -> bool {
        task.has_journal() && self.logged.get(&call.tid()) == Some(&call.id())
    }

    /// Lets the file cache serve the opens until the next point.
    pub fn before_open(&mut self, current: &mut Current) -> io::Result<()> {
        if !self.may_undo_open(current)? || std::mem::replace(&mut self.has_opened, true) {
            return Ok(());
        }
        rollback::cover_free_fds(current)
    }

    /// Takes what the source has found. New locks are noticed only while the process is protected.
    pub fn adopt_locks(&mut self, locks: Locks) {
        if locks == Locks::None && self.is_active {
            self.is_unlocked = Some(true);
        }
    }

    /// A recovery closes the new fd, which would release the process's record locks on that file.
    fn may_undo_open(&mut self, current: &mut Current) -> io::Result<bool> {
        if classify::may_allocate_fd(current) {
            return Ok(false);
        }
        if self.is_unlocked.is_none() {
            self.is_unlocked = Some(current.deputy().is_unlocked()?);
        }
        Ok(self.is_unlocked == Some(true))
    }

    /// Call before forwarding a syscall. An open is classified only now, because that takes a request,
    /// and the file cache opens nothing that has side effects.
    pub fn classify_open(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        if !matches!(call.nr, abi::SYS_OPEN | abi::SYS_OPENAT) {
            return Ok(());
        }
        self.on_effect(call);
        if self.may_undo_open(current)? && rollback::is_invisible_open(current, call)? {
            self.logged.remove(&call.tid());
        }
        Ok(())
    }

    pub fn as_output(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Output>> {
        if call.nr == abi::SYS_CLOSE {
            let may_undo = self.appends.may_reopen(call.fd()) && current.is_single_threaded();
            return Ok(may_undo.then_some(Output::Close(call.fd())));
        }
        let Some(write) = self.as_write(current, call) else {
            return Ok(None);
        };
        Ok(match write.fd {
            fd @ Fd(0..) if current.is_regular_file(fd)? => {
                let round_trip = self.account.budget.round_trip();
                let target = self.appends.examine(current, write, round_trip)?;
                target
                    .filter(|_| !classify::races_with_log(current, call))
                    .map(Output::File)
            }
            fd @ Fd(1 | 2)
                if write.position.is_none() && self.is_users_terminal(current, fd)? =>
            {
                Some(Output::Terminal(fd))
            }
            _ => None,
        })
    }

    /// Processes often share a file through `pwrite`, which would prevent its truncation. That syscall
    /// therefore counts only in a long and fast series, which a point follows as it does a gap.
    fn as_write(&mut self, current: &Current, call: &Syscall) -> Option<Write> {
        let (fd, [_, _, len, position, ..]) = (call.fd(), call.args);
        match call.nr {
            abi::SYS_WRITE | abi::SYS_WRITEV => Some(Write {
                fd,
                len: syscall::whole_transfer(call.nr, &call.args, &current.memory())?,
                position: None,
            }),
            abi::SYS_PWRITE64 => {
                let is_fast = self.is_in_burst() || self.appends.has_undoable_pwrite();
                if !self.appends.count_pwrite(fd, position, len) || !is_fast {
                    self.appends.forget_size(fd);
                    return None;
                }
                let position = Some(position);
                Some(Write { fd, len, position })
            }
            _ => None,
        }
    }

    /// Whether `fd` is the controlling terminal on which the job was started. Any other may be a
    /// pseudoterminal whose output a program saves, so that must not repeat.
    fn is_users_terminal(&mut self, current: &mut Current, fd: Fd) -> io::Result<bool> {
        let args = padded([fd.arg(), libc::TIOCGSID]);
        let (0, reply) = current.deputy().call_out(abi::SYS_IOCTL, args, 2, 4)? else {
            return Ok(false);
        };
        let session = word32(&reply, 0);
        if self.terminal.is_none_or(|(known, _)| known != session) {
            let answer = current.deputy().call_warden(IsJobTerminal(session))?;
            self.terminal = Some((session, answer == Ok(true)));
        }
        Ok(self.terminal == Some((session, true)))
    }

    /// How much depends on a point before this output.
    pub fn priority_of(&mut self, current: &mut Current, output: &Output) -> io::Result<Priority> {
        match output {
            Output::Terminal(_) => Ok(Priority::Optional),
            // A recovery delivers these all at once, so that standard signals merge.
            _ if rollback::has_signals(current) => Ok(Priority::Required),
            Output::File(target) => self.appends.priority_of(current, target),
            Output::Close(_) => Ok(Priority::Optional),
        }
    }

    pub fn should_try(&self, priority: Priority) -> bool {
        match priority {
            Priority::Optional => self.schedule.allows_optional(Instant::now()),
            _ => self.schedule.allows_preferred(Instant::now()),
        }
    }

    /// Prepares for output without a point. Returns false if that is impossible.
    pub fn omit_point(
        &mut self,
        current: &mut Current,
        (output, priority): (&Output, Priority),
        forward: &mut Forward,
    ) -> io::Result<bool> {
        self.task_log.close();
        match output {
            Output::Terminal(fd) => current.set_stub_word(TERMINAL, fd.arg())?,
            Output::File(target) if self.appends.prepare_undo(current, target)? => {
                forward.request.flags |= LOGGED | COUNTED;
                self.transfer.is_wanted |= priority == Priority::Preferred;
                if self.appends.has_undoable_pwrite() {
                    let pause = self.account.budget.affordable_interval();
                    self.schedule.retry_in(Instant::now(), pause);
                    self.transfer.is_wanted = true;
                }
            }
            Output::File(_) => return Ok(false),
            Output::Close(fd) => return self.appends.prepare_reopen(current, *fd),
        }
        Ok(true)
    }

    /// The last write to `fd` has gained `len` bytes.
    pub(crate) fn on_longer_write(&mut self, fd: Fd, len: u64) {
        self.appends.on_longer_write(fd, len);
    }

    /// Whether to take an optional point. After a recovery, a signal must find its handler installed,
    /// or be blocked.
    pub fn has_new_signal_state(&self, task: &Task) -> bool {
        task.has_journal()
            && (self.has_new_handler(task) || blocked_signals(task) & !self.blocked != 0)
            && self.should_try(Priority::Optional)
    }

    /// Whether a point must precede the next syscall. A recovery delivers signals at once, so a wait
    /// that one of them has ended must not be repeated.
    pub fn is_urgent(&self, task: &Task) -> bool {
        !task.is_replaying()
            && (rollback::is_nearly_full(task)
                || task.was_woken()
                || rollback::has_signals(task) && self.has_new_handler(task))
    }

    fn has_new_handler(&self, task: &Task) -> bool {
        caught_signals(task) & !self.caught != 0
    }
}

fn caught_signals(task: &Task) -> u64 {
    let actions = task.program().actions.iter().zip(0..64);
    actions
        .map(|(action, bit)| u64::from(action[0] > libc::SIG_IGN as u64) << bit)
        .sum()
}

fn blocked_signals(task: &Task) -> u64 {
    task.threads().iter().fold(!0, |all, it| all & it.mask())
}
