//! Communication between hosts that bypasses the home node: mailboxes and direct streams.
//!
//! - Sent messages are delivered before any syscall that another process could observe.
//! - A direct stream ends before any syscall on it other than I/O and polling. Its unread data
//!   returns to the kernel object at home.
//!
//! Streams therefore end before fork, exec and migration. A child inherits connections to
//! mailboxes, but not the mailbox. Messages migrate with the process, or are parked at home on exec
//! and on a return home.

mod connection;
mod mailbox;
mod stream;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use crate::guest::fastpath::{
    ControlBlock, Delegation, Endpoint, FastPath, IoOutcome, SocketOwner, SocketState,
};
use crate::guest::host::Syscall;
use crate::guest::ipc::mailbox::Mailboxes;
use crate::guest::ipc::stream::Streams;
use crate::guest::task::{Action, Current, Descriptor, Freshness, Server, Task};
use crate::wire::shortcut::Key;

pub use connection::PolledConnection;
pub use stream::link::{DirectStream, IDLE_TIMEOUT, PIPE_BUF};
pub use stream::links::Links;

/// What a syscall has revealed to the program.
#[derive(Clone, Copy)]
pub enum Revealed {
    Nothing,
    Stream(Key),
    Anything,
}

impl Revealed {
    /// Adds an event on a stream, or else at home.
    fn and(self, key: Option<Key>) -> Revealed {
        match (self, key) {
            (Revealed::Nothing, Some(key)) => Revealed::Stream(key),
            (Revealed::Stream(own), Some(key)) if own == key => self,
            _ => Revealed::Anything,
        }
    }

    /// Corrects the task's freshness after the reply, which assumes [`Revealed::Anything`].
    pub fn record(self, task: &mut Task, before: Freshness) {
        match self {
            Revealed::Nothing => task.set_freshness(before),
            Revealed::Stream(key) => task.set_freshness(before.by(key, Instant::now())),
            Revealed::Anything => {}
        }
    }
}

/// The outcome of an IPC syscall, or `None` if the syscall is for another subsystem.
pub type Served = Option<(IoOutcome, Revealed)>;

fn served(action: Action) -> Served {
    Some((IoOutcome::Other(action), Revealed::Anything))
}

#[derive(Default)]
pub struct Ipc {
    mailboxes: Mailboxes,
    streams: Streams,
}

impl Ipc {
    /// The control endpoint, which survives exec, keeps serving the same links.
    pub fn on_exec(&mut self) -> Ipc {
        Ipc {
            streams: std::mem::take(&mut self.streams),
            mailboxes: Mailboxes::default(),
        }
    }

    pub fn mailboxes(&mut self) -> &mut Mailboxes {
        &mut self.mailboxes
    }

    pub fn streams(&self) -> &Streams {
        &self.streams
    }

    /// Serves a syscall on an IPC fd, or prepares the home node for any other. Updates `server`
    /// if a stream starts or ends.
    pub fn on_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        server: &mut Server,
        fastpath: &mut FastPath,
    ) -> io::Result<Served> {
        if let Server::Mailbox(inode) = *server {
            return self.mailboxes.on_fd(current, call, inode);
        }
        let served = match self.mailboxes.before_syscall(current, call)? {
            None => self.streams.on_syscall(current, call, server, fastpath)?,
            served => served,
        };
        if let (None, Server::Stream(_)) = (&served, *server) {
            *server = current.fds().server(call.nr, &call.args);
        }
        Ok(served)
    }

    /// Delivers what the guest has sent, and tells senders where it has migrated.
    pub fn shut_down(&mut self, destination: Option<Ipv4Addr>) {
        self.streams.links().abandon();
        self.mailboxes.shut_down(destination);
    }
}

impl SocketOwner for Ipc {
    fn delegate(
        &self,
        descriptor: &Descriptor,
        block: &Arc<ControlBlock>,
        used: Vec<std::ops::Range<u64>>,
        is_spinning: bool,
    ) -> Option<Delegation> {
        match descriptor.stream() {
            Some(key) => self.streams.links().get(key)?.delegate(used, is_spinning),
            None => self.mailboxes.delegate(descriptor.mail()?, block, used),
        }
    }

    fn reclaim(&self, endpoint: Endpoint, state: &SocketState, block: &ControlBlock) {
        match endpoint {
            Endpoint::Stream(key) => self.streams.links().reclaim(key, state, block),
            _ => self.mailboxes.reclaim(endpoint, state),
        }
    }

    fn needs_sockets(&self) -> bool {
        self.streams.links().has_ended()
    }

    fn on_activity(&self) {
        self.mailboxes.keep_polling();
    }

    fn deadline(&self, task: &Task, other: Instant) -> Instant {
        let migration = self
            .mailboxes
            .delays_migration_until()
            .filter(|_| task.migration().has_postponed());
        self.streams
            .deadline(task)
            .into_iter()
            .chain(migration)
            .fold(other, Instant::min)
    }
}
