//! The thread that serves a guest's mailbox connections.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::guest::ipc::connection::Connection;
use crate::guest::ipc::mailbox::transport::{Destination, Link, Transport, TransportState};
use crate::mail::reception::Reception;
use crate::mail::words::Word;
use crate::sys::poll::{self, Interest, Source};
use crate::sys::socket::AbstractListener;
use crate::wire::channel::Token;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::mail::Doorway;

const LISTEN_RETRY: Duration = Duration::from_millis(5);

/// How long disconnected senders keep credit that others need.
const CREDIT_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Worker {
    transport: Arc<Transport>,
    /// Where remote and local senders connect, with the token that was registered.
    client: Option<(Client, Token)>,
    listener: Option<(AbstractListener, Token)>,
}

/// The waker, mosd and the listener precede the connections.
const FIXED_FDS: usize = 3;

type Sources = (Vec<(RawFd, Interest)>, Vec<Source>, Option<Duration>);

impl Worker {
    pub fn spawn(transport: Arc<Transport>) -> io::Result<()> {
        // Undelivered messages may have migrated with the process.
        transport.wake();
        let worker = Worker {
            transport,
            client: None,
            listener: None,
        };
        let thread = std::thread::Builder::new().name("messages".to_owned());
        thread.spawn(move || worker.run()).map(drop)
    }

    fn run(mut self) {
        self.listen();
        while let Some((fds, connections, timeout)) = self.sources() {
            let started = Instant::now();
            let ready = match poll::wait(&fds, timeout) {
                Ok(ready) => ready,
                Err(error) => return log::error!("messages lost: {error}"),
            };
            if started.elapsed() >= CREDIT_TIMEOUT && self.transport.state().reception.is_wanted() {
                self.transport.state().reception.forget_absent();
            }
            let (own, others) = ready.split_at(FIXED_FDS);
            let with_events = connections.into_iter().zip(others).filter(|(_, is)| **is);
            let ready: Vec<Source> = with_events.map(|(source, _)| source).collect();
            self.serve([own[0], own[1], own[2]], &ready);
        }
    }

    /// Returns `None` once the transport is closed.
    fn sources(&mut self) -> Option<Sources> {
        let mosd = self.client.as_ref().map(|(client, _)| client.as_raw_fd());
        let listener = self.listener.as_ref().map(|(one, _)| one.as_raw_fd());
        let mut fds = vec![self.transport.waker().source().to_read()];
        fds.extend([mosd, listener].map(|fd| (fd.unwrap_or(-1), Interest::Read)));
        let state = self.transport.state();
        if state.is_closed {
            return None;
        }
        let now = Instant::now();
        let polled = state
            .taken_over_until
            .map(|until| until.saturating_duration_since(now));
        let mut connections = Vec::new();
        for connection in state.connections().filter(|_| !state.is_frozen) {
            let (fd, _) = connection.source.to_read();
            let reads = polled.is_none().then_some(Interest::Read);
            let writes = connection.has_output().then_some(Interest::Write);
            for interest in reads.into_iter().chain(writes) {
                fds.push((fd, interest));
                connections.push(connection.source);
            }
        }
        let missing = state.token.is_some() && (mosd.is_none() || listener.is_none());
        let is_wanted = state.reception.is_wanted();
        let timeout = [
            polled,
            missing.then_some(LISTEN_RETRY),
            is_wanted.then_some(CREDIT_TIMEOUT),
        ];
        Some((fds, connections, timeout.into_iter().flatten().min()))
    }

    fn serve(&mut self, [waker, mosd, listener]: [bool; FIXED_FDS], ready: &[Source]) {
        let transport = Arc::clone(&self.transport);
        if waker {
            transport.waker().acknowledge();
        }
        let mut arrived = Vec::new();
        if mosd {
            self.accept_from_mosd(&mut arrived);
        }
        if listener && let Some((listener, _)) = &self.listener {
            arrived.extend(listener.accept(Duration::ZERO));
        }
        self.listen();
        let mut state = transport.state();
        state
            .taken_over_until
            .take_if(|until| *until <= Instant::now());
        if state.is_frozen || state.is_closed {
            return;
        }
        let has_changed = waker || !arrived.is_empty() || !ready.is_empty();
        arrived.into_iter().for_each(|fd| state.add_sender(fd));
        state.receive(ready, Acks::All);
        let origin = state.origin;
        for destination in &mut state.destinations {
            if matches!(destination.link, Link::None) && !destination.outgoing.is_settled() {
                // If no thread can be created now, the next pass tries again.
                if transport.find_mailbox(destination.lookup(), origin).is_ok() {
                    destination.link = Link::Lookup;
                }
            }
        }
        if has_changed && (state.is_awaited || state.has_events || state.taken_over_until.is_some())
        {
            state.is_awaited = false;
            drop(state);
            transport.events.wake();
        }
    }

    fn accept_from_mosd(&mut self, arrived: &mut Vec<OwnedFd>) {
        while let Some((client, _)) = &mut self.client {
            match client.try_recv() {
                Ok(Some((FromMosd::Enters, Some(fd)))) => arrived.push(fd),
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(_) => self.client = None,
            }
        }
    }

    /// Failures are retried: the previous host may still hold the name, or mosd may be down.
    fn listen(&mut self) {
        let (token, node) = {
            let state = self.transport.state();
            (state.token, state.origin.node)
        };
        self.client.take_if(|(_, opened)| Some(*opened) != token);
        self.listener.take_if(|(_, opened)| Some(*opened) != token);
        let Some(token) = token else {
            return;
        };
        if self.listener.is_none() {
            let opened = AbstractListener::bind(&Doorway { node, door: token }.name());
            self.listener = opened.ok().map(|listener| (listener, token));
        }
        if self.client.is_none() {
            let open = || {
                let mut client = Client::connect(&Paths::from_env())?;
                client.set_nonblocking(true)?;
                client.send(&ToMosd::Door { door: token })?;
                Ok::<_, io::Error>(client)
            };
            self.client = open().ok().map(|client| (client, token));
        }
    }
}

impl TransportState {
    fn add_sender(&mut self, fd: OwnedFd) {
        match Connection::new(fd) {
            Ok(connection) => {
                self.last_sender_id += 1;
                self.reception.connected(self.last_sender_id);
                self.senders.push((self.last_sender_id, connection));
            }
            Err(error) => log::debug!("a sender cannot connect: {error}"),
        }
    }

    /// Returns whether any connection has ended.
    fn receive(&mut self, ready: &[Source], acks: Acks) -> bool {
        let mut has_ended = false;
        let mut ends = |result: io::Result<()>| {
            let ended = result
                .inspect_err(|error| log::debug!("a connection for messages has ended: {error}"));
            has_ended |= ended.is_err();
            ended.is_err()
        };
        let (reception, has_events) = (&mut self.reception, &mut self.has_events);
        self.senders.retain_mut(|(id, connection)| {
            let is_ready = ready.contains(&connection.source) && !connection.is_delegated();
            if is_ready && ends(read_sender(reception, (*id, connection), has_events)) {
                reception.disconnected(*id);
                return false;
            }
            if acks == Acks::All || reception.is_pressing(*id) {
                reception.confirm(*id);
            }
            true
        });
        for destination in &mut self.destinations {
            if let Link::Open(connection) = &destination.link
                && ready.contains(&connection.source)
                && !connection.is_delegated()
                && ends(read_receiver(destination))
            {
                destination.disconnected();
            }
        }
        self.flush_replies();
        has_ended
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Acks {
    All,
    /// Only to senders that wait for one. The worker sends the rest.
    Urgent,
}

impl Transport {
    /// Serves connections on the event loop's thread.
    pub fn receive(&self, ready: &[Source]) {
        let mut state = self.state();
        if !ready.is_empty() && state.taken_over_until.is_some() && !state.is_frozen {
            self.receive_locked(&mut state, ready);
        }
    }

    pub(super) fn receive_locked(&self, state: &mut TransportState, ready: &[Source]) {
        if state.receive(ready, Acks::Urgent) || state.has_output() {
            self.wake();
        }
    }
}

fn read_sender(
    reception: &mut Reception,
    (id, connection): (u64, &mut Connection),
    has_events: &mut bool,
) -> io::Result<()> {
    connection.flush()?;
    // Bytes left by the guest count even if the read fails.
    let filled = connection.fill(Word::with_length);
    while let Some((header, payload)) = connection.next(Word::with_length)? {
        let result = reception.hear(id, header, payload.to_vec());
        *has_events |= result.map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
    }
    filled
}

fn read_receiver(destination: &mut Destination) -> io::Result<()> {
    let Link::Open(connection) = &mut destination.link else {
        return Ok(());
    };
    connection.flush()?;
    connection.fill(Word::with_length)?;
    while let Some((header, _)) = connection.next(Word::with_length)? {
        if let Err(errno) = destination.outgoing.hear(header, connection.output()) {
            destination.error = Some(errno);
            return Err(io::Error::from_raw_os_error(errno));
        }
    }
    connection.flush()
}
