//! The steps around a recovery point that involve other subsystems.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::recovery::{self, Parts, Priority, Protection, Purpose};
use crate::guest::task::{Thread, ThreadIndex, ignore_disconnect};
use crate::guest::{Guest, lifecycle, rollback};
use crate::image::store::journal::Mode;
use crate::migrate::deputy::Meanwhile;
use crate::migrate::fault;
use crate::migrate::inherited::Locks;
use crate::sys::poll::Interest;
use crate::sys::procfs;

/// A syscall that has blocked for this long is interrupted for a renewal.
const LONG_WAIT: Duration = Duration::from_millis(200);
/// How long a blocked process may be kept from its input, to send its memory or to interrupt it.
const MAX_DELAY: Duration = Duration::from_millis(500);

impl Guest {
    /// Call before the threads of a migrated process run.
    pub(in crate::guest) fn protect_arrival(&mut self, locks: Locks) -> io::Result<()> {
        let parts = Parts {
            proc_files: self.fs.procfs().capture(&self.task),
            mm: &mut self.mm,
            cpu: &self.cpu,
        };
        self.protection = Protection::on_arrival(&mut self.task.first(), parts)?;
        match &mut self.protection {
            Some(protection) => {
                protection.adopt_locks(locks);
                protection.watch_arrival(&mut self.task.first())
            }
            None => Ok(()),
        }
    }

    /// Call before a new child or program runs. The provisional child of a `fork` gets its first point.
    pub(in crate::guest) fn protect_start(&mut self) -> io::Result<()> {
        let current = &mut self.task.first();
        let Some(protection) = self
            .protection
            .as_mut()
            .filter(|_| !current.is_vfork_child())
        else {
            return Ok(());
        };
        self.mm.start_dirty_tracking(current);
        if !current.is_provisional() {
            return Ok(());
        }
        if !protection.adopt(current)? {
            return rollback::commit_before_request(current, Some("it has no journal"));
        }
        fault::point(fault::CHILD_POINT)?;
        self.take_first_point(ThreadIndex::FIRST)
    }

    /// Whether the provisional child of a `fork` gets a point before its parent continues.
    pub(in crate::guest) fn protects_children(&self) -> bool {
        (self.protection.as_ref()).is_some_and(|it| it.mode() == Mode::Requested)
    }

    /// Whether a migration to a server may do without points while it copies memory. The next host
    /// could not soon afford one of so large a process either.
    pub(in crate::guest) fn may_suspend_points(&self) -> bool {
        const MIN_BYTES: u64 = 128 << 20;
        (self.protection.as_ref()).is_some_and(|it| it.mode() == Mode::Implied)
            && !self.task.is_provisional()
            && procfs::own_bytes(self.task.live_tid().0).is_ok_and(|it| it >= MIN_BYTES)
    }

    /// Closes a journal that protects nothing, before the deputies get another owner.
    pub(in crate::guest) fn close_unused_journal(&mut self) -> io::Result<()> {
        if let Some(protection) = &mut self.protection {
            protection.watch_departure(&mut self.task.first())?;
        }
        if self.protection.as_ref().is_some_and(Protection::is_in_gap) {
            let why = Some("it has migrated in a burst of effects");
            rollback::commit_before_request(&mut self.task.first(), why)?;
        }
        match self
            .protection
            .as_mut()
            .filter(|_| !self.task.has_journal())
        {
            Some(protection) => protection.close_journal(&mut self.task.first()),
            None => Ok(()),
        }
    }

    pub(super) fn protection_deadline(&self) -> Option<Instant> {
        self.protection.as_ref()?.deadline(&self.task)
    }

    fn may_pause(&self) -> bool {
        !self.task.has_ended()
            && !self.task.is_stopped()
            && !self.task.is_leaving()
            && !self.task.is_in_vfork()
    }

    fn may_advance(&self) -> bool {
        self.may_pause()
            && !self.task.is_replaying()
            && self.task.migration().is_idle()
            && !self.mm.is_in_post_copy()
            && !self.fastpath.is_active()
    }

    /// `has_computed` is true about once a second while the process runs.
    pub(super) fn run_protection_timers(&mut self, has_computed: bool) -> io::Result<()> {
        let may_pause = self.may_pause();
        let Some(protection) = &mut self.protection else {
            return Ok(());
        };
        if self.task.is_replaying() {
            return protection.check_replay(&mut self.task);
        }
        protection.observe(&self.task, &self.cpu);
        let Some(index) = self.task.idle_thread().filter(|_| may_pause) else {
            return self.advance_while_blocked();
        };
        let current = &mut self.task.current(index);
        if has_computed {
            protection.report_usage(current, &self.cpu)?;
            if current.has_journal() {
                protection.report_size(current)?;
            }
        }
        // Pre-copy holds the memory sender, and needs the dirty bits.
        if self.mm.is_about_to_discard(current) && !current.migration().has_begun() {
            self.save_home_copy(index)?;
        } else if has_computed && protection.has_new_signal_state(current) {
            self.take_point(index, Purpose::default().with(Priority::Optional))?;
        } else {
            self.advance_protection(index)?;
        }
        self.task.current(index).collect_signals()?;
        self.dispatch_all()
    }

    fn is_protection_due(&self) -> bool {
        (self.protection_deadline()).is_some_and(|at| at <= Instant::now())
    }

    /// Takes the next step towards a renewal or a periodic point, if one is due.
    pub(super) fn advance_protection(&mut self, index: ThreadIndex) -> io::Result<()> {
        if !self.is_protection_due() || self.task.is_replaying() {
            return Ok(());
        }
        let may_advance = self.may_advance();
        let protection = self.protection.as_mut().expect("it has a deadline");
        protection.observe(&self.task, &self.cpu);
        if !may_advance {
            protection.postpone();
            return Ok(());
        }
        if !protection.advance(&mut self.task.current(index), &mut self.mm, &self.cpu)? {
            return Ok(());
        }
        if protection.is_in_gap() {
            self.take_point(index, Purpose::default())?;
        } else if self.task.has_journal() {
            self.take_point(index, Purpose::default().with(Priority::Preferred))?;
        } else if !self.task.try_unpatch()? {
            // A point must have the program's original code.
            protection.postpone();
        } else {
            // The batches of an unprotected process would end the protection of their stubs.
            self.task.flush_all()?;
            self.restart_waits()?;
            self.cpu.report_children(&mut self.task.current(index))?;
            let protection = self.protection.as_mut().expect("it has a deadline");
            if protection.renew(&mut self.task.current(index))? {
                self.take_first_point(index)?;
            }
        }
        Ok(())
    }

    fn take_first_point(&mut self, index: ThreadIndex) -> io::Result<()> {
        match self.take_point(index, Purpose::default())? {
            true => rollback::shorten_timeouts(&mut self.task.current(index)),
            false => Ok(()),
        }
    }

    /// A process that is unprotected, or has a task log, may wait for its next task for hours.
    fn advance_while_blocked(&mut self) -> io::Result<()> {
        if !self.is_protection_due() {
            return Ok(());
        }
        let is_long = |it: &Thread| {
            it.forwarded()
                .is_some_and(|it| it.sent_at.elapsed() > LONG_WAIT)
        };
        let is_waiting = match self.task.has_journal() {
            true => recovery::is_recorded,
            false => recovery::waits_for_input,
        };
        let waiting = (self.task).find_thread(|it| is_waiting(it) && is_long(it));
        let may_renew =
            self.may_advance() && (self.task.has_journal() || recovery::is_renewable(&self.task));
        let protection = self.protection.as_mut().expect("it has a deadline");
        let Some(index) = waiting.filter(|_| may_renew) else {
            protection.postpone();
            protection.postpone_interruption(false);
            return Ok(());
        };
        protection.on_blocked(&self.task);
        self.restart(is_waiting)?;
        let end = Instant::now() + MAX_DELAY;
        while self.task.current(index).thread().has_idle_deputy()
            && self.is_protection_due()
            && Instant::now() < end
        {
            self.advance_protection(index)?;
        }
        if let Some(protection) = self
            .protection
            .as_mut()
            .filter(|_| !self.task.has_journal())
        {
            protection.postpone_interruption(true);
        }
        self.task.collect_all_signals()
    }

    /// Makes the threads that wait for input repeat their syscalls, which then pass the gate.
    fn restart_waits(&mut self) -> io::Result<()> {
        self.restart(recovery::waits_for_input)
    }

    fn restart(&mut self, is_waiting: fn(&Thread) -> bool) -> io::Result<()> {
        const POLL_INTERVAL: Duration = Duration::from_millis(100);
        let (end, control) = (Instant::now() + MAX_DELAY, self.task.shared_control());
        while let Some(index) = self.task.find_thread(is_waiting)
            && Instant::now() < end
        {
            let current = &mut self.task.current(index);
            current.request_restart();
            let channel = [(current.deputy().raw_fd(), Interest::Read)];
            if current.deputy().has_frame() || control.wait(&channel, Some(POLL_INTERVAL))?[0] {
                self.read_channel(index)?;
            }
            if self.task.has_ended() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Discards the copy of the memory at home. That needs a deputy, so a long wait for input is
    /// interrupted: the input may depend on a process that needs the room.
    pub(super) fn free_home_copy(&mut self) -> io::Result<()> {
        self.mm.discard_home_copy();
        let is_long = |it: &Thread| {
            it.forwarded()
                .is_some_and(|it| it.sent_at.elapsed() > LONG_WAIT)
        };
        let waiting = (self.task).find_thread(|it| recovery::occupies_deputy(it) && is_long(it));
        let needs_no_help = self.task.idle_thread().is_some() && !self.task.uses_home_memory();
        if waiting.is_none() || needs_no_help || !self.may_advance() {
            return Ok(());
        }
        ignore_disconnect(self.discard_while_blocked())
    }

    fn discard_while_blocked(&mut self) -> io::Result<()> {
        let Some(kept) = self.task.home_memory_in_use() else {
            return Ok(());
        };
        self.restart(recovery::occupies_deputy)?;
        if let Some(index) = self.task.idle_thread().filter(|_| self.may_advance()) {
            if self.mm.is_about_to_discard(&self.task) {
                self.save_home_copy(index)?;
            }
            if !self.task.needs_home_copy() {
                self.mm
                    .discard_home_copy_except(&mut self.task.current(index), &kept)?;
            }
        }
        self.task.collect_all_signals()
    }

    /// Makes the protection independent of the copy of the memory at home.
    pub(in crate::guest) fn save_home_copy(&mut self, index: ThreadIndex) -> io::Result<()> {
        if let Some(protection) = &mut self.protection {
            protection.save_home_copy(&mut self.task.current(index), &mut self.mm)?;
        }
        if (self.protection.as_ref()).is_some_and(|it| it.has_open_task_log(&self.task)) {
            if self.take_point(index, Purpose::default().with(Priority::Preferred))? {
                return Ok(());
            }
            let current = &mut self.task.current(index);
            if let Some(protection) = self.protection.as_mut().filter(|_| current.has_point())
                && protection.complete_last_point(current, &self.mm)?
            {
                return Ok(());
            }
        }
        self.take_point(index, Purpose::default()).map(drop)
    }

    /// A thread whose request a point could neither repeat nor undo.
    fn unsettled_thread(&self) -> Option<ThreadIndex> {
        let protection = (self.protection.as_ref()).filter(|_| self.task.has_journal())?;
        let is_unsettled = |sent: &_| recovery::needs_undo(sent) || protection.has_skipped(sent);
        (self.task).find_thread(|it| it.forwarded().is_some_and(is_unsettled))
    }

    /// Returns whether a point was stored. The thread's deputy must be idle.
    pub(in crate::guest) fn take_point(
        &mut self,
        index: ThreadIndex,
        purpose: Purpose,
    ) -> io::Result<bool> {
        if self.task.is_replaying() && purpose.priority == Priority::Required {
            let current = &mut self.task.current(index);
            return Err(rollback::abandon_replay(current, rollback::REPLAY_FAILED));
        } else if self.task.is_replaying() {
            return Ok(false);
        }
        // A point would reset the dirty bits that pre-copy needs.
        if self.task.has_journal() && self.task.migration().uses_dirty_bits() {
            if purpose.priority == Priority::Required {
                let why = Some("it has had an effect during a migration");
                rollback::commit_before_request(&mut self.task.current(index), why)?;
            }
            return Ok(false);
        }
        // The point would include what a child has written to the memory that it shares.
        if self.task.has_journal() && !lifecycle::await_vforks(&mut self.task)? {
            let why = Some("a child of vfork is slow to call exec");
            rollback::commit_before_request(&mut self.task.current(index), why)?;
        }
        // The reply to another thread's request must not join the log after the point has emptied that.
        if self.task.has_journal() {
            self.restart(recovery::is_recorded)?;
        }
        if self.task.has_journal() && self.task.find_thread(recovery::is_recorded).is_some() {
            if purpose.priority == Priority::Required {
                let why = Some("one of its threads cannot be interrupted");
                rollback::commit_before_request(&mut self.task.current(index), why)?;
            }
            return Ok(false);
        }
        while let Some(other) = self.unsettled_thread() {
            self.read_channel(other)?;
            if self.task.has_ended() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let current = &mut self.task.current(index);
        let Some(protection) = self.protection.as_mut().filter(|_| current.has_journal()) else {
            return Ok(false);
        };
        self.spawner.await_exits();
        for thread in current.threads_mut() {
            if thread.has_idle_deputy() {
                thread.deputy_mut().make_later()?;
            }
        }
        let parts = Parts {
            proc_files: self.fs.procfs().capture(current),
            mm: &mut self.mm,
            cpu: &self.cpu,
        };
        protection.take_point(current, parts, purpose)
    }
}
