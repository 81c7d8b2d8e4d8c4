//! The connections that carry a guest's messages.
//!
//! A worker thread serves them, so that messages arrive whatever the guest does. During consecutive
//! transfers the event loop takes over, which saves a wakeup.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::guest::fastpath::ControlBlock;
use crate::guest::host::{Inbox, lock};
use crate::guest::ipc::connection::{Connection, PolledConnection};
use crate::guest::ipc::mailbox::lookup::{Lookup, Origin, find_mailbox};
use crate::mail::carried::{self, Carried};
use crate::mail::outgoing::{Outbox, Room};
use crate::mail::reception::Reception;
use crate::mail::words::Word;
use crate::mail::{Address, Message, Sender};
use crate::sys::abi::{EFAULT, EMFILE, ENOMEM, ENOSPC};
use crate::sys::{poll, unix};
use crate::wire::channel::Token;
use crate::wire::mail::Doorway;

/// How long the messages of a dead process are still sent.
const LINGER: Duration = Duration::from_secs(10);

const TAKEOVER_TIME: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendResult {
    Sent,
    Later,
    Failed(i32),
}

pub struct Transport {
    state: Mutex<TransportState>,
    /// Wakes the worker.
    waker: Inbox,
    /// Wakes the event loop.
    pub(super) events: Inbox,
}

pub struct TransportState {
    pub(super) origin: Origin,
    pub(super) reception: Reception,
    pub(super) destinations: Vec<Destination>,
    pub(super) senders: Vec<(u64, Connection)>,
    pub(super) last_sender_id: u64,
    /// The secret with which senders connect.
    pub(super) token: Option<Token>,
    /// The event loop wants to be woken on any change.
    pub(super) is_awaited: bool,
    /// A message has arrived since the last check.
    pub(super) has_events: bool,
    /// The process is migrating, so nothing is sent or received.
    pub(super) is_frozen: bool,
    pub(super) is_closed: bool,
    pub(super) taken_over_until: Option<Instant>,
}

pub struct Destination {
    pub(super) outgoing: Outbox,
    pub(super) link: Link,
    /// The errno for the next write.
    pub(super) error: Option<i32>,
    /// Consecutive connections that ended without a reply.
    pub(super) tries: u32,
    /// The send log with the messages that the guest sent itself, and their sender.
    pub(super) logged: Option<(Arc<ControlBlock>, Address)>,
}

pub enum Link {
    None,
    Lookup,
    Open(Connection),
}

impl Transport {
    pub fn new(
        (sender, node, port): (Sender, Ipv4Addr, u16),
        carried: Carried,
    ) -> io::Result<Transport> {
        let destinations = carried.lines.into_iter().map(Destination::of).collect();
        let state = TransportState {
            origin: Origin { sender, node, port },
            reception: Reception::new(carried.mailbox, carried.known),
            destinations,
            senders: Vec::new(),
            last_sender_id: 0,
            token: carried.door,
            is_awaited: true,
            has_events: false,
            is_frozen: false,
            is_closed: false,
            taken_over_until: None,
        };
        Ok(Transport {
            state: Mutex::new(state),
            waker: Inbox::new()?,
            events: Inbox::new()?,
        })
    }

    pub fn state(&self) -> MutexGuard<'_, TransportState> {
        lock(&self.state)
    }

    pub(super) fn waker(&self) -> &Inbox {
        &self.waker
    }

    pub fn wake(&self) {
        self.waker.wake();
    }

    /// Leaves the connections to the event loop for a while.
    pub fn take_over(&self, state: &mut TransportState) {
        if state
            .taken_over_until
            .replace(Instant::now() + TAKEOVER_TIME)
            .is_none()
        {
            self.wake();
        }
    }

    /// A busy receiver acknowledges only on request.
    pub fn request_acks(&self, state: &mut TransportState) {
        for destination in state.destinations.iter_mut().filter(|_| !state.is_frozen) {
            if let Link::Open(connection) = &mut destination.link {
                destination.outgoing.ask(connection.output());
                if connection.flush().is_err() || connection.has_output() {
                    self.wake();
                }
            }
        }
    }

    /// Sends `len` bytes. `payload` is called once there is credit.
    pub fn send(
        self: &Arc<Self>,
        to: Address,
        (len, nonblocking): (u64, bool),
        payload: impl FnOnce() -> Result<Vec<u8>, i32>,
    ) -> SendResult {
        let mut state = self.state();
        if state.is_frozen {
            return state.later();
        }
        self.take_over(&mut state);
        let origin = state.origin;
        let destination = state.destination(to);
        if let Some(errno) = destination.error.take() {
            return SendResult::Failed(errno);
        }
        let Link::Open(connection) = &mut destination.link else {
            if matches!(destination.link, Link::None) {
                destination.link = Link::Lookup;
                if let Err(error) = self.find_mailbox(destination.lookup(), origin) {
                    log::warn!("mailbox lookup failed: {error}");
                    destination.link = Link::None;
                    return SendResult::Failed(ENOMEM);
                }
            }
            return state.later();
        };
        let credit = destination
            .outgoing
            .room(len, nonblocking, connection.output());
        let sent = match credit {
            Room::There => match payload() {
                Ok(payload) => {
                    let message = Message {
                        from: origin.sender.address,
                        location: origin.node,
                        text: payload,
                    };
                    destination.outgoing.send(message, connection.output());
                    SendResult::Sent
                }
                Err(errno) => SendResult::Failed(errno),
            },
            Room::Awaited => SendResult::Later,
            Room::None => SendResult::Failed(ENOSPC),
        };
        // The worker handles errors.
        let flushed = connection.flush();
        if flushed.is_err() || connection.has_output() {
            self.wake();
        }
        state.is_awaited |= sent == SendResult::Later;
        sent
    }

    pub(super) fn find_mailbox(self: &Arc<Self>, lookup: Lookup, origin: Origin) -> io::Result<()> {
        let transport = Arc::clone(self);
        let thread = std::thread::Builder::new().name("seeks".to_owned());
        let search = move || {
            let found = find_mailbox(origin, lookup, || !transport.state().is_closed);
            transport.state().found(lookup.to, found);
            transport.wake();
        };
        thread.spawn(search).map(drop)
    }

    /// If not, the event loop is woken when that may have changed.
    pub fn is_delivered(&self) -> bool {
        let mut state = self.state();
        let is_delivered = state.is_delivered();
        if !is_delivered {
            state.is_awaited = true;
            self.request_acks(&mut state);
        }
        is_delivered
    }

    pub fn wait_for_delivery(&self, timeout: Duration) -> bool {
        let until = Instant::now() + timeout;
        if self.state().taken_over_until.take().is_some() {
            self.wake();
        }
        while !self.is_delivered() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || poll::wait(&[self.events.source().to_read()], Some(left)).is_err()
            {
                return false;
            }
            self.events.acknowledge();
        }
        // Other events may have been consumed.
        self.events.wake();
        true
    }

    /// Suspends all traffic until [`Transport::thaw`], and returns the state to migrate.
    pub fn freeze(&self) -> Carried {
        let mut state = self.state();
        state.is_frozen = true;
        state
            .destinations
            .iter_mut()
            .for_each(Destination::fetch_logged);
        Carried {
            lines: state
                .destinations
                .iter()
                .map(|destination| destination.outgoing.line())
                .collect(),
            mailbox: state.reception.mailbox.clone(),
            door: state.token,
            known: state.reception.known(),
            ..Carried::default()
        }
    }

    pub fn thaw(&self) {
        let mut state = self.state();
        state.is_frozen = false;
        state.is_awaited = true;
        drop(state);
        self.wake();
        self.events.wake();
    }

    /// `to` is the node to which the process has migrated, if any.
    pub fn close(&self, to: Option<Ipv4Addr>) {
        let is_frozen = self.state().is_frozen;
        if !is_frozen && !self.wait_for_delivery(LINGER) {
            log::warn!("messages from an exited process were not delivered");
        }
        let mut state = self.state();
        state.is_closed = true;
        if let Some(node) = to {
            for (_, connection) in &mut state.senders {
                Word::Moves(node).encode(connection.output());
                // A sender that misses this asks the home node.
                let _ = connection.flush();
            }
        }
        drop(state);
        self.wake();
    }
}

impl TransportState {
    pub fn later(&mut self) -> SendResult {
        self.is_awaited = true;
        SendResult::Later
    }

    pub fn is_delivered(&self) -> bool {
        self.destinations
            .iter()
            .all(|destination| destination.outgoing.is_settled())
    }

    fn destination(&mut self, to: Address) -> &mut Destination {
        let at = self
            .destinations
            .iter()
            .position(|destination| destination.outgoing.to == to);
        let at = at.unwrap_or_else(|| {
            self.destinations.push(Destination {
                outgoing: Outbox::new(to, unix::random_u64()),
                link: Link::None,
                error: None,
                tries: 0,
                logged: None,
            });
            self.destinations.len() - 1
        });
        &mut self.destinations[at]
    }

    fn found(&mut self, to: Address, found: Result<(OwnedFd, Doorway), i32>) {
        let Some(destination) = self
            .destinations
            .iter_mut()
            .find(|destination| destination.outgoing.to == to)
        else {
            return;
        };
        let opened = found.and_then(|(fd, location)| {
            let connection = Connection::new(fd).map_err(|_| EMFILE)?;
            Ok((connection, location))
        });
        match opened {
            Ok((mut connection, location)) => {
                destination.outgoing.place = Some(location);
                destination.outgoing.connected(connection.output());
                destination.link = Link::Open(connection);
            }
            Err(errno) => {
                destination.outgoing.is_refused();
                (destination.link, destination.error) = (Link::None, Some(errno));
            }
        }
    }

    pub fn disconnect(&mut self, to: Address) {
        if let Some(at) = self
            .destinations
            .iter()
            .position(|destination| destination.outgoing.to == to)
        {
            let mut destination = self.destinations.swap_remove(at);
            if let Link::Open(connection) = &mut destination.link {
                Word::Ends.encode(connection.output());
                let _ = connection.flush();
            }
        }
    }

    pub fn close_mailbox(&mut self) {
        self.reception = Reception::default();
        self.senders.clear();
        self.token = None;
    }

    /// Waits while a socket is delegated: an acknowledgment could cause a later message to
    /// overtake.
    pub fn flush_replies(&mut self) {
        if self.senders.iter().any(|(_, one)| one.is_delegated()) {
            return;
        }
        for (id, connection) in &mut self.senders {
            if connection
                .send(&mut self.reception.take_words(*id))
                .is_err()
            {
                connection.shut_down();
            }
        }
    }

    /// Those that are not delegated.
    pub fn connections(&self) -> impl Iterator<Item = &Connection> {
        let destinations =
            self.destinations
                .iter()
                .filter_map(|destination| match &destination.link {
                    Link::Open(connection) => Some(connection),
                    _ => None,
                });
        let all = self.senders.iter().map(|(_, one)| one).chain(destinations);
        all.filter(|one| !one.is_delegated())
    }

    /// Those that the event loop must poll.
    pub fn polled(&self) -> Vec<PolledConnection> {
        match self.taken_over_until.is_some() && !self.is_frozen {
            true => self.connections().map(Connection::polled).collect(),
            false => Vec::new(),
        }
    }

    pub fn has_output(&self) -> bool {
        self.connections().any(Connection::has_output)
    }
}

impl Destination {
    fn of(destination: carried::Line) -> Destination {
        Destination {
            outgoing: Outbox::of(destination),
            link: Link::None,
            error: None,
            tries: 0,
            logged: None,
        }
    }

    pub fn lookup(&self) -> Lookup {
        Lookup {
            to: self.outgoing.to,
            stream: self.outgoing.stream,
            location: self.outgoing.place,
            tries: self.tries,
        }
    }

    /// Copies unacknowledged messages out of the send log.
    fn fetch_logged(&mut self) {
        let Some((block, from)) = &self.logged else {
            return;
        };
        let read = |range| block.read(range).ok();
        if self.outgoing.fetch_logged(*from, read).is_err() {
            // The program has overwritten the log.
            (self.link, self.error) = (Link::None, Some(EFAULT));
        }
    }

    pub fn disconnected(&mut self) {
        self.fetch_logged();
        self.tries = if self.outgoing.is_met() {
            0
        } else {
            self.tries + 1
        };
        self.outgoing.disconnected();
        self.link = Link::None;
    }
}
