//! Takes sockets back from the guest.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::guest::fastpath::FastPath;
use crate::guest::fastpath::control_block::ControlBlock;
use crate::guest::fastpath::delegate::{SocketOwner, may_delegate};
use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::{Action, Current, Freshness, Task, ThreadIndex, padded};
use crate::migrate::tracee;
use crate::sys::ids::Fd;
use crate::sys::lane::{self, Snapshot, Spot};
use crate::sys::status::{EVENT_SECCOMP, Status};
use crate::sys::{abi, bypass};
use crate::wire::channel::{INLINE_IN, Request};

/// The documented `MOS_LOG` filter for in-guest socket I/O.
const LOG_TARGET: &str = "mos::guest::traffic";

impl FastPath {
    /// Reclaims all sockets. Answers a request for more credit, or a write that the guest had
    /// started.
    pub fn on_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        owner: &dyn SocketOwner,
        deadline: Instant,
    ) -> io::Result<Option<Action>> {
        let renews =
            call.nr == lane::RENEW && lane::spot(current.stub(), call.ip()) != Spot::Outside;
        if call.nr == abi::SYS_EPOLL_CTL {
            self.burst.spin.forget_set();
        } else if !renews && !lane::CALLS.contains(&call.nr) && !lane::WAITS.contains(&call.nr) {
            self.end_burst();
        }
        self.may_have_faulted = false;
        let Some(block) = self.active_block() else {
            return Ok(None);
        };
        let snapshot = block.snapshot(self.delegated.len())?;
        // If the old credit allowed no progress, new credit would not either.
        let gets_credit = renews
            && self
                .index_of(call.fd())
                .is_some_and(|index| snapshot.moved(index) > 0);
        if gets_credit {
            self.on_credit_exhausted(&snapshot);
        }
        let written = self.reclaim(current, &block, &snapshot, owner)?;
        if gets_credit && may_delegate(current, owner, deadline) {
            ignore_esrch(self.delegate(current, call, &block, owner, deadline))?;
        }
        let index = self
            .index_of(call.fd())
            .filter(|_| current.patches().is_permitted(call.fd()));
        let record = renews.then(|| index.map_or(0, |index| block.address_of(index)));
        Ok(written
            .or(record)
            .map(|result| Action::Reply(result as i64)))
    }

    /// Reclaims all sockets, and moves a stopped thread back to the program's own code.
    pub fn on_stop(
        &mut self,
        current: &mut Current,
        status: Status,
        owner: &dyn SocketOwner,
    ) -> io::Result<()> {
        let tid = current.tid();
        if current.patches().thread() != Some(tid) {
            return Ok(());
        }
        let keeps_patches = self.is_reclaiming()
            && matches!(status, Status::Event(..))
            && current.migration().is_idle()
            && !current.is_stopped();
        let mut regs = tracee::regs(tid.0)?;
        current.patches().rewind(&mut regs);
        if let Some(block) = self.block.clone() {
            let mut snapshot = block.snapshot(self.delegated.len())?;
            let spot = lane::spot(current.stub(), regs.rip);
            if snapshot.put_aside(&mut regs, spot, current.stub() + lane::BOARD) {
                current.thread_mut().set_was_blocked(true);
            }
            self.may_have_faulted |= spot != Spot::Outside;
            if let Some(written) = self.reclaim(current, &block, &snapshot, owner)? {
                snapshot.end_call(&mut regs, written);
            }
        }
        tracee::set_regs(tid.0, &regs)?;
        if !keeps_patches {
            current.patches().remove()?;
        }
        Ok(())
    }

    /// Whether to ignore a memory fault. One of the program's own will recur.
    pub fn take_spurious_fault(&mut self) -> bool {
        std::mem::take(&mut self.may_have_faulted)
    }

    /// Reclaims the sockets of a dead or dying guest, so that what it sent is still delivered.
    pub fn shut_down(&mut self, task: &mut Task, owner: &dyn SocketOwner) -> io::Result<()> {
        let Some(block) = self.active_block() else {
            return Ok(());
        };
        let current = &mut task.current(task.patched_thread().unwrap_or(ThreadIndex::FIRST));
        let tid = current.tid();
        let mut is_alive = tracee::interrupt(tid.0).is_ok();
        // A thread in an intercepted syscall does not stop.
        while is_alive && current.host().next_syscall(current.inbox(), tid)?.is_none() {
            match tracee::wait_nohang(tid.0)? {
                Some(Status::Event(EVENT_SECCOMP, _)) => break,
                Some(status)
                    if !status.is_end() && self.on_stop(current, status, owner).is_ok() =>
                {
                    return Ok(());
                }
                Some(_) => is_alive = false,
                None => {}
            }
        }
        if !is_alive {
            self.on_guest_died();
        }
        self.reclaim(
            current,
            &block,
            &block.snapshot(self.delegated.len())?,
            owner,
        )
        .map(drop)
    }

    /// Whether sockets are delegated. The host must do nothing slow meanwhile.
    pub fn is_active(&self) -> bool {
        !self.delegated.is_empty()
    }

    fn active_block(&self) -> Option<Arc<ControlBlock>> {
        self.block.as_ref().filter(|_| self.is_active()).cloned()
    }

    /// Returns the result of a write that the guest had started.
    fn reclaim(
        &mut self,
        task: &mut Task,
        block: &ControlBlock,
        snapshot: &Snapshot,
        owner: &dyn SocketOwner,
    ) -> io::Result<Option<u64>> {
        let mut written = None;
        for (socket, state) in self.take_states(block, snapshot, task.live_tid()) {
            let (pid, sent, read) = (task.home_pid(), state.tally.sent.text(), state.tally.text);
            log::trace!(
                target: LOG_TARGET,
                "process {pid} has sent {sent} bytes and received {read} on a delegated socket"
            );
            written = written.or(state.tally.written);
            owner.reclaim(socket.endpoint, &state, block);
            for fd in socket.fds {
                ignore_esrch(task.patches().revoke(fd))?;
            }
            task.set_freshness(Freshness::at(Instant::now()));
        }
        ignore_esrch(task.patches().revoke(Fd(bypass::WAITS))).map(|()| written)
    }

    /// Interrupts the guest in order to reclaim its sockets.
    pub fn revoke(&mut self, task: &mut Task) -> io::Result<()> {
        match task.patched_thread() {
            Some(index) if self.begin_reclaim() => task.current(index).thread().interrupt(),
            _ => Ok(()),
        }
    }

    pub fn run_timers(&mut self, task: &mut Task, owner: &dyn SocketOwner) -> io::Result<()> {
        let Some(block) = self.active_block() else {
            return Ok(());
        };
        if owner.needs_sockets() {
            self.revoke(task)?;
        }
        if self.timeout() == Some(Duration::ZERO) {
            match self.check(&block.snapshot(self.delegated.len())?) && self.renew_poll(task)? {
                true => owner.on_activity(),
                false => self.revoke(task)?,
            }
        }
        Ok(())
    }

    /// Polls at home for a spinning guest, which is much cheaper than stopping it. Returns false on
    /// an event.
    fn renew_poll(&mut self, task: &mut Task) -> io::Result<bool> {
        let (Some(set), Some(index)) = (self.delegated_poll(), task.patched_thread()) else {
            return Ok(true);
        };
        let (now, fds, mut current) = (Instant::now(), set.at_home(), task.current(index));
        let input: Vec<u8> = fds.iter().flat_map(|fd| fd.to_le_bytes()).collect();
        let request = Request {
            nr: abi::SYS_POLL,
            args: padded([current.deputy().base + INLINE_IN, fds.len() as u64]),
            in_len: input.len() as u64,
            ..Request::default()
        };
        let is_idle = fds.is_empty() || current.deputy().rpc_briefly(&request, &input)? == Some(0);
        Ok(is_idle && self.confirm_poll(now))
    }
}
