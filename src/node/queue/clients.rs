//! Connections to the queue socket. Each carries one request and one reply.

use std::collections::HashMap;
use std::io;

use mio::Token;
use mio::net::{UnixListener, UnixStream};

use super::connection::{Connection, Poller};
use crate::sys::limits::{self, RLIMIT_NOFILE};
use crate::sys::{socket, unix};
use crate::wire::extension::Incoming;
use crate::wire::frame::LIMIT_BEFORE_AUTH;
use crate::wire::queue::ext::RequestExt;
use crate::wire::queue::{Caller, Reply, Request};

/// Long replies that one user may leave unread. The oldest is dropped to bound mosd's memory.
const MAX_UNREAD: usize = 64;

/// The process at the other end of a connection.
#[derive(Clone, Copy)]
pub struct Requester {
    pub token: Token,
    pub pid: i32,
    pub caller: Caller,
}

pub enum Event {
    Request(Requester, Request),
    Extension(Requester, RequestExt),
    Closed(Requester),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Reading,
    Pending,
    Replying,
}

struct Client {
    connection: Connection<UnixStream>,
    requester: Requester,
    phase: Phase,
}

pub struct Clients {
    listener: UnixListener,
    clients: HashMap<Token, Client>,
    /// The descriptors that connections may use. The rest is left for migration.
    capacity: usize,
}

fn is_admin(uid: u32) -> bool {
    uid == 0 || uid == unix::euid()
}

impl Clients {
    pub fn new(listener: UnixListener, poller: &mut Poller) -> io::Result<Clients> {
        poller.watch(&listener)?;
        let capacity = limits::own(RLIMIT_NOFILE)?.0 as usize / 8 * 7;
        Ok(Clients {
            listener,
            clients: HashMap::new(),
            capacity,
        })
    }

    /// Leaves some connections for `mosq` and `moskillall` when the queue is full.
    pub fn max_jobs(&self) -> usize {
        self.capacity / 7 * 6
    }

    pub fn accept(&mut self, poller: &mut Poller) {
        while let Ok((stream, _)) = self.listener.accept() {
            let (Ok(peer), Ok(token)) = (socket::peer(&stream), poller.watch(&stream)) else {
                continue;
            };
            let caller = Caller {
                uid: peer.uid,
                is_admin: is_admin(peer.uid),
            };
            let client = Client {
                connection: Connection::new(stream, LIMIT_BEFORE_AUTH),
                requester: Requester {
                    token,
                    pid: peer.pid,
                    caller,
                },
                phase: Phase::Reading,
            };
            self.clients.insert(token, client);
            if self.clients.len() > self.capacity && !caller.is_admin {
                let why = "mosd has too many queue connections; try again later";
                self.reply(token, &Reply::Unavailable(why.into()));
            }
        }
    }

    /// Serves a descriptor that is ready, if it is a client's.
    pub fn ready(&mut self, token: Token) -> Option<Event> {
        let client = self.clients.get_mut(&token)?;
        let requester = client.requester;
        if client.phase == Phase::Replying {
            self.flush(token);
            return None;
        }
        let mut event = None;
        loop {
            match client.connection.receive_any() {
                Ok(None) => return event,
                Ok(Some(request)) if client.phase == Phase::Reading => {
                    client.phase = Phase::Pending;
                    event = Some(match request {
                        Incoming::Base(request) => Event::Request(requester, request),
                        Incoming::Extension(request) => Event::Extension(requester, request),
                    });
                }
                _ => break,
            }
        }
        // Without a reply, a client that is still there would repeat its request forever.
        let why = "the request is too long, or mosd is a different version";
        self.reply(token, &Reply::Failed(why.into()));
        Some(Event::Closed(requester))
    }

    /// Sends the reply, and then closes the connection.
    pub fn reply(&mut self, token: Token, reply: &Reply) {
        let Some(client) = self.clients.get_mut(&token) else {
            return;
        };
        let caller = client.requester.caller;
        client.phase = Phase::Replying;
        client.connection.push(reply);
        self.flush(token);
        if self.clients.contains_key(&token) {
            let is_unread =
                |it: &&Client| it.phase == Phase::Replying && it.requester.caller == caller;
            let unread = self
                .clients
                .values()
                .filter(is_unread)
                .map(|it| it.requester.token);
            if unread.clone().count() > MAX_UNREAD
                && let Some(oldest) = unread.min()
            {
                self.clients.remove(&oldest);
            }
        }
    }

    fn flush(&mut self, token: Token) {
        if let Some(client) = self.clients.get_mut(&token)
            && client.connection.flush().unwrap_or(true)
        {
            self.clients.remove(&token);
        }
    }
}
