//! Starts the protection of a guest: on arrival, and again after it has ended.

use std::io;
use std::time::Instant;

use super::account::Priority;
use super::budget::Budget;
use super::journal::Log;
use super::link::Sample;
use super::point::{Parts, obstacle};
use super::schedule::Schedule;
use super::{Protection, Purpose};
use crate::guest::rollback;
use crate::guest::task::{Current, HIGH_FDS, Opened, Phase, Task, Thread, Wait};
use crate::image::store::journal::{Cost, Mode};
use crate::migrate::deputy::script::{Arg, Script};
use crate::migrate::deputy::{Deputy, checked};
use crate::migrate::fault;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::stub::stage::journal::{END, FD, FIRST_RECORD, RENEWS, TASK_LOG_END};
use crate::syscall::queue::is_queue_call;
use crate::syscall::traces::{self, Trace};
use crate::syscall::{self, Resume, futex};
use crate::wire::tasks::{AWAITS_NEXT_TASK, IS_EXEMPT, ROLES};
use crate::wire::warden::{self, Call};

/// Every point reads the pages that have no dirty tracking.
const MAX_IMPLIED_BASELINE: u64 = 128 << 20;
/// The first point is a part of the migration, and is not charged.
const ARRIVAL_CREDIT: Cost = Cost::new(0.5, 0.25);

impl Protection {
    /// Call before the threads run. Without a journal, the process can only roll back to its departure.
    /// Returns `None` if it is never protected on this host.
    pub fn on_arrival(current: &mut Current, parts: Parts) -> io::Result<Option<Protection>> {
        if !current.host().takes_points() {
            return Ok(None);
        }
        let (stub, start) = (current.stub(), Instant::now());
        let words = current
            .deputy()
            .read_memory(stub + FD, TASK_LOG_END + 8 - FD)?;
        let round_trip = start.elapsed();
        let (fd, end) = (word64(&words, 0), word64(&words, (END - FD) as usize));
        let reply = current.deputy().call_warden(warden::GetProtection(ROLES))?;
        let warden::Protection { mode, roles } = reply.unwrap_or_default();
        // A new warden may not know the mode yet.
        let Some(mode) = mode.or((fd != 0).then_some(Mode::Implied)) else {
            return Ok(None);
        };
        let mut protection = Protection::new(Budget::new(mode, Instant::now()));
        protection
            .account
            .budget
            .on_request(Sample::new(0, round_trip));
        if roles & AWAITS_NEXT_TASK != 0 && mode == Mode::Implied {
            protection.account.budget.lend_for_task();
        }
        if roles & IS_EXEMPT != 0 && fd == 0 && protection.exempt_arrival(current)? {
            return Ok(Some(protection));
        }
        if fd != 0 && current.can_roll_back() {
            let fd = Fd::from_arg(fd);
            protection.log = Some(Log::new(fd, end.max(FIRST_RECORD), false)?);
            announce(current, fd)?;
            rollback::on_onward_migration(current)?;
            let log_end = word64(&words, (TASK_LOG_END - FD) as usize);
            protection.task_log.resume(current, (fd, log_end), mode)?;
            // The next effect would have to wait for all of its memory, unless it can be logged.
            protection.transfer.is_wanted = mode == Mode::Implied && !current.is_replaying();
        } else if !current.can_roll_back()
            || parts.mm.is_in_post_copy()
            || obstacle(current, &current.program().areas).is_some()
            // The stub may be of an earlier release.
            || current.deputy().write_journal(&[], 0)?.is_err()
            || !protection.create(current)?
        {
            return Ok(Some(protection));
        } else {
            fault::point(fault::JOURNAL_POINT)?;
            protection.attach(current)?;
            current.deputy().close_on_loss(None)?;
        }
        protection.begin(current, parts)?;
        Ok(Some(protection))
    }

    fn begin(&mut self, current: &mut Current, parts: Parts) -> io::Result<()> {
        let max_bytes = match self.mode() {
            Mode::Requested => u64::MAX,
            Mode::Implied => MAX_IMPLIED_BASELINE,
        };
        parts.mm.record_baseline(current, max_bytes)?;
        self.is_active = true;
        self.account.begin(current, Priority::Required);
        self.account.has_job(current)?;
        if current.image().journey.home_has.is_none() {
            // Home has all its memory, so this is cheap. A rollback could only resume it there.
            let mut image = current.image().clone();
            for thread in &mut image.program.threads {
                if let Resume::RestartBlock { .. } = thread.resume {
                    thread.resume = Resume::Nothing;
                }
            }
            let budget = self.account.budget.clone();
            self.account.budget.on_loan(ARRIVAL_CREDIT);
            let purpose = Purpose::default().with(Priority::Preferred);
            self.store(current, parts, Ok(image), purpose)?;
            self.account.budget.refund(budget);
            self.schedule = Schedule::new(self.mode(), Instant::now());
        }
        self.account.budget.on_arrival();
        Ok(())
    }

    /// Protects a process again, for which [`Protection::advance`] has returned true. A required point
    /// must follow.
    pub fn renew(&mut self, current: &mut Current) -> io::Result<bool> {
        self.account.begin(current, Priority::Required);
        let is_renewed = is_renewable(current)
            && current.threads().iter().all(has_no_effect_in_flight)
            && rollback::prepare_stubs(current)?;
        if is_renewed {
            self.attach(current)?;
            current.forget_undo();
            self.is_active = true;
            self.task_log.on_renewal();
        } else {
            self.postpone();
        }
        let cost = self.account.settle(current);
        self.schedule.invest(cost);
        self.schedule.on_renewal(Instant::now());
        Ok(is_renewed)
    }

    /// Gives a provisional child a journal of its own, which replaces its parent's at its first point.
    pub fn adopt(&mut self, current: &mut Current) -> io::Result<bool> {
        if !self.create(current)? {
            return Ok(false);
        }
        let fd = self.log.as_ref().expect("it was created").fd;
        current.forget_undo();
        self.is_active = true;
        announce(current, fd).map(|()| true)
    }

    /// Opens a detached journal. The warden reports a failure.
    pub(super) fn create(&mut self, current: &mut Current) -> io::Result<bool> {
        let highest = current.high_fd().max(HIGH_FDS[HIGH_FDS.len() - 1]);
        let places = current.high_fds().filter(|min| *min <= highest);
        let Ok(Some(fd)) = current.open_high(places, open_journal) else {
            self.schedule.on_failure(Instant::now());
            return Ok(false);
        };
        current.fds_mut().hide(fd);
        self.log = Some(Log::new(fd, FIRST_RECORD, true)?);
        Ok(true)
    }

    fn attach(&mut self, current: &mut Current) -> io::Result<()> {
        let log = self.log.as_mut().ok_or(io::ErrorKind::NotFound)?;
        current.set_stub_word(FD, log.fd.arg())?;
        log.is_detached = false;
        announce(current, log.fd)
    }
}

/// Takes one request, so that the low fd cannot outlast this host.
fn open_journal(deputy: &mut Deputy, min: u64) -> io::Result<Opened> {
    loop {
        let mut script = Script::default();
        let path = script.input(warden::CreateJournal.encode().path().as_bytes());
        let open = script.open_briefly(abi::SYS_OPEN, &[path]);
        let args = [Arg::Opened, Arg::Word(abi::F_DUPFD_CLOEXEC), Arg::Word(min)];
        let copy = script.call(abi::SYS_FCNTL, &args);
        script.call(abi::SYS_CLOSE, &[Arg::Opened]);
        let results = deputy.run(script, None)?;
        let low = results.value(open).ok_or(io::ErrorKind::Unsupported)?;
        if low != -i64::from(abi::EINTR) {
            checked(low)?;
            let fd = results.value(copy).and_then(|fd| u64::try_from(fd).ok());
            return Ok(Opened::High(fd));
        }
    }
}

fn announce(current: &mut Current, journal: Fd) -> io::Result<()> {
    current.set_journal(Some(journal));
    current.set_stub_word(RENEWS, u64::from(current.image().journey.nmigs) + 1)
}

/// Whether everything that the process does from now on can pass through the gate.
pub fn is_renewable(task: &Task) -> bool {
    let may_settle = |it: &Thread| has_no_effect_in_flight(it) || waits_for_input(it);
    !task.can_roll_back()
        && task.threads().iter().all(may_settle)
        && !task.is_vfork_child()
        && !task.fds().has_ipc()
        && obstacle(task, &task.program().areas).is_none()
}

fn has_no_effect_in_flight(thread: &Thread) -> bool {
    match thread.phase() {
        _ if thread.has_partial_transfer() => false,
        Phase::Running | Phase::Blocked(_, Wait::Sleep(_)) => true,
        Phase::Forwarded(sent) => {
            let (nr, args) = (sent.call.nr, &sent.call.args);
            traces::trace(nr, args) == Trace::Nothing && futex::is_repeatable(nr, args)
        }
        _ => false,
    }
}

/// Like [`waits_for_input`], but also true of waits that a point need not interrupt, such as poll(2),
/// and of those that began at home.
pub(crate) fn occupies_deputy(thread: &Thread) -> bool {
    thread.forwarded().is_some_and(|sent| {
        sent.forward.request.nr == abi::SYS_RESTART_SYSCALL
            || has_no_effect_in_flight(thread)
            || waits_for_input(thread)
    })
}

/// Whether a thread is in a syscall that may block for long, and that can be interrupted and repeated
/// until it has its effect.
pub fn waits_for_input(thread: &Thread) -> bool {
    const WAITS: [&str; 13] = [
        "accept",
        "accept4",
        "epoll_pwait",
        "epoll_pwait2",
        "epoll_wait",
        "futex",
        "pause",
        "read",
        "readv",
        "recvfrom",
        "recvmsg",
        "rt_sigsuspend",
        "rt_sigtimedwait",
    ];
    thread.forwarded().is_some_and(|sent| {
        let (nr, args) = (sent.call.nr, &sent.call.args);
        let is_wait = syscall::table::find(nr).is_some_and(|row| WAITS.contains(&row.name))
            || syscall::waits_for_child(nr)
            || is_queue_call(nr, args);
        is_wait
            && !syscall::receives_all(nr, args)
            && sent.progress.done == 0
            && sent.forward.request.nr != abi::SYS_RESTART_SYSCALL
            && !has_no_effect_in_flight(thread)
    })
}
