//! Mailboxes (`direct_communication(7)`). The host implements them; the deputy holds placeholder
//! pipes.

mod delegation;
pub(super) mod lookup;
mod migration;
mod open;
mod placeholder;
mod transfer;
mod transport;
mod worker;

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::guest::host::Syscall;
use crate::guest::ipc::connection::PolledConnection;
use crate::guest::ipc::mailbox::migration::Rendezvous;
use crate::guest::ipc::mailbox::transport::Transport;
use crate::guest::ipc::{Served, served};
use crate::guest::task::{Action, Current, Task, Wait};
use crate::sys::abi::{self, EINVAL};
use crate::sys::ids::Fd;
use crate::sys::poll::Source;
use crate::syscall::Change;
use crate::wire::mail::Plug;

/// Syscalls that no other process can observe, and that need not wait for delivery.
const UNOBSERVABLE: [u64; 13] = [
    abi::SYS_RT_SIGRETURN,
    abi::SYS_RT_SIGACTION,
    abi::SYS_RT_SIGPROCMASK,
    abi::SYS_SIGALTSTACK,
    abi::SYS_MMAP,
    abi::SYS_MUNMAP,
    abi::SYS_MPROTECT,
    abi::SYS_MREMAP,
    abi::SYS_MADVISE,
    abi::SYS_BRK,
    abi::SYS_FUTEX,
    abi::SYS_NANOSLEEP,
    abi::SYS_CLOCK_NANOSLEEP,
];

/// The open file description of a mailbox, or of a connection to one.
#[derive(Clone, Copy)]
struct MailFile {
    role: Plug,
    nonblocking: bool,
    /// The bytes in its placeholder pipe, if known.
    level: Option<u16>,
    /// How often that level was set.
    generation: u16,
    /// Another process may have it open.
    is_shared: bool,
}

impl MailFile {
    fn is_outgoing(&self) -> bool {
        matches!(self.role, Plug::To(_))
    }
}

#[derive(Default)]
pub struct Mailboxes {
    /// Created on first use.
    transport: Option<Arc<Transport>>,
    /// By the inode of the placeholder pipe.
    files: BTreeMap<u64, MailFile>,
    /// The address of the program's receive conditions, or 0.
    filter: u64,
    /// A thread may be polling the placeholders at home.
    is_polled: bool,
    epoll_watches_outgoing: bool,
    rendezvous: Rendezvous,
    /// The warden has a copy of the state.
    is_parked: bool,
}

impl Mailboxes {
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    fn file(&self, task: &Task, fd: Fd) -> Option<MailFile> {
        self.files.get(&task.fds().get(fd).mail()?).copied()
    }

    fn file_mut(&mut self, task: &Task, fd: Fd) -> Option<&mut MailFile> {
        self.files.get_mut(&task.fds().get(fd).mail()?)
    }

    fn is_outgoing(&self, task: &Task, fd: Fd) -> bool {
        self.file(task, fd).is_some_and(|file| file.is_outgoing())
    }

    /// The fds of the guest's own mailbox.
    pub fn own_fds(&self, task: &Task) -> Vec<Fd> {
        let fds = task.fds().mail_fds().map(|(fd, _)| fd);
        fds.filter(|fd| self.file(task, *fd).is_some_and(|file| !file.is_outgoing()))
            .collect()
    }

    pub fn is_delivered(&self) -> bool {
        self.transport
            .as_ref()
            .is_none_or(|transport| transport.is_delivered())
    }

    pub(super) fn on_fd(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        inode: u64,
    ) -> io::Result<Served> {
        let Some(&file) = self.files.get(&inode) else {
            return self.before_syscall(current, call);
        };
        Ok(served(match call.nr {
            abi::SYS_READ | abi::SYS_READV | abi::SYS_WRITE | abi::SYS_WRITEV => {
                return self.transfer(current, call, file);
            }
            abi::SYS_FCNTL if call.args[1] == abi::F_GETFL => {
                let status = if file.nonblocking { abi::O_NONBLOCK } else { 0 };
                Action::Reply(i64::from(file.is_outgoing()) | status as i64)
            }
            abi::SYS_FCNTL if call.args[1] == abi::F_SETFL => {
                self.set_nonblocking(current, call.fd(), call.args[2] & abi::O_NONBLOCK != 0);
                Action::Reply(0)
            }
            abi::SYS_IOCTL => match self.await_delivery(current, call) {
                Some(action) => action,
                None => return self.ioctl(current, call, file),
            },
            _ => Action::error(EINVAL),
        }))
    }

    /// Opens mailbox paths, and orders any other syscall after the messages that were sent.
    pub(super) fn before_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Served> {
        if let Some(result) = self.open(current, call)? {
            return Ok(served(Action::Reply(result)));
        }
        if self.is_empty() {
            return Ok(None);
        }
        if !UNOBSERVABLE.contains(&call.nr)
            && let Some(action) = self.await_delivery(current, call)
        {
            return Ok(served(action));
        }
        self.before_poll(current, call).map(|()| None)
    }

    /// Blocks a syscall that another process could observe until sent messages have arrived.
    pub fn await_delivery(&mut self, current: &Current, call: &Syscall) -> Option<Action> {
        (!self.is_delivered()).then(|| {
            self.rendezvous.begin();
            let restart = current.thread().code_before(call);
            Action::Block(Wait::Mailbox { restart })
        })
    }

    fn set_nonblocking(&mut self, task: &Task, fd: Fd, nonblocking: bool) {
        if let Some(file) = self.file_mut(task, fd) {
            file.nonblocking = nonblocking;
        }
    }

    fn block(&mut self, restart: i64) -> Served {
        self.rendezvous.begin();
        served(Action::Block(Wait::Mailbox { restart }))
    }

    /// Readable when the worker has something for the event loop.
    pub fn source(&self) -> Source {
        self.transport
            .as_ref()
            .map_or(Source::NONE, |transport| transport.events.source())
    }

    /// The connections that the event loop polls itself.
    pub fn connections(&self) -> Vec<PolledConnection> {
        self.transport
            .as_ref()
            .map_or_else(Vec::new, |transport| transport.state().polled())
    }

    /// Handles events and requeues blocked syscalls. Returns whether delegated sockets are needed
    /// back.
    pub fn on_events(&mut self, task: &mut Task, is_woken: bool, ready: &[Source]) -> bool {
        let Some(transport) = &self.transport else {
            return false;
        };
        if is_woken {
            transport.events.acknowledge();
        }
        transport.receive(ready);
        let mut state = transport.state();
        let signals = state
            .reception
            .mailbox
            .as_ref()
            .is_some_and(|mailbox| mailbox.flags.signals());
        let (has_message, has_replies) = (
            std::mem::take(&mut state.has_events),
            state.reception.has_words(),
        );
        drop(state);
        if has_message {
            self.rendezvous.complete();
            if signals || self.is_polled {
                self.wake_pollers(task, signals);
            }
        }
        task.retry_blocked(|wait| matches!(wait, Wait::Mailbox { .. }));
        has_message || has_replies
    }

    /// Releases what a syscall has closed. Returns true if a process on its home node no longer
    /// needs a host.
    pub fn on_fd_change(&mut self, task: &Task, change: &Change) -> bool {
        if self.is_empty() || *change == Change::Sent {
            return false;
        }
        self.release_closed(task);
        let precedes_exec = matches!(change, Change::Closed(range) if range.start() < range.end());
        self.is_empty() && task.host().node() == task.home().node && !precedes_exec
    }

    fn release_closed(&mut self, task: &Task) {
        let open: HashSet<u64> = task.fds().mail_fds().map(|(_, inode)| inode).collect();
        let (kept, closed): (_, BTreeMap<_, _>) = std::mem::take(&mut self.files)
            .into_iter()
            .partition(|(inode, _)| open.contains(inode));
        self.files = kept;
        let Some(transport) = &self.transport else {
            return;
        };
        for file in closed.values() {
            match file.role {
                Plug::Mailbox(_) => {
                    transport.state().close_mailbox();
                    self.filter = 0;
                }
                _ if self.files.values().any(|other| other.role == file.role) => {}
                Plug::To(to) => transport.state().disconnect(to),
            }
        }
        if self.is_empty() {
            self.shut_down(None);
        }
    }

    pub(super) fn shut_down(&mut self, destination: Option<Ipv4Addr>) {
        if let Some(transport) = self.transport.take() {
            transport.close(destination);
        }
    }
}
