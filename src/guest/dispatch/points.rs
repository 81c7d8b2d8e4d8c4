//! The steps around a recovery point that involve other subsystems.

use std::io;

use crate::guest::host::Syscall;
use crate::guest::recovery::{self, Need};
use crate::guest::shm::{self, Use};
use crate::guest::task::{Action, Thread, ThreadIndex};
use crate::guest::{Guest, rollback};
use crate::image::format::ranges::Range;
use crate::image::store::journal::Effect;
use crate::sys::abi;
use crate::sys::stub::stage::journal::LOGGED;
use crate::syscall::queue::is_queue_call;
use crate::syscall::saved::SavedRequest;
use crate::syscall::{Forward, Portion};

impl Guest {
    /// Prepares a process with a journal for a syscall.
    pub(super) fn protect(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
    ) -> io::Result<Option<Action>> {
        if self.recovery.is_urgent(&self.task) {
            self.take_point(index, None, (0, 0))?;
        }
        let current = &mut self.task.current(index);
        match call.nr {
            // A point has interrupted a futex wait.
            abi::SYS_RESTART_SYSCALL => return Ok(Some(Action::Native)),
            abi::SYS_SIGALTSTACK => self.recovery.on_sigaltstack(current, call)?,
            _ => {}
        }
        let usage = match is_queue_call(call.nr, &call.args) {
            true => Use::None,
            false => shm::classify(current, call),
        };
        match recovery::classify(current, call, usage, &self.mm)? {
            Need::Nothing => {}
            Need::Point(replaced) => self.take_point(index, None, replaced)?,
            Need::Log => self.recovery.on_effect(current, call)?,
            Need::Home(why) => return Ok(Some(Action::GoHome(why))),
            Need::Commit(why) => rollback::commit(current, Some(why))?,
        }
        self.task.current(index).collect_signals().map(|()| None)
    }

    /// Takes the point that precedes a request with an effect.
    pub(super) fn log_request(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<Option<Action>> {
        if matches!(
            forward.step,
            Portion::Piece {
                done: 0,
                more: true,
                ..
            }
        ) && self.task.current(index).is_regular_file(call.fd())?
        {
            // A recovery might return a short count.
            return Ok(Some(Action::GoHome(
                "makes a very large transfer under --survive",
            )));
        }
        let effect = Effect::Syscall(SavedRequest::of(forward));
        self.take_point(index, Some(effect), (0, 0))?;
        if self.task.has_journal() {
            forward.request.flags |= LOGGED;
        }
        Ok(None)
    }

    /// Call at a fault in forwarded memory.
    pub(super) fn protect_access(&mut self, index: ThreadIndex) -> io::Result<()> {
        let current = &mut self.task.current(index);
        if current.has_journal() && !current.is_leaving() && shm::is_store(current)? {
            current.thread_mut().mark_stopped();
            self.take_point(index, Some(Effect::Store), (0, 0))?;
        }
        Ok(())
    }

    pub(super) fn take_point_if_due(&mut self) -> io::Result<()> {
        let is_due = self.recovery.is_due(&self.task, &self.cpu) && !self.task.is_stopped();
        match self.task.idle_thread().filter(|_| is_due) {
            Some(index) => self.take_point(index, None, (0, 0)),
            None => Ok(()),
        }
    }

    /// Does nothing without a journal. The thread's deputy must be idle.
    pub(in crate::guest) fn take_point(
        &mut self,
        index: ThreadIndex,
        effect: Option<Effect>,
        replaced: Range,
    ) -> io::Result<()> {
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
            return Ok(());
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
            .take_point(current, (&mut self.mm, &self.cpu), effect, replaced)
    }
}
