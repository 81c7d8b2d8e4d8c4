//! The steps around a recovery point that involve other subsystems.

use std::io;
use std::time::Instant;

use crate::guest::host::Syscall;
use crate::guest::recovery::{self, Need, Purpose};
use crate::guest::shm::{self, Use};
use crate::guest::task::{Action, Thread, ThreadIndex};
use crate::guest::{Guest, lifecycle, rollback};
use crate::image::store::journal::{Effect, FITS, Mode};
use crate::sys::abi;
use crate::sys::stub::stage::journal::LOGGED;
use crate::syscall::queue::is_queue_call;
use crate::syscall::saved::SavedRequest;
use crate::syscall::{Forward, Portion};

const MAY_END_PROTECTION: [u64; 5] = [
    abi::SYS_EXIT_GROUP,
    abi::SYS_CLONE,
    abi::SYS_CLONE3,
    abi::SYS_FORK,
    abi::SYS_VFORK,
];

impl Guest {
    /// Keeps the process recoverable through a syscall.
    pub(super) fn protect(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        let Some(mode) = self.recovery.mode() else {
            return Ok(None);
        };
        if self.task.has_journal() && self.recovery.is_urgent(&self.task) {
            self.take_point(index, Purpose::default())?;
        } else if !call.is_exec() && !MAY_END_PROTECTION.contains(&call.nr) {
            self.renew_protection(index)?;
        }
        let current = &mut self.task.current(index);
        match call.nr {
            // A point has interrupted a futex wait.
            abi::SYS_RESTART_SYSCALL => return Ok(Some(Action::Native)),
            abi::SYS_SIGALTSTACK => current.track_altstack(call)?,
            _ => {}
        }
        let need = if current.is_provisional() {
            recovery::classify_in_child(current, call, mode)?
        } else if current.has_journal() {
            let usage = match is_queue_call(call.nr, &call.args) {
                true => Use::None,
                false => shm::classify(current, call),
            };
            recovery::classify(current, call, usage, (&self.mm, mode))?
        } else {
            return Ok(None);
        };
        match need {
            Need::Nothing => {}
            Need::Open => self.recovery.before_open(current)?,
            Need::Point(replaced) => {
                self.take_point(
                    index,
                    Purpose {
                        replaced,
                        ..Purpose::default()
                    },
                )?;
            }
            Need::Log => self.recovery.on_effect(call),
            Need::Home(why) => return self.go_home_or_commit(index, call, why),
            Need::Commit(why) => rollback::commit(current, Some(why))?,
            Need::Exit => rollback::commit_with_next_request(current),
        }
        self.task.current(index).collect_signals().map(|()| None)
    }

    /// For a syscall that no point can protect.
    fn go_home_or_commit(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        why: &'static str,
    ) -> io::Result<Option<Action>> {
        let current = &mut self.task.current(index);
        if self.recovery.mode() == Some(Mode::Requested) {
            self.recovery.report_size(current)?;
            if current.deputy().ask_warden(FITS, 0, 0)? != 0
                && let Some(action) = current.prefer_home(call, why)?
            {
                return Ok(Some(action));
            }
        }
        rollback::commit_before_request(current, Some(&format!("it {why}"))).map(|()| None)
    }

    /// Takes the point that precedes a request with an effect.
    pub(super) fn protect_request(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<Option<Action>> {
        let current = &mut self.task.current(index);
        self.recovery.classify_open(current, call)?;
        if !self.recovery.logs(current, call) {
            return Ok(None);
        }
        let output = match forward.step {
            // A recovery might return a short count.
            Portion::Piece {
                done: 0,
                more: true,
                ..
            } if current.is_regular_file(call.fd())? => {
                return self.go_home_or_commit(
                    index,
                    call,
                    "makes a very large transfer under --survive",
                );
            }
            Portion::Only
            | Portion::Piece {
                done: 0,
                more: false,
                ..
            } if self.mm.has_point() => self.recovery.as_output(current, call)?,
            _ => None,
        };
        if let Some(output) = output {
            let (start, is_optional) = (
                Instant::now(),
                self.recovery.may_omit_point(current, &output)?,
            );
            if (!is_optional || self.recovery.allows_optional_point())
                && self.log_request(index, forward, is_optional)?
            {
                self.recovery.on_point_before(&output, start.elapsed());
                return Ok(None);
            }
            let current = &mut self.task.current(index);
            if !current.has_journal() || self.recovery.omit_point(current, &output, forward)? {
                return Ok(None);
            }
        }
        self.log_request(index, forward, false).map(|_| None)
    }

    fn log_request(
        &mut self,
        index: ThreadIndex,
        forward: &mut Forward,
        is_optional: bool,
    ) -> io::Result<bool> {
        let purpose = Purpose::effect(Effect::Syscall(SavedRequest::of(forward)));
        let is_stored = self.take_point(
            index,
            Purpose {
                is_optional,
                ..purpose
            },
        )?;
        if is_stored {
            forward.request.flags |= LOGGED;
        }
        Ok(is_stored)
    }

    /// Takes the point that precedes a fork. That is logged if the process still has a journal.
    pub(in crate::guest) fn protect_fork(&mut self, index: ThreadIndex) -> io::Result<()> {
        if self.take_point(index, Purpose::effect(Effect::Fork))? {
            let current = &mut self.task.current(index);
            if !recovery::prepare_fork(current)? {
                rollback::commit_before_request(current, Some("its journal cannot be written"))?;
            }
        }
        Ok(())
    }

    /// Call at a fault in forwarded memory.
    pub(super) fn protect_access(&mut self, index: ThreadIndex) -> io::Result<()> {
        let current = &mut self.task.current(index);
        if current.has_journal() && !current.is_leaving() && shm::is_store(current)? {
            current.thread_mut().mark_stopped();
            self.take_point(index, Purpose::effect(Effect::Store))?;
        }
        Ok(())
    }

    pub(super) fn take_point_if_due(&mut self) -> io::Result<()> {
        let is_active = self.recovery.mode().is_some()
            && !self.task.is_stopped()
            && !self.task.is_leaving()
            && !self.task.is_in_vfork();
        let Some(index) = self.task.idle_thread().filter(|_| is_active) else {
            return Ok(());
        };
        if self.mm.discard_awaits_point(&self.task) {
            self.save_home_copy(index)?;
        } else if self.recovery.is_due(&self.task, &self.cpu) {
            self.take_point(index, Purpose::OPTIONAL)?;
        } else if self.task.has_journal() {
            self.recovery.report_size(&mut self.task.current(index))?;
        } else {
            self.renew_protection(index)?;
        }
        self.task.current(index).collect_signals()
    }

    /// Takes a point that does not need the copy of the memory at home.
    pub(in crate::guest) fn save_home_copy(&mut self, index: ThreadIndex) -> io::Result<()> {
        self.mm.forget_home_copy();
        self.take_point(index, Purpose::default()).map(drop)
    }

    fn renew_protection(&mut self, index: ThreadIndex) -> io::Result<()> {
        // Direct socket I/O has patched the program's code.
        if !self.fastpath.is_mapped()
            && self
                .recovery
                .renew(&mut self.task.current(index), &self.mm)?
        {
            self.mm.on_new_journal();
            if self.take_point(index, Purpose::default())? {
                rollback::shorten_timeouts(&mut self.task.current(index))?;
            }
        }
        Ok(())
    }

    /// Returns whether a point was stored. The thread's deputy must be idle.
    pub(in crate::guest) fn take_point(
        &mut self,
        index: ThreadIndex,
        purpose: Purpose,
    ) -> io::Result<bool> {
        // The point would include what a child has written to the memory that it shares.
        if self.task.has_journal() && !lifecycle::await_vforks(&mut self.task)? {
            let why = Some("a child of vfork is slow to call exec");
            rollback::commit_before_request(&mut self.task.current(index), why)?;
        }
        let is_unsettled = |thread: &Thread| thread.forwarded().is_some_and(recovery::needs_undo);
        while self.task.has_journal()
            && let Some(other) = self.task.find_thread(is_unsettled)
        {
            self.read_channel(other)?;
            if self.task.has_ended() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        if !self.task.has_journal() {
            return Ok(false);
        }
        self.spawner.await_exits();
        let current = &mut self.task.current(index);
        self.fs.drop_readahead(current)?;
        for thread in current.threads_mut() {
            if thread.has_idle_deputy() && thread.deputy().later_due().is_some() {
                thread.deputy_mut().make_later()?;
            }
        }
        self.recovery
            .take_point(current, (&mut self.mm, &self.cpu), purpose)
    }
}
