//! Answers the threads that wait in intercepted syscalls, wherever they wait.

use std::io;
use std::os::fd::BorrowedFd;

use super::{GuestListener, Host};
use crate::guest::host::{Inbox, Syscall, ignore_esrch, lock, notified, traced};
use crate::sys::abi::ENOSYS;
use crate::sys::errno::gone;
use crate::sys::ids::{Fd, Pid};
use crate::sys::ptrace::{SeccompStop, Stopped};
use crate::sys::seccomp::Response;

/// Where a thread waits whose notification has been received. Only a host that takes points records it.
#[derive(Clone, Copy)]
pub(super) enum Caller {
    /// In the notification with this ID. The entry of an injected syscall outlasts it.
    Notified(u64),
    /// In a ptrace stop. It belongs to this process.
    Stopped(Pid),
}

impl Host {
    fn caller(&self, tid: Pid) -> Option<Caller> {
        lock(&self.registry).callers.get(&tid).copied()
    }

    /// Must precede the reply, after which the thread may make its next syscall.
    fn take_caller(&self, tid: Pid) -> Option<Caller> {
        let take = || lock(&self.registry).callers.remove(&tid);
        self.takes_points.then(take).flatten()
    }

    /// Makes the registers readable of a thread whose notification has been received, until the host
    /// responds. Does nothing to other threads.
    pub(crate) fn stop_caller(&self, pid: Pid, tid: Pid) -> io::Result<()> {
        if let Some(Caller::Notified(id)) = self.caller(tid)
            && self.listener.is_awaited(id)?
            && notified::stop(&self.listener, tid, id)?
        {
            let callers = &mut lock(&self.registry).callers;
            callers.insert(tid, Caller::Stopped(pid));
        }
        Ok(())
    }

    /// Whether [`Host::stop_caller`] has stopped this thread.
    pub(crate) fn has_stopped_caller(&self, tid: Pid) -> bool {
        matches!(self.caller(tid), Some(Caller::Stopped(_)))
    }

    /// Returns a stopped caller to a notification, and returns its ID.
    fn restart_caller(&self, pid: Pid, call: &Syscall) -> io::Result<u64> {
        let inbox = lock(&self.registry).inboxes.get(&call.tid()).cloned();
        let inbox = inbox.ok_or_else(gone)?;
        let id = notified::restart(pid, &call.notification, &GuestListener(self, &inbox));
        // The syscalls of other threads may have been queued meanwhile.
        inbox.wake();
        id
    }

    /// Completes a syscall. A caller that has died is ignored.
    pub fn respond(&self, call: &Syscall, response: Response) -> io::Result<()> {
        if call.is_traced() {
            return ignore_esrch(traced::respond(call.tid(), response));
        }
        match self.take_caller(call.tid()) {
            Some(Caller::Stopped(pid)) => ignore_esrch(self.resume_caller(pid, call, response)),
            Some(Caller::Notified(id)) => self.listener.send_reliably(id, response).map(drop),
            None => self.listener.send_reliably(call.id(), response).map(drop),
        }
    }

    fn resume_caller(&self, pid: Pid, call: &Syscall, response: Response) -> io::Result<()> {
        let tid = call.tid();
        match response.result() {
            Some(result) => notified::finish(tid, result),
            None if !notified::can_restart(tid)? => notified::finish(tid, -i64::from(ENOSYS)),
            None => {
                let id = self.restart_caller(pid, call)?;
                self.take_caller(tid);
                self.listener.send_reliably(id, response).map(drop)
            }
        }
    }

    pub fn is_awaited(&self, call: &Syscall) -> io::Result<bool> {
        match self.caller(call.tid()) {
            _ if call.is_traced() => Ok(SeccompStop::of(call.tid().0).is_ok()),
            Some(Caller::Stopped(_)) => Ok(Stopped::known(call.tid().0).regs().is_ok()),
            Some(Caller::Notified(id)) => self.listener.is_awaited(id),
            None => self.listener.is_awaited(call.id()),
        }
    }

    /// Installs `file` in the caller as `at`, or under a free fd. `gadget` is the address of a
    /// `syscall` instruction.
    pub fn add_fd(
        &self,
        (inbox, gadget): (&Inbox, u64),
        call: &Syscall,
        file: BorrowedFd<'_>,
        at: Option<Fd>,
    ) -> io::Result<Fd> {
        let at = at.map(|fd| fd.0 as u32);
        let add = |id| self.listener.add_fd(id, file, at, false, false);
        let fd = match self.caller(call.tid()) {
            _ if call.is_traced() => {
                traced::with_notification(call.tid(), gadget, &GuestListener(self, inbox), &add)
            }
            Some(Caller::Stopped(pid)) => add(self.restart_caller(pid, call)?),
            Some(Caller::Notified(id)) => add(id),
            None => add(call.id()),
        };
        fd.map(Fd)
    }
}
