//! Recovery points of a guest under `mosrun --survive` (`docs/internals/recovery.md`).
//!
//! - Every request with an effect follows a point that shows its thread about to send it.
//! - Whatever else has changed at home since the last point can be undone (`rollback`, `appends`).
//! - If a required point fails, the protection ends until `start` renews it.
//!
//! A child (`forks`) and a program executed in place inherit only the budget. On migration, the next
//! host continues the same journal.

mod appends;
mod budget;
mod classify;
mod forks;
mod journal;
mod point;
mod start;

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use self::appends::{Appends, Target};
use self::budget::Budget;
pub use self::classify::{Need, classify, needs_undo};
pub use self::forks::{classify_in_child, prepare_fork};
use self::journal::Log;
pub use self::point::Purpose;
pub use self::start::{mark_offer, prepare_host};
use crate::guest::cputime::CpuAccount;
use crate::guest::host::Syscall;
use crate::guest::rollback;
use crate::guest::task::{Current, Task, padded};
use crate::image::format::calls::Calls;
use crate::image::store::journal::Mode;
use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::sys::stub::stage::journal::{COUNTED, LOGGED, TERMINAL};
use crate::syscall::traces::TCGETS;
use crate::syscall::{self, Forward};

#[derive(Default)]
pub struct Recovery {
    /// `None` if the process cannot have a journal.
    budget: Option<Budget>,
    log: Option<Log>,
    appends: Appends,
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
    /// The size of the process, as the stub has it.
    size: u64,
}

/// Output that can do without a point.
pub enum Output {
    Terminal(Fd),
    File(Target),
}

impl Recovery {
    pub fn on_fork(&self) -> Recovery {
        self.inherited(|it| it.on_fork(Instant::now()))
    }

    pub fn on_exec(&self) -> Recovery {
        self.inherited(Budget::clone)
    }

    /// For the next guest of an idle host.
    pub fn on_reuse(&self) -> Recovery {
        self.inherited(|it| Budget::new(it.mode(), Instant::now()))
    }

    fn inherited(&self, budget: impl FnOnce(&Budget) -> Budget) -> Recovery {
        Recovery {
            budget: self.budget.as_ref().map(budget),
            ..Recovery::default()
        }
    }

    /// `None` if the process is never protected on this host.
    pub fn mode(&self) -> Option<Mode> {
        self.budget.as_ref().map(Budget::mode)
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
        let len = matches!(call.nr, abi::SYS_WRITE | abi::SYS_WRITEV)
            .then(|| syscall::whole_transfer(call.nr, &call.args, &current.memory()));
        Ok(match (len.flatten(), call.fd()) {
            (None, _) => None,
            (Some(len), fd @ Fd(0..)) if current.is_regular_file(fd)? => {
                let target = self.appends.examine(current, fd, len)?;
                target
                    .filter(|_| !classify::races_with_log(current, call))
                    .map(Output::File)
            }
            (_, fd @ Fd(1 | 2)) if is_terminal(current, fd)? => Some(Output::Terminal(fd)),
            _ => None,
        })
    }

    pub fn may_omit_point(&mut self, current: &mut Current, output: &Output) -> io::Result<bool> {
        match output {
            // A recovery delivers these all at once, so that standard signals merge.
            Output::File(_) if rollback::has_signals(current) => Ok(false),
            Output::File(target) => self.appends.is_private(current, target),
            Output::Terminal(_) => Ok(true),
        }
    }

    pub fn allows_optional_point(&self) -> bool {
        self.budget
            .as_ref()
            .is_some_and(|it| it.allows_optional(Instant::now()))
    }

    /// Prepares for output without a point. Returns false if that is impossible.
    pub fn omit_point(
        &mut self,
        current: &mut Current,
        output: &Output,
        forward: &mut Forward,
    ) -> io::Result<bool> {
        match output {
            Output::Terminal(fd) => current.set_stub_word(TERMINAL, fd.arg())?,
            Output::File(target) if self.appends.prepare_undo(current, target)? => {
                forward.request.flags |= LOGGED | COUNTED;
            }
            Output::File(_) => return Ok(false),
        }
        Ok(true)
    }

    pub fn on_point_before(&mut self, output: &Output, cost: Duration) {
        if let Output::File(target) = output {
            self.appends.record_cost(target, cost);
        }
    }

    /// Whether to take an optional point. After a recovery, a signal must find its handler installed,
    /// or be blocked.
    pub fn is_due(&self, task: &Task, cpu: &CpuAccount) -> bool {
        let budget = self
            .budget
            .as_ref()
            .filter(|_| task.has_journal() && !task.fds().has_procfs());
        budget.is_some_and(|it| {
            it.is_due(Instant::now(), Duration::from_nanos(cpu.local_ns()))
                || (self.has_new_handler(task) || blocked_signals(task) & !self.blocked != 0)
                    && self.allows_optional_point()
        })
    }

    /// Whether a point must precede the next syscall. A recovery delivers signals at once, so a wait
    /// that one of them has ended must not be repeated.
    pub fn is_urgent(&self, task: &Task) -> bool {
        (rollback::is_nearly_full(task) || task.was_woken()) && !task.fds().has_procfs()
            || rollback::has_signals(task) && self.has_new_handler(task)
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

fn is_terminal(current: &mut Current, fd: Fd) -> io::Result<bool> {
    let args = padded([fd.arg(), TCGETS]);
    Ok(current.deputy().call_out(abi::SYS_IOCTL, args, 2, 0)?.0 == 0)
}
