//! The local processes on the control socket: wardens, hosts, movers and tools.
//!
//! A [`ClientId`] is never reused, and IDs increase in the order of connection. Pids are translated
//! here, so other subsystems see those of mosd's pid namespace. Nothing survives a restart of mosd:
//! wardens and hosts reconnect and register again.

mod pidns;

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};
use std::{fmt, io};

use mio::net::{UnixListener, UnixStream};
use mio::{Interest, Registry, Token};
use serde::Serialize;

use crate::event::local::{LocalConn, Turn};
use crate::sys::ids::Pid;
use crate::sys::socket::Peer;
use crate::sys::{limits, socket, unix};
use crate::wire::codec;
use crate::wire::control::{FromMosd, Outcome, Target, ToMosd};
use crate::wire::events::Event;
use crate::wire::extension::Incoming;
use crate::wire::hints::{CommandId, Hint};
use crate::wire::node::{HOST_GID, VERSION};
use crate::wire::refusal::Refusal;
use crate::wire::release::{Release, SILENT, Unlike};
use pidns::PidNamespace;

/// The connection limit of each untrusted user, unless a quarter of the fd limit is more.
const MAX_PER_USER: usize = 2000;
/// Poll tokens up to this one belong to the event loop.
const RESERVED_TOKENS: usize = 16;
/// Why a request that involves pids is refused if they cannot be translated.
pub(super) const OUTSIDE_ERROR: &str = "this process is outside the PID namespace of mosd";

/// Identifies a connection to the control socket. Also its poll token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub usize);

impl ClientId {
    /// The requester of mosd's own requests. No connection has this ID.
    pub const MOSD: ClientId = ClientId(0);
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Tool,
    Warden { tree: u64 },
    Host { home: Ipv4Addr },
    Mover,
}

/// A message for a client. Subsystems return these, and the event loop sends them.
#[must_use]
pub struct Message {
    to: ClientId,
    body: FromMosd,
    fd: Option<OwnedFd>,
}

impl Message {
    pub fn new(to: ClientId, body: FromMosd) -> Message {
        Message { to, body, fd: None }
    }

    pub fn done(to: ClientId) -> Message {
        Message::new(to, FromMosd::Result(Outcome::Done))
    }

    pub fn error(to: ClientId, why: impl fmt::Display) -> Message {
        Message::new(to, FromMosd::Error(why.to_string()))
    }

    pub fn refused(to: ClientId, why: impl fmt::Display) -> Message {
        Message::new(to, FromMosd::Result(Outcome::Stayed(Refusal::lasting(why))))
    }

    /// Asks a warden or host to migrate, freeze, thaw or checkpoint a process.
    pub fn migrate(owner: ClientId, id: u64, Pid(pid): Pid, to: Target, busy: IfBusy) -> Message {
        let patient = busy == IfBusy::Wait;
        let body = FromMosd::Move {
            id,
            pid,
            to,
            patient,
        };
        Message::new(owner, body)
    }

    pub fn with_fd(mut self, fd: impl Into<Option<OwnedFd>>) -> Message {
        self.fd = fd.into();
        self
    }
}

/// What an owner does with a request while the process is already migrating.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IfBusy {
    Wait,
    Fail,
}

/// Root and the user who runs mosd are trusted.
pub fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == unix::euid()
}

pub struct Client {
    conn: LocalConn,
    version_known: bool,
    peer: Peer,
    namespace: PidNamespace,
    role: Role,
    connected_at: Instant,
    /// The hints of a warden.
    root: Option<Pid>,
    idle_since: Option<Instant>,
    pool_command: Option<CommandId>,
    workers: Option<u32>,
}

impl Client {
    pub fn peer(&self) -> Peer {
        self.peer
    }

    pub fn role(&self) -> Role {
        self.role
    }

    pub fn release(&self) -> Release {
        self.conn.by
    }

    /// The first process of a warden's job.
    pub(crate) fn root(&self) -> Option<Pid> {
        self.root
    }

    /// Whether it is a warden whose load report changes only if a reported process runs.
    pub(crate) fn is_idle(&self) -> bool {
        self.idle_since.is_some()
    }

    /// Whether it has been idle without interruption since `at`.
    pub(crate) fn is_idle_since(&self, at: Instant) -> bool {
        self.idle_since.is_some_and(|since| since < at)
    }

    fn on_hint(&mut self, hint: Hint) {
        match hint {
            Hint::Pool(command) => self.pool_command = Some(command),
            Hint::Workers(count) => self.workers = count,
            // Its pids differ from mosd's, and one may be mapped to a mosrun that never runs.
            _ if self.is_nested() => {}
            Hint::Root(pid) => self.root = Some(pid),
            Hint::Idle => self.idle_since = Some(Instant::now()),
            Hint::Active => self.idle_since = None,
        }
    }

    /// See [`Hint::Pool`].
    pub(crate) fn pool_command(&self) -> Option<CommandId> {
        self.pool_command
    }

    /// See [`Hint::Workers`].
    pub(crate) fn workers(&self) -> Option<u32> {
        self.workers.filter(|_| self.is_warden())
    }

    pub fn is_warden(&self) -> bool {
        matches!(self.role, Role::Warden { .. })
    }

    pub fn is_host(&self) -> bool {
        matches!(self.role, Role::Host { .. })
    }

    /// Whether it has the credentials that mosd gives a host. Any user can register as one.
    pub(crate) fn has_host_credentials(&self) -> bool {
        is_trusted(self.peer.uid) || self.peer.gid == HOST_GID
    }

    /// Whether it manages processes.
    pub fn is_owner(&self) -> bool {
        self.is_warden() || self.is_host()
    }

    /// Whether it is in another pid namespace than mosd.
    pub fn is_nested(&self) -> bool {
        self.namespace.is_nested()
    }
}

pub struct Clients {
    listener: UnixListener,
    table: HashMap<ClientId, Client>,
    last_id: ClientId,
    last_request: Cell<u64>,
    /// Clients whose last read left input in the socket.
    backlog: Vec<ClientId>,
    /// Processes of unsupported versions. They retry forever, and are logged once.
    rejected: HashSet<Pid>,
}

impl Clients {
    pub fn new(listener: UnixListener) -> Clients {
        Clients {
            listener,
            table: HashMap::new(),
            last_id: ClientId(RESERVED_TOKENS),
            last_request: Cell::new(0),
            backlog: Vec::new(),
            rejected: HashSet::new(),
        }
    }

    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.listener, token, Interest::READABLE)
    }

    /// Accepts the next pending connection.
    pub fn accept(&mut self, registry: &Registry) -> Option<ClientId> {
        loop {
            match self.listener.accept() {
                Ok((stream, _)) => match self.add(stream, registry) {
                    Ok(id) => return Some(id),
                    Err(error) => log::info!("a local connection was refused: {error}"),
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    log::warn!("cannot accept a local connection: {error}");
                    return None;
                }
            }
        }
    }

    fn add(&mut self, mut stream: UnixStream, registry: &Registry) -> io::Result<ClientId> {
        let peer = socket::peer(&stream)?;
        let count = self.select(|other| other.peer.uid == peer.uid).count();
        if !is_trusted(peer.uid) && count >= MAX_PER_USER.max(limits::max_fds() / 4) {
            let why = format!("user {} already has {count} connections", peer.uid);
            return Err(io::Error::other(why));
        }
        self.last_id.0 += 1;
        let interest = Interest::READABLE | Interest::WRITABLE;
        registry.register(&mut stream, Token(self.last_id.0), interest)?;
        let client = Client {
            conn: LocalConn::new(stream),
            version_known: false,
            peer,
            namespace: PidNamespace::of(Pid(peer.pid)),
            role: Role::Tool,
            connected_at: Instant::now(),
            root: None,
            idle_since: None,
            pool_command: None,
            // A warden of an earlier release may have workers, and does not say so.
            workers: Some(0),
        };
        self.table.insert(self.last_id, client);
        Ok(self.last_id)
    }

    /// Flushes a client's output and buffers its input. `None` if there is no such client.
    pub fn transfer(&mut self, id: ClientId) -> Option<io::Result<Turn>> {
        let conn = &mut self.table.get_mut(&id)?.conn;
        let turn = conn.flush().and_then(|()| conn.read());
        if let Ok(Turn::More) = turn {
            self.backlog.push(id);
        }
        Some(turn)
    }

    /// Decodes the next buffered request. After an error the client must be disconnected.
    pub fn receive(&mut self, id: ClientId) -> io::Result<Option<(Peer, Incoming<ToMosd, Event>)>> {
        while let Some(client) = self.table.get_mut(&id)
            && let Some(frame) = client.conn.take()?
        {
            if !std::mem::replace(&mut client.version_known, true) {
                let announced = match codec::decode(&frame.payload) {
                    Ok(ToMosd::Speaks { version }) => Some(version),
                    _ => None,
                };
                let (pid, version) = (Pid(client.peer.pid), announced.unwrap_or(SILENT));
                let Some(release) = Release::of(version) else {
                    return Err(self.reject(id, pid, version));
                };
                client.conn.by = release;
                if announced.is_some() {
                    continue;
                }
            }
            let mut request = Incoming::decode_from(client.release(), &frame.payload)?;
            if let Incoming::Base(request) = &mut request {
                if let Some(hint) = Hint::decode(request) {
                    client.on_hint(hint);
                    continue;
                }
                client.namespace.translate_request(request);
            } else if let Incoming::Extension(Event::Refuge(request)) = &mut request {
                client.namespace.translate_pid(&mut request.pid);
            } else if let Incoming::Extension(Event::RecoveredAtHome(pid)) = &mut request {
                client.namespace.translate_pid(pid);
            }
            return Ok(Some((client.peer, request)));
        }
        Ok(None)
    }

    fn reject(&mut self, id: ClientId, pid: Pid, theirs: u32) -> io::Error {
        let ours = VERSION;
        let why = Unlike { ours, theirs };
        if self.rejected.insert(pid) {
            log::warn!("rejected process {pid}: {why}; its programs keep running");
        }
        let how = crate::config::Paths::from_env().how_to_upgrade();
        let advice = format!("{why}: after an upgrade, {how}");
        // The client is disconnected in any case.
        let _ = self.send(Message::error(id, advice));
        io::Error::other(why.to_string())
    }

    /// Sends a message. On failure, returns the client that must be disconnected.
    pub fn send(&mut self, Message { to, mut body, fd }: Message) -> Result<(), ClientId> {
        if let Some(client) = self.table.get_mut(&to) {
            client.namespace.translate_reply(&mut body);
        }
        self.send_verbatim(to, &body, fd)
    }

    /// Like [`Clients::send`], for a body of any type. Pids are not translated.
    pub(crate) fn send_verbatim(
        &mut self,
        to: ClientId,
        body: &impl Serialize,
        fd: Option<OwnedFd>,
    ) -> Result<(), ClientId> {
        let Some(client) = self.table.get_mut(&to) else {
            return Ok(());
        };
        client.conn.send(body, fd).map_err(|error| {
            log::info!("client {to} dropped: {error}");
            to
        })
    }

    pub fn remove(&mut self, id: ClientId, registry: &Registry) -> Option<Client> {
        let mut client = self.table.remove(&id)?;
        let _ = registry.deregister(&mut client.conn.stream);
        Some(client)
    }

    pub fn set_role(&mut self, id: ClientId, role: Role) {
        if let Some(client) = self.table.get_mut(&id) {
            client.role = role;
            client.conn.trust();
        }
    }

    /// Checks that a client may be the warden of `tree`. Returns the connection that it replaces:
    /// a warden may reconnect before its old connection is seen to close.
    pub fn check_warden(
        &self,
        id: ClientId,
        uid: u32,
        tree: u64,
    ) -> Result<Option<ClientId>, String> {
        let mut wardens = self.select(|client| client.role == Role::Warden { tree });
        match wardens.find(|other| *other != id) {
            Some(other) if uid != 0 && self.uid(other) != Some(uid) => {
                Err(format!("tree {tree:x} belongs to another user"))
            }
            stale => Ok(stale),
        }
    }

    /// A new ID for [`Message::migrate`], unique across subsystems.
    pub fn new_request_id(&self) -> u64 {
        self.last_request.set(self.last_request.get() + 1);
        self.last_request.get()
    }

    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub fn take_backlog(&mut self) -> Vec<ClientId> {
        std::mem::take(&mut self.backlog)
    }

    pub fn get(&self, id: ClientId) -> Option<&Client> {
        self.table.get(&id)
    }

    /// Whether a client has closed its connection. Its last requests may still be unread.
    pub(crate) fn has_hung_up(&self, id: ClientId) -> bool {
        (self.get(id)).is_none_or(|it| socket::has_ended(&it.conn.stream).unwrap_or(false))
    }

    pub fn uid(&self, id: ClientId) -> Option<u32> {
        Some(self.get(id)?.peer.uid)
    }

    /// Whether another process of its user and role connected within `window` of it.
    pub(crate) fn has_sibling(&self, id: ClientId, window: Duration) -> bool {
        self.get(id).is_some_and(|one| {
            self.table.values().any(|other| {
                let (a, b) = (one.connected_at, other.connected_at);
                (other.role, other.peer.uid) == (one.role, one.peer.uid)
                    && other.peer.pid != one.peer.pid
                    && a.max(b) - a.min(b) < window
            })
        })
    }

    /// Whether the client was started before the last upgrade.
    pub fn is_outdated(&self, id: ClientId) -> bool {
        self.get(id).is_some_and(|it| it.release() != Release::This)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ClientId, &Client)> {
        self.table.iter().map(|(id, client)| (*id, client))
    }

    pub fn select(&self, filter: impl Fn(&Client) -> bool) -> impl Iterator<Item = ClientId> {
        self.iter()
            .filter_map(move |(id, client)| filter(client).then_some(id))
    }

    /// The clients that manage processes: wardens and hosts.
    pub fn owners(&self) -> impl Iterator<Item = ClientId> {
        self.select(Client::is_owner)
    }
}
