//! Starts the protection of a guest: on arrival, and again after it has ended.

use std::io;
use std::time::Instant;

use super::budget::{Budget, Sent};
use super::journal::Log;
use super::point::obstacle;
use super::{Purpose, Recovery};
use crate::guest::host::{require_ptrace_stops, requires_ptrace_stops};
use crate::guest::mm::Memory;
use crate::guest::rollback;
use crate::guest::task::{Current, Phase, Task, Thread, Wait};
use crate::image::Meta;
use crate::image::store::journal::{CREATE, MODE, Mode};
use crate::migrate::deputy::checked;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::sys::procfs;
use crate::sys::stub::stage::journal::{END, FD, FIRST_RECORD, RENEWS};
use crate::syscall::traces::{self, Trace};
use crate::syscall::{Resume, futex};
use crate::wire::node::Offer;

/// Every point reads the pages that have no dirty tracking.
const MAX_IMPLIED_BASELINE: u64 = 128 << 20;

/// A bit of `Offer::bytes`: the process is to be protected, even if it is not now.
const WANTS_POINTS: u64 = 512;

/// For an onward migration.
pub fn mark_offer(mut offer: Offer) -> Offer {
    if requires_ptrace_stops() {
        offer.bytes |= WANTS_POINTS;
    }
    offer
}

/// Call before the guest's filter is installed.
pub fn prepare_host(offer: &Offer, image: &Meta) {
    if image.journey.way_back.is_some() || offer.bytes & WANTS_POINTS != 0 {
        require_ptrace_stops();
    }
}

impl Recovery {
    /// Call before the threads run. Without a journal, the process can only roll back to its departure.
    pub fn on_arrival(&mut self, current: &mut Current, mm: &mut Memory) -> io::Result<()> {
        if !requires_ptrace_stops() {
            return Ok(());
        }
        let stub = current.stub();
        let words = current.deputy().read_memory(stub + FD, END + 8 - FD)?;
        let (fd, end) = (word64(&words, 0), word64(&words, (END - FD) as usize));
        let mode = Mode::of(current.deputy().ask_warden(MODE, 0, 0)?);
        // A new warden may not know the mode yet.
        let Some(mode) = mode.or((fd != 0).then_some(Mode::Implied)) else {
            return Ok(());
        };
        self.budget = Some(Budget::new(mode, Instant::now()));
        if fd != 0 && current.can_roll_back() {
            self.open(current, Fd::from_arg(fd), end.max(FIRST_RECORD))?;
            rollback::on_onward_migration(current)?;
        } else if !current.can_roll_back()
            || mm.is_in_post_copy()
            || obstacle(current, &current.program().areas).is_some()
            // The stub may be of an earlier release.
            || current.deputy().append(&[], 0, None)?.is_err()
            || !self.create(current)?
        {
            return Ok(());
        }
        let max_bytes = match mode {
            Mode::Requested => u64::MAX,
            Mode::Implied => MAX_IMPLIED_BASELINE,
        };
        mm.record_baseline(current, max_bytes)?;
        if current.image().journey.home_has.is_none() {
            // Home has all its memory, so this is cheap. A rollback could only resume it there.
            let mut image = current.image().clone();
            for thread in &mut image.program.threads {
                if let Resume::RestartBlock { .. } = thread.resume {
                    thread.resume = Resume::Nothing;
                }
            }
            self.store(current, mm, Ok(image), Purpose::OPTIONAL, Instant::now())?;
            // It was a part of the migration.
            self.budget = Some(Budget::new(mode, Instant::now()));
        }
        Ok(())
    }

    pub fn is_renewal_due(&self, task: &Task) -> bool {
        self.budget
            .as_ref()
            .is_some_and(|it| it.is_renewal_due(Instant::now()))
            && is_renewable(task)
    }

    /// Gives an unprotected process a new journal, if it is time for that. A point must then follow.
    pub fn renew(&mut self, current: &mut Current, mm: &Memory) -> io::Result<bool> {
        let start = Instant::now();
        let is_due = self.is_renewal_due(current) && !mm.is_in_post_copy();
        let Some(budget) = self.budget.as_mut().filter(|_| is_due) else {
            return Ok(false);
        };
        if !budget.begin_renewal(start, procfs::own_bytes(current.live_tid().0)?) {
            return Ok(false);
        }
        let is_created = rollback::prepare_stubs(current)? && self.create(current)?;
        if is_created {
            current.on_point();
        }
        if let Some(budget) = &mut self.budget {
            budget.charge(start, Instant::now(), Sent::default());
        }
        Ok(is_created)
    }

    fn create(&mut self, current: &mut Current) -> io::Result<bool> {
        // The warden reports a failure.
        let Ok(Some(fd)) = current.open_high(|deputy| checked(deputy.ask_warden(CREATE, 0, 0)?))
        else {
            return Ok(false);
        };
        current.set_stub_word(FD, fd.arg())?;
        self.open(current, fd, FIRST_RECORD).map(|()| true)
    }

    fn open(&mut self, current: &mut Current, fd: Fd, end: u64) -> io::Result<()> {
        current.set_journal(Some(fd));
        self.log = Some(Log::new(fd, end)?);
        current.set_stub_word(RENEWS, u64::from(current.image().journey.nmigs) + 1)
    }
}

/// Whether everything that the process does from now on passes through `classify`.
fn is_renewable(task: &Task) -> bool {
    !task.can_roll_back()
        && task.threads().iter().all(has_no_effect_in_flight)
        && task.migration().is_idle()
        && !task.is_vfork_child()
        && !task.fds().has_ipc()
        && task.fds().shared_memory().is_empty()
        && obstacle(task, &task.program().areas).is_none()
}

fn has_no_effect_in_flight(thread: &Thread) -> bool {
    match thread.phase() {
        Phase::Running | Phase::Blocked(_, Wait::Sleep(_)) => true,
        Phase::Forwarded(sent) => {
            let (nr, args) = (sent.call.nr, &sent.call.args);
            traces::trace(nr, args) == Trace::Nothing && futex::is_repeatable(nr, args)
        }
        _ => false,
    }
}
