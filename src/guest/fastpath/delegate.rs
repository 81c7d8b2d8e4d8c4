//! Delegates sockets after a syscall that the guest could have executed on one.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Instant;

use super::GuestSocket;
use crate::guest::fastpath::control_block::ControlBlock;
use crate::guest::fastpath::spin::PollSet;
use crate::guest::fastpath::{Delegation, Endpoint, FastPath, SocketState};
use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::{Action, Current, Descriptor, Patches, Task};
use crate::sys::abi::{self, SIG_IGN};
use crate::sys::ids::Fd;
use crate::sys::{bypass, ktls, lane, limits};

/// The subsystem that owns the sockets.
pub trait SocketOwner {
    /// Hands over the socket behind an fd, if it is eligible. `used` are the allocated parts of the
    /// send log.
    fn delegate(
        &self,
        descriptor: &Descriptor,
        block: &Arc<ControlBlock>,
        used: Vec<std::ops::Range<u64>>,
        is_spinning: bool,
    ) -> Option<Delegation>;
    fn reclaim(&self, endpoint: Endpoint, state: &SocketState, block: &ControlBlock);
    /// Whether a peer has ended a connection.
    fn needs_sockets(&self) -> bool;
    /// The guest is still using its sockets.
    fn on_activity(&self);
    /// The earlier of `other` and the owner's next timer.
    fn deadline(&self, task: &Task, other: Instant) -> Instant;
}

/// How the host has served an IPC syscall.
pub enum IoOutcome {
    Transfer(i64),
    /// With a set if the guest could answer the same poll itself.
    Poll(i64, Option<PollSet>),
    Other(Action),
}

impl FastPath {
    /// Whether the control block takes up address space in the guest.
    pub fn is_mapped(&self) -> bool {
        self.block.is_some()
    }

    /// The block's fd has the number of a channel, which the program may now reuse.
    pub fn on_thread_exit(&mut self) {
        self.block_fd = None;
    }

    /// Completes an IPC syscall, and delegates sockets until `deadline` if the guest is busy.
    pub fn complete(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        outcome: IoOutcome,
        owner: &dyn SocketOwner,
        deadline: Instant,
    ) -> io::Result<Action> {
        let (stub, fd) = (current.stub(), call.fd());
        let (result, delegates) = match outcome {
            IoOutcome::Other(action) => return Ok(action),
            IoOutcome::Transfer(result @ 1..)
                if lane::CALLS.contains(&call.nr) && (0..bypass::WAITS).contains(&fd.0) =>
            {
                let is_due = self.count(result as u64, current.fds().get(fd).stream().is_some())
                    && may_delegate(current, owner, deadline);
                if is_due && current.patches().patch(stub, call) {
                    self.add_fd(fd);
                }
                (
                    result,
                    is_due && current.patches().is_patched() && !self.burst.used.is_empty(),
                )
            }
            IoOutcome::Transfer(result) => {
                self.end_burst();
                (result, false)
            }
            IoOutcome::Poll(result @ 0.., Some(set)) if lane::WAITS.contains(&set.nr) => {
                let is_due =
                    self.count_poll(set, result > 0) && may_delegate(current, owner, deadline);
                (result, is_due && current.patches().patch(stub, call))
            }
            IoOutcome::Poll(result, _) => {
                self.burst.spin.forget_set();
                (result, false)
            }
        };
        if delegates {
            let Some(block) = self.block.clone() else {
                return self.map_block(current, call, result);
            };
            ignore_esrch(self.delegate(current, call, &block, owner, deadline))?;
        }
        Ok(Action::Reply(result))
    }

    fn map_block(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        result: i64,
    ) -> io::Result<Action> {
        self.is_unavailable = true;
        if limits::of(current.pid().0, limits::RLIMIT_AS).is_ok_and(|(soft, _)| soft < u64::MAX) {
            return Ok(Action::Reply(result));
        }
        let install = |block: ControlBlock| Ok((current.add_fd(call, block.as_fd())?, block));
        let Ok((fd, block)) = ControlBlock::new(current.stub()).and_then(install) else {
            return Ok(Action::Reply(result));
        };
        if !current.stop_in(call)? {
            return Ok(Action::Pending);
        }
        let (address, len) = (current.stub() + lane::BOARD, lane::BOARD_LEN);
        let prot = abi::PROT_READ | abi::PROT_WRITE;
        let flags = abi::MAP_SHARED | abi::MAP_FIXED_NOREPLACE;
        let mapped = current.inject(abi::SYS_MMAP, [address, len, prot, flags, fd.arg()]);
        current.inject(abi::SYS_CLOSE, [fd.arg()])?;
        if mapped.is_ok() {
            current.inject(abi::SYS_MADVISE, [address, len, abi::MADV_DONTFORK])?;
            (self.block, self.is_unavailable) = (Some(Arc::new(block)), false);
        }
        Ok(Action::Resume(result))
    }

    /// Delegates the eligible sockets of the present burst.
    pub(super) fn delegate(
        &mut self,
        task: &mut Task,
        call: &Syscall,
        block: &Arc<ControlBlock>,
        owner: &dyn SocketOwner,
        deadline: Instant,
    ) -> io::Result<()> {
        let block_fd = self.install_block(task, call, block);
        let (set, validity) = self
            .burst
            .spin
            .delegable()
            .map(|(set, validity)| (set.clone(), validity))
            .unzip();
        let mut used = self.burst.used.clone();
        let entries = set.iter().flat_map(|set| &set.entries);
        used.extend(entries.filter_map(|(_, fd)| fd.filter(|fd| fd.0 < bypass::WAITS)));
        used.sort_unstable();
        used.dedup();
        while let Some(fd) = used.pop().filter(|_| self.delegated.len() < lane::LANES) {
            let descriptor = task.fds().get(fd);
            let Some((endpoint, terms, socket)) =
                owner.delegate(&descriptor, block, self.logs(), self.is_spinning())
            else {
                continue;
            };
            let fds: Vec<Fd> = used
                .extract_if(.., |other| {
                    task.fds().get(*other).has_same_kind(&descriptor)
                })
                .chain([fd])
                .collect();
            let index = self.delegated.len();
            self.delegated.push(GuestSocket {
                fds: fds.clone(),
                endpoint,
                terms,
            });
            let is_encrypted = ktls::is_active(&socket);
            // A stream's data does not stay in the log, so it cannot be sent without a copy.
            block.write_record(
                index,
                &terms,
                fd,
                block_fd.filter(|_| descriptor.mail().is_some() && !is_encrypted),
            )?;
            if is_encrypted {
                block.forbid_blocking_sends(index)?;
            }
            if !terms.are_empty() && self.install_socket(task, call, fd, &socket) {
                for fd in fds {
                    task.patches().permit_socket(fd, block.address_of(index))?;
                }
            }
        }
        self.monitor(task.timeout(owner.deadline(task, deadline)), validity);
        if let Some(set) = set
            && !self.delegated.is_empty()
            && let Some(poll) = self.encode_poll(task.patches(), &set, block)
        {
            task.patches()
                .permit_socket(Fd(bypass::WAITS), block.write_poll(&poll)?)?;
        }
        Ok(())
    }

    /// Returns `None` unless the guest can read all streams in the set.
    fn encode_poll(
        &self,
        patches: &Patches,
        set: &PollSet,
        block: &ControlBlock,
    ) -> Option<Vec<u8>> {
        let record = |fd| {
            let index = self.index_of(fd).filter(|_| patches.is_permitted(fd))?;
            (self.delegated[index].terms.receives.count > 0).then(|| block.address_of(index))
        };
        let entry = |(word, fd): &(u64, Option<Fd>)| Some((*word, fd.map_or(Some(0), record)?));
        let entries: Option<Vec<_>> = set.entries.iter().map(entry).collect();
        lane::wait(set.nr, set.epoll.0, &entries?)
    }

    fn install_socket(
        &mut self,
        task: &mut Task,
        call: &Syscall,
        fd: Fd,
        socket: &Arc<TcpStream>,
    ) -> bool {
        let (installed, weak) = (&mut self.burst.installed, Arc::downgrade(socket));
        installed.retain(|(other, its)| *other != fd || its.ptr_eq(&weak));
        if installed.iter().any(|(other, _)| *other == fd) {
            return true;
        }
        let is_installed = task.install_fd(call, socket.as_fd(), fd).is_ok();
        installed.extend(is_installed.then_some((fd, weak)));
        is_installed
    }

    /// Gives a sender of large messages an fd of the block, under a number that the program cannot
    /// have.
    fn install_block(
        &mut self,
        task: &mut Task,
        call: &Syscall,
        block: &ControlBlock,
    ) -> Option<Fd> {
        let is_large = call.nr == abi::SYS_WRITE
            && call.args[2] >= lane::LONG_FRAME
            && task.fds().get(call.fd()).mail().is_some();
        if is_large && self.block_fd.is_none() {
            let fd = task.threads()[0].channel_fd();
            let installed = block
                .make_huge()
                .and_then(|()| task.install_fd(call, block.as_fd(), fd));
            self.block_fd = Some(installed.ok().map(|()| fd));
        }
        self.block_fd.flatten()
    }
}

/// Whether the thread will simply keep running, and the host has nothing else to do.
pub(super) fn may_delegate(current: &Current, owner: &dyn SocketOwner, deadline: Instant) -> bool {
    let thread = current.thread();
    // A bad buffer faults in mos's code, and the kernel would reset a blocked or ignored signal.
    let may_fault =
        |signo| thread.mask() & abi::bit(signo) == 0 && current.sigaction(signo)[0] != SIG_IGN;
    current.may_patch()
        && may_fault(abi::SIGSEGV)
        && may_fault(abi::SIGBUS)
        && current.migration().is_idle()
        && !thread.has_signals()
        && !thread.has_extra_mask()
        && !current.timeout(owner.deadline(current, deadline)).is_zero()
}
