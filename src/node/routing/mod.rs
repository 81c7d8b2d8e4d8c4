//! Passes each established connection to the local process that it is for, or starts that process.
//!
//! A connection for a tree reaches only a warden of the same user and version. A channel token is
//! valid once. Routes end with the connection of the client that registered them, and so with a
//! restart of mosd; connections that were already passed on are unaffected.

mod channels;
pub mod launch;

use std::collections::HashMap;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::time::Instant;

use mio::net::TcpStream;

use crate::node::clients::{Client, ClientId, Clients, Message, Role};
use crate::node::net::{Opener, blocking};
use crate::sys::abi::{EACCES, ESRCH};
use crate::sys::ids::Pid;
use crate::sys::process;
use crate::wire::channel::Token;
use crate::wire::control::FromMosd;
use crate::wire::frame;
use crate::wire::mail::Lead;
use crate::wire::node::Opening;
use crate::wire::release::Release;
use crate::wire::shortcut::Note;
use channels::Channels;

pub struct Routes {
    channels: Channels<TcpStream>,
    /// The warden of each local process that has a mailbox.
    mailbox_wardens: HashMap<Pid, ClientId>,
    /// The host of each mailbox on this node.
    mailbox_hosts: HashMap<Token, ClientId>,
}

impl Routes {
    pub fn new() -> Routes {
        Routes {
            channels: Channels::new(),
            mailbox_wardens: HashMap::new(),
            mailbox_hosts: HashMap::new(),
        }
    }

    pub fn expect_channel(&mut self, owner: ClientId, token: String) -> Option<Message> {
        match self.channels.expect(owner, token.clone(), Instant::now()) {
            Ok(stream) => pass_channel(owner, token, stream?),
            Err(why) => Some(Message::error(owner, why)),
        }
    }

    pub fn on_channel(&mut self, token: Token, stream: TcpStream) -> Option<Message> {
        let (owner, token, stream) = self.channels.arrive(token, stream, Instant::now())?;
        pass_channel(owner, token, stream)
    }

    pub fn set_mailbox_warden(&mut self, pid: Pid, warden: ClientId) {
        self.mailbox_wardens.insert(pid, warden);
    }

    pub fn set_mailbox_host(&mut self, token: Token, host: ClientId) {
        self.mailbox_hosts.insert(token, host);
    }

    /// Routes user `uid`'s lookup of a mailbox to the warden of `pid`.
    pub fn on_mailbox_lookup(
        &self,
        mut stream: TcpStream,
        pid: Pid,
        mut opening: Opening,
        uid: u32,
    ) -> io::Result<Option<Message>> {
        let Some(warden) = self.mailbox_wardens.get(&pid) else {
            let errno = if process::exists(pid.0) {
                EACCES
            } else {
                ESRCH
            };
            stream.write_all(&frame::to_frame(&Lead::Nobody { errno }))?;
            return Ok(None);
        };
        if let Opening::Letters { from, .. } = &mut opening {
            // Only the authenticated uid counts.
            from.uid = uid;
        }
        Ok(Some(pass(*warden, opening, blocking(stream)?)))
    }

    /// Routes a sender to a mailbox. If there is none, the sender repeats its lookup.
    pub fn on_mailbox_sender(&self, token: &Token, stream: TcpStream) -> Option<Message> {
        let host = *self.mailbox_hosts.get(token)?;
        Some(Message::new(host, FromMosd::Enters).with_fd(blocking(stream).ok()?))
    }

    pub fn on_disconnect(&mut self, client: ClientId) {
        self.channels.on_disconnect(client);
        self.mailbox_wardens.retain(|_, warden| *warden != client);
        self.mailbox_hosts.retain(|_, host| *host != client);
    }

    pub fn expire(&mut self, now: Instant) {
        self.channels.expire(now);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.channels.next_deadline()
    }
}

fn pass_channel(owner: ClientId, token: String, stream: TcpStream) -> Option<Message> {
    let fd = blocking(stream).inspect_err(|error| log::warn!("channel lost: {error}"));
    Some(Message::new(owner, FromMosd::Channel { token }).with_fd(fd.ok()?))
}

/// The message that passes a connection to a warden.
pub fn pass(warden: ClientId, opening: Opening, fd: OwnedFd) -> Message {
    Message::new(warden, FromMosd::Arrived { opening }).with_fd(fd)
}

/// The warden of `tree`, if it has the opener's user and version.
pub fn warden_for(clients: &Clients, tree: u64, opener: Opener) -> Option<ClientId> {
    let role = Role::Warden { tree };
    let (id, warden) = clients.iter().find(|(_, client)| client.role() == role)?;
    (warden.peer().uid == opener.uid && warden.release() == opener.release).then_some(id)
}

/// A user's wardens that share mosd's version and pid namespace.
pub fn wardens_of(clients: &Clients, uid: u32) -> Vec<ClientId> {
    let matches = |it: &Client| {
        it.is_warden() && it.peer().uid == uid && it.release() == Release::This && !it.is_nested()
    };
    clients.select(matches).collect()
}

/// Forwards a warden's note to the other wardens of its user.
pub fn broadcast(clients: &Clients, from: ClientId, uid: u32, note: Note) -> Vec<Message> {
    let (wardens, body) = (wardens_of(clients, uid), FromMosd::Note(note));
    if !wardens.contains(&from) {
        return Vec::new();
    }
    let others = wardens.into_iter().filter(|warden| *warden != from);
    others.map(|to| Message::new(to, body.clone())).collect()
}
