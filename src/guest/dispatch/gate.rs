//! The gate: everything that a guest does to its home passes here first, and is classified as having no
//! effect, one that can be undone, or a final one, which needs a recovery point.

use std::io;

use crate::guest::host::Syscall;
use crate::guest::recovery::{self, Need, Output, Priority, Purpose};
use crate::guest::shm::{self, Logging, Use};
use crate::guest::task::{Action, ThreadIndex, Wait};
use crate::guest::{Guest, rollback};
use crate::image::store::journal::{Effect, Mode};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::stub::stage::journal::LOGGED;
use crate::syscall::queue::is_queue_call;
use crate::syscall::saved::SavedRequest;
use crate::syscall::{Forward, Portion};
use crate::wire::warden;

const MAY_END_PROTECTION: [u64; 5] = [
    abi::SYS_EXIT_GROUP,
    abi::SYS_CLONE,
    abi::SYS_CLONE3,
    abi::SYS_FORK,
    abi::SYS_VFORK,
];

impl Guest {
    /// Keeps the process recoverable through a syscall.
    pub(super) fn before_syscall(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        if is_queue_call(call.nr, &call.args)
            && let Some(protection) = &mut self.protection
            && protection.on_queue_call(&self.task.current(index), call)
        {
            self.take_point(index, Purpose::default().with(Priority::Preferred))?;
        }
        if let Some(protection) = &mut self.protection
            && let Some(result) = protection.watch_syscall(&mut self.task.current(index), call)?
        {
            return Ok(Some(Action::Reply(result)));
        }
        self.prepare_for(index, call)?;
        let current = &mut self.task.current(index);
        if !current.has_journal() {
            // Otherwise the last point may need the mappings, and the next one releases them.
            self.mm.release_unwatched(current)?;
        }
        let Some(protection) = &mut self.protection else {
            return Ok(None);
        };
        match call.nr {
            // A point has interrupted a futex wait.
            abi::SYS_RESTART_SYSCALL => return Ok(Some(Action::Native)),
            abi::SYS_SIGALTSTACK => current.track_altstack(call)?,
            _ => {}
        }
        let mut usage = Use::None;
        let need = if current.is_provisional() {
            recovery::classify_in_child(current, call, protection.mode())?
        } else if current.has_journal() {
            if !is_queue_call(call.nr, &call.args) {
                usage = shm::classify(current, call);
            }
            protection.classify(current, call, usage, &self.mm)?
        } else if call.nr == abi::SYS_EXIT && current.tid() == current.pid() {
            // A renewal must ask for a new journal: home may need the main thread for a recovery.
            protection.close_journal(current)?;
            Need::Nothing
        } else {
            protection.on_unprotected_syscall(current, call);
            return Ok(None);
        };
        if protection.is_effect_early(current, call, &need) {
            return Ok(Some(Action::Block(Wait::Lease)));
        }
        match need {
            Need::Nothing => {}
            Need::Open => protection.before_open(current)?,
            Need::Point(replaced) => {
                let purpose = Purpose::default();
                self.take_point(
                    index,
                    Purpose {
                        replaced,
                        ..purpose
                    },
                )?;
            }
            Need::Log => protection.on_effect(call),
            Need::Home(why) => return self.go_home_or_commit(index, call, why),
            Need::Commit(why) => rollback::commit(current, Some(why))?,
            Need::Exit if current.is_replaying() => {}
            Need::Exit => rollback::commit_with_next_request(current),
        }
        let current = &mut self.task.current(index);
        if let Some(protection) = &mut self.protection {
            protection.after_gate(current, call, usage, &need)?;
        }
        current.collect_signals().map(|()| None)
    }

    /// Takes a point that cannot wait, or renews the protection.
    fn prepare_for(&mut self, index: ThreadIndex, call: &Syscall) -> io::Result<()> {
        let Some(protection) = &mut self.protection else {
            return Ok(());
        };
        let current = &mut self.task.current(index);
        protection.observe(current, &self.cpu);
        if call.nr == abi::SYS_EXIT_GROUP || call.is_exec() || protection.is_report_due() {
            protection.report_usage(current, &self.cpu)?;
            current.collect_signals()?;
        }
        if current.has_journal() {
            if protection.is_urgent(current) {
                self.take_point(index, Purpose::default())?;
            }
        } else if !call.is_exec() && !MAY_END_PROTECTION.contains(&call.nr) {
            self.advance_protection(index)?;
        }
        Ok(())
    }

    /// For a syscall that no point can protect.
    fn go_home_or_commit(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        why: &'static str,
    ) -> io::Result<Option<Action>> {
        let current = &mut self.task.current(index);
        if let Some(protection) = self
            .protection
            .as_mut()
            .filter(|it| it.mode() == Mode::Requested)
        {
            protection.report_size(current)?;
            if current.deputy().call_warden(warden::FitsAtHome)? != Ok(false)
                && let Some(action) = current.prefer_home(call, why)?
            {
                return Ok(Some(action));
            }
        }
        rollback::commit_before_request(current, Some(&format!("it {why}"))).map(|()| None)
    }

    /// Whether the requests of a syscall have a final effect, so that no cache may serve it.
    pub(super) fn is_logged(&self, call: &Syscall) -> bool {
        (self.protection.as_ref()).is_some_and(|it| it.logs(&self.task, call))
    }

    /// Takes the point that precedes a request with an effect, or prepares to undo that.
    pub(super) fn before_request(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<Option<Action>> {
        if forward.step == Portion::Only {
            self.prepare_deferred_writes(index, call)?;
        }
        let current = &mut self.task.current(index);
        let Some(protection) = self.protection.as_mut().filter(|_| current.has_journal()) else {
            return Ok(None);
        };
        protection.classify_open(current, call)?;
        if !protection.logs(current, call) {
            return Ok(None);
        }
        if current.is_replaying() {
            return self.replay_request(index, call, forward).map(Some);
        }
        if !protection.is_output_for_log(call) && self.offer_to_log(index, call, forward)? {
            return Ok(None);
        }
        self.before_final_request(index, call, forward)
    }

    /// Gives a request a point if that fits the budget, and otherwise an entry in the task log. Returns
    /// false if it needs a point at any cost.
    fn offer_to_log(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<bool> {
        let protection = self.protection.as_mut().expect("it has a journal");
        if let Some(priority) =
            protection.point_before_entry(&mut self.task.current(index), call, forward)?
            && self.log_request(index, forward, priority)?
        {
            return Ok(true);
        }
        let current = &mut self.task.current(index);
        let Some(protection) = self.protection.as_mut().filter(|_| current.has_journal()) else {
            return Ok(true);
        };
        if protection.record(current, call, forward)? {
            return Ok(true);
        }
        protection
            .before_unlogged_effect(current, call)
            .map(|()| false)
    }

    /// Precedes a request that the task log cannot hold, or holds only as a last resort.
    fn before_final_request(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<Option<Action>> {
        let current = &mut self.task.current(index);
        let (is_first, is_last) = match forward.step {
            Portion::Only => (true, true),
            Portion::Piece { done, more, .. } => (done == 0, !more),
            _ => (false, false),
        };
        // A recovery might return a short count.
        if is_first && !is_last && current.is_regular_file(call.fd())? {
            let why = "makes a very large transfer under --survive";
            return self.go_home_or_commit(index, call, why);
        }
        if is_first && is_last && self.avoid_required_point(index, call, forward)? {
            return Ok(None);
        }
        self.log_request(index, forward, Priority::Required)
            .map(|_| None)
    }

    /// Tries an undo, the task log and a gap for the only request of a syscall. Returns false if it still
    /// needs a point.
    fn avoid_required_point(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<bool> {
        let current = &mut self.task.current(index);
        let protection = self.protection.as_mut().expect("it has a journal");
        let prefers_log = protection.prefers_log_to_gap();
        if current.has_point() {
            let was_in_gap = protection.is_in_gap();
            if was_in_gap && protection.skips_point(current, call)? {
                return Ok(true);
            }
            if let Some(output) = protection.as_output(current, call)?
                && self.before_output(index, (call, forward), &output)?
            {
                return Ok(true);
            }
            if prefers_log && self.offer_output_to_log(index, call, forward)? {
                return Ok(true);
            }
            let (protection, current) = (self.protection.as_mut(), &mut self.task.current(index));
            if !was_in_gap && protection.map_or(Ok(false), |it| it.skips_point(current, call))? {
                return Ok(true);
            }
        }
        if let Some(protection) = &mut self.protection {
            protection.before_required_point(&mut self.task.current(index), call)?;
        }
        Ok(!prefers_log && self.offer_output_to_log(index, call, forward)?)
    }

    fn offer_output_to_log(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<bool> {
        let is_output = (self.protection.as_ref()).is_some_and(|it| it.is_output_for_log(call));
        Ok(is_output && self.offer_to_log(index, call, forward)?)
    }

    /// Some files get deferred writes only outside a gap, and while a recovery need not reproduce results.
    fn prepare_deferred_writes(&mut self, index: ThreadIndex, call: &Syscall) -> io::Result<()> {
        let is_in_gap = (self.protection.as_ref()).is_some_and(|it| it.is_in_gap());
        if (is_in_gap || self.task.has_logged_results()) && self.fs.wants_point(&self.task, call) {
            self.take_point(index, Purpose::default().with(Priority::Preferred))?;
        }
        Ok(())
    }

    /// Returns false if the output needs a point after all.
    fn before_output(
        &mut self,
        index: ThreadIndex,
        (call, forward): (&Syscall, &mut Forward),
        output: &Output,
    ) -> io::Result<bool> {
        let protection = self.protection.as_mut().expect("it has a journal");
        let priority = protection.priority_of(&mut self.task.current(index), output)?;
        if priority == Priority::Required {
            return Ok(false);
        }
        if protection.should_try(priority) && self.log_request(index, forward, priority)? {
            return Ok(true);
        }
        let current = &mut self.task.current(index);
        let Some(protection) = self.protection.as_mut().filter(|_| current.has_journal()) else {
            return Ok(true);
        };
        Ok(priority == Priority::Preferred
            && protection.record_contended(current, (call, forward), output)?
            || protection.omit_point(current, (output, priority), forward)?)
    }

    fn log_request(
        &mut self,
        index: ThreadIndex,
        forward: &mut Forward,
        priority: Priority,
    ) -> io::Result<bool> {
        let purpose = Purpose::effect(Effect::Syscall(SavedRequest::of(forward)));
        let is_stored = self.take_point(index, purpose.with(priority))?;
        if is_stored {
            forward.request.flags |= LOGGED;
        }
        Ok(is_stored)
    }

    /// Takes the point that precedes a fork, whose child will use `channel`. Returns whether the fork
    /// is logged, and its child thus provisional.
    pub(in crate::guest) fn before_fork(
        &mut self,
        index: ThreadIndex,
        channel: u64,
    ) -> io::Result<bool> {
        let current = &mut self.task.current(index);
        if !current.has_journal() {
            return Ok(false);
        }
        // It must outlast an outage, since the child has no recovery point.
        current.deputy().extend_timeouts(&[Fd::from_arg(channel)])?;
        if self.take_point(index, Purpose::effect(Effect::Fork))? {
            let current = &mut self.task.current(index);
            if !recovery::prepare_fork(current)? {
                rollback::commit_before_request(current, Some("its journal cannot be written"))?;
            }
        }
        Ok(self.task.has_journal())
    }

    /// Call at a fault in forwarded memory. Returns how a store is to be made.
    pub(super) fn before_access(&mut self, index: ThreadIndex) -> io::Result<Logging> {
        let current = &mut self.task.current(index);
        let Some(protection) = &mut self.protection else {
            return Ok(Logging::Off);
        };
        let logging = protection.store_logging();
        if !current.is_leaving() && shm::is_store(current)? {
            protection.watch_store(current)?;
            if current.has_journal() {
                current.thread_mut().mark_stopped();
                self.take_point(index, Purpose::effect(Effect::Store))?;
            } else {
                protection.on_unprotected_effect();
            }
        } else {
            protection.before_load(current)?;
        }
        Ok(if self.task.has_journal() {
            logging
        } else {
            Logging::Off
        })
    }
}
