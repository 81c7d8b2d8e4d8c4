//! The event loop. It never blocks on a client, and bounds the connections and memory that slow
//! clients can hold: at either limit, the connection that has been idle longest is closed.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::rc::Rc;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};

use super::http::{MAX_REQUEST, Response};
use super::site::Site;

const LISTENER: Token = Token(0);
const MAX_CONNECTIONS: usize = 256;
/// The total size of the bodies being sent. A single body may exceed it.
const MAX_BUFFERED: usize = 24 << 20;
/// The time allowed for the whole request, and between two successful writes.
const TIMEOUT: Duration = Duration::from_secs(15);
const MAX_DISCARDED: usize = 1 << 20;

enum Phase {
    Reading(Vec<u8>),
    Writing {
        response: Response,
        sent: usize,
    },
    /// Closing a socket with unread input would reset the connection and lose the response.
    Draining {
        discarded: usize,
    },
}

struct Connection {
    token: Token,
    stream: TcpStream,
    phase: Phase,
    last_progress: Instant,
}

impl Connection {
    /// Returns whether the connection stays open.
    fn advance(&mut self, site: &mut Site) -> bool {
        loop {
            match self.step(site) {
                Ok(true) => {}
                Ok(false) => return false,
                Err(error) => return error.kind() == ErrorKind::WouldBlock,
            }
        }
    }

    /// Performs one read or write. Returns false when the connection is finished.
    fn step(&mut self, site: &mut Site) -> io::Result<bool> {
        let mut buffer = [0; MAX_REQUEST];
        match &mut self.phase {
            Phase::Reading(input) => {
                let count = self.stream.read(&mut buffer)?;
                input.extend_from_slice(&buffer[..count]);
                if let Some(response) = site.respond(input) {
                    self.phase = Phase::Writing { response, sent: 0 };
                }
                Ok(count > 0)
            }
            Phase::Writing { response, sent } => {
                let Response { head, body } = response;
                *sent += self.stream.write(match sent.checked_sub(head.len()) {
                    None => &head.as_bytes()[*sent..],
                    Some(offset) => &body[offset..],
                })?;
                self.last_progress = Instant::now();
                if *sent == head.len() + body.len() {
                    self.stream.shutdown(Shutdown::Write)?;
                    self.phase = Phase::Draining { discarded: 0 };
                }
                Ok(true)
            }
            Phase::Draining { discarded } => {
                let count = self.stream.read(&mut buffer)?;
                *discarded += count;
                Ok(count > 0 && *discarded < MAX_DISCARDED)
            }
        }
    }

    /// Its share of the body that it is sending.
    fn buffered(&self) -> usize {
        match &self.phase {
            Phase::Writing { response, .. } => {
                response.body.len() / Rc::strong_count(&response.body)
            }
            _ => 0,
        }
    }
}

pub struct Server {
    poll: Poll,
    listener: TcpListener,
    site: Site,
    connections: Vec<Connection>,
    last_token: Token,
}

impl Server {
    pub fn new(mut listener: TcpListener, site: Site) -> io::Result<Server> {
        let poll = Poll::new()?;
        poll.registry()
            .register(&mut listener, LISTENER, Interest::READABLE)?;
        Ok(Server {
            poll,
            listener,
            site,
            connections: Vec::new(),
            last_token: LISTENER,
        })
    }

    /// Returns only if polling fails.
    pub fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(MAX_CONNECTIONS);
        loop {
            // One connection per iteration, so that each is served before it can be displaced.
            let timeout = match self.accept() {
                Ok(()) => Duration::ZERO,
                Err(_) => Duration::from_secs(1),
            };
            match self.poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result?,
            }
            for event in &events {
                self.connections
                    .retain_mut(|it| it.token != event.token() || it.advance(&mut self.site));
            }
            self.enforce_limits();
        }
    }

    fn accept(&mut self) -> io::Result<()> {
        let (mut stream, _) = self.listener.accept()?;
        self.last_token.0 += 1;
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll
            .registry()
            .register(&mut stream, self.last_token, interest)?;
        self.connections.push(Connection {
            token: self.last_token,
            stream,
            phase: Phase::Reading(Vec::new()),
            last_progress: Instant::now(),
        });
        Ok(())
    }

    fn enforce_limits(&mut self) {
        self.connections
            .retain(|it| it.last_progress.elapsed() < TIMEOUT);
        if self.connections.len() > MAX_CONNECTIONS {
            self.close_idlest(|_| true);
        }
        while self.buffers_too_much() {
            self.close_idlest(|it| it.buffered() > 0);
        }
    }

    fn buffers_too_much(&self) -> bool {
        let sizes = self.connections.iter().map(Connection::buffered);
        sizes.clone().sum::<usize>() > sizes.fold(MAX_BUFFERED, usize::max)
    }

    fn close_idlest(&mut self, filter: fn(&Connection) -> bool) {
        let candidates = self
            .connections
            .iter()
            .enumerate()
            .filter(|(_, it)| filter(it));
        if let Some((index, _)) = candidates.min_by_key(|(_, it)| it.last_progress) {
            self.connections.swap_remove(index);
        }
    }
}
