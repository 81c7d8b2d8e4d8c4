//! The fork server: a process that holds the inherited memory of a pool's workers, and forks their
//! hosts.
//!
//! Only `fork` shares anonymous memory copy-on-write. The host that mosd started therefore passes
//! its connection to a fork of the server and exits. If no server has the data, it starts one first.
//! Hosts that arrive during the transfer wait in the server's listen queue. No guest depends on the
//! server afterwards.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::{Duration, Instant};

use rustix::process::{DumpableBehavior, dumpable_behavior};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::config::Paths;
use crate::guest::lifecycle::arrive::{Arrival, Forked, refuse};
use crate::image::transfer::inherited::{Fingerprint, Store, Summary};
use crate::migrate::fault;
use crate::migrate::inherited::{self, ToSource};
use crate::migrate::pool_snapshot;
use crate::migrate::source::FRAME_LIMIT;
use crate::sys::namespace::fork_sibling;
use crate::sys::pagemap::Pagemap;
use crate::sys::poll::{self, Interest};
use crate::sys::{process, room, same_user, socket};
use crate::wire::client::Client;
use crate::wire::codec;
use crate::wire::frame::{LIMIT_BEFORE_AUTH, read_frame, write_frame};
use crate::wire::node::Offer;
use crate::wire::offer::Terms;

/// The most servers for forks of one program, each with different data.
const SLOTS: u32 = 8;
/// The attempts for one slot, whose server may be starting or exiting.
const ATTEMPTS: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(2);
const KEEPALIVE: Duration = Duration::from_secs(1);
/// How long a server and a host wait for each other, once the data is there.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the store stays complete after a host has started or exited: a pool that forks for each
/// task is about to send its next worker.
const LINGER: Duration = Duration::from_secs(1);
/// The interval between scans for unused pages, as a multiple of a scan's CPU time.
const SCAN_RATIO: u32 = 500;

/// From the host that mosd started to a server.
#[derive(Serialize, Deserialize)]
struct Request {
    offer: Offer,
    /// `None` if the store was made from this process, however it has changed since.
    fingerprint: Option<Fingerprint>,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Reply {
    OtherData,
    /// From the new host, which now expects the connection.
    Forked,
}

/// Restores and serves a guest.
type HostMain<'a> = &'a dyn Fn(Arrival) -> io::Result<()>;

/// Begins the reply to an offer, and has a fork server run `host` for a process with inherited memory.
/// Returns the arrival if the caller, which must be single-threaded, is to host it after all.
pub fn delegate(mut arrival: Arrival, host: HostMain) -> io::Result<Option<Arrival>> {
    inherited::announce_features(&mut arrival.conn, &arrival.offer)?;
    if !Terms::of(&arrival.offer).has_inherited {
        return Ok(Some(arrival));
    }
    ToSource::Describe.send(&mut arrival.conn)?;
    let summary: Summary = read_frame(&mut arrival.conn, FRAME_LIMIT)?;
    let fingerprint = Some(&summary.fingerprint);
    // A suitable server can follow the slot of one that has exited.
    for slot in 1..SLOTS {
        if let Ok(server) = connect(&address(&arrival, &summary, slot)?)
            && pass_connection(&mut arrival, fingerprint, server)? == Some(Reply::Forked)
        {
            return Ok(None);
        }
    }
    for slot in 0..SLOTS {
        let address = address(&arrival, &summary, slot)?;
        for attempt in 0..ATTEMPTS {
            if let Ok(listener) = UnixListener::bind_addr(&address) {
                return start_server(arrival, &summary, listener, host);
            }
            let reply = match connect(&address) {
                Ok(server) => pass_connection(&mut arrival, fingerprint, server)?,
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => None,
                Err(_) => break,
            };
            match reply {
                Some(Reply::Forked) => return Ok(None),
                Some(Reply::OtherData) => break,
                None => std::thread::sleep(RETRY_DELAY * (1 << attempt)),
            }
        }
    }
    Ok(Some(arrival))
}

/// Memory is shared only between processes for which this is equal.
fn owner(offer: &Offer) -> impl PartialEq + Serialize + use<> {
    (offer.home, offer.tree, offer.uid, offer.gid)
}

/// It depends on the pid of mosd, so that a server of an older binary forks no hosts after an upgrade.
fn address(arrival: &Arrival, summary: &Summary, slot: u32) -> io::Result<SocketAddr> {
    let node = (arrival.node.address, arrival.node.port, process::parent());
    let key = (
        node,
        process::uid(),
        owner(&arrival.offer),
        summary.address_space,
    );
    let hash = Sha256::digest(codec::encode(&key));
    let hex: String = hash[..16]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    SocketAddr::from_abstract_name(format!("mos-forkserver-{hex}-{slot}"))
}

fn connect(address: &SocketAddr) -> io::Result<UnixStream> {
    let server = same_user::connect(address)?;
    server.set_nonblocking(false)?;
    Ok(server)
}

/// Returns the server's reply, or `None` if it has exited or could not fork.
fn pass_connection(
    arrival: &mut Arrival,
    fingerprint: Option<&Fingerprint>,
    mut server: UnixStream,
) -> io::Result<Option<Reply>> {
    let request = Request {
        offer: arrival.offer.clone(),
        fingerprint: fingerprint.cloned(),
    };
    if write_frame(&mut server, &request).is_err() {
        return Ok(None);
    }
    while !socket::wait_readable(&server, KEEPALIVE)? {
        ToSource::Wait.send(&mut arrival.conn)?;
    }
    let reply = read_frame(&mut server, LIMIT_BEFORE_AUTH).ok();
    if reply == Some(Reply::Forked) {
        socket::send_with_fd(&server, &[0], Some(arrival.conn.as_fd()))?;
        // mosd must count this host until the new one has registered and closed the socket.
        socket::wait_readable(&server, REQUEST_TIMEOUT)?;
    }
    Ok(reply)
}

fn start_server(
    mut arrival: Arrival,
    summary: &Summary,
    listener: UnixListener,
    host: HostMain,
) -> io::Result<Option<Arrival>> {
    let (other, pages) =
        pool_snapshot::request(&mut arrival.conn, &arrival.offer, summary.bytes)?.unzip();
    let summary = other.as_ref().unwrap_or(summary);
    let fits = room::left(process::pid()).is_ok_and(|left| left > summary.bytes);
    let Some(Ok(store)) = fits.then(|| Store::new(summary)) else {
        return Ok(Some(arrival));
    };
    let (ours, theirs) = UnixStream::pair()?;
    if pages.is_none() {
        ToSource::SendPages.send(&mut arrival.conn)?;
    }
    let (mut arrival, ours) = fork_with((arrival, ours), |(arrival, ours)| {
        drop((arrival.client, ours));
        let pages: Box<dyn io::Read> = match (pages, arrival.conn) {
            (Some(file), _) => Box::new(file),
            (None, conn) => Box::new(conn),
        };
        let server = Server::receive(pages, arrival.offer, store, listener)?;
        server.run(theirs, host)
    })?
    .0;
    match pass_connection(&mut arrival, None, ours)? {
        Some(Reply::Forked) => Ok(None),
        _ => refuse(
            &mut arrival.conn,
            "the target node could not store its memory".to_owned(),
        ),
    }
}

/// Runs `child` in a new child of mosd, with a copy of `state`. Returns `state` and the pid.
fn fork_with<T>(state: T, child: impl FnOnce(T) -> io::Result<()>) -> io::Result<(T, i32)> {
    let mut state = Some(state);
    let pid = fork_sibling(|| {
        let result = process::setsid().and_then(|()| state.take().map_or(Ok(()), child));
        i32::from(
            result
                .inspect_err(|error| crate::migrate::log_host_error("mos-host", error))
                .is_err(),
        )
    })?;
    Ok((state.expect("only the child takes it"), pid))
}

struct Server {
    /// The process whose memory it holds.
    first: Offer,
    store: Store,
    listener: UnixListener,
    pagemap: Pagemap,
    /// The pidfds of its hosts.
    hosts: Vec<OwnedFd>,
    has_forked: bool,
}

impl Server {
    fn receive(
        mut conn: impl io::Read,
        first: Offer,
        mut store: Store,
        listener: UnixListener,
    ) -> io::Result<Server> {
        process::set_name("mos-forkserver")?;
        let (pagemap, oom_score) = open_proc_files()?;
        // If the data does not fit, the OOM killer should choose this process, as it would a guest.
        let usual = io::read_to_string(&oom_score)?;
        oom_score.write_all_at(b"1000", 0)?;
        fault::point("inherited.receive")?;
        store.receive(&mut conn)?;
        oom_score.write_all_at(usual.as_bytes(), 0)?;
        Ok(Server {
            first,
            store,
            listener,
            pagemap,
            hosts: Vec::new(),
            has_forked: false,
        })
    }

    /// Returns when its memory is no longer in use.
    fn run(mut self, first: UnixStream, host: HostMain) -> io::Result<()> {
        self = self.answer(first, host)?;
        let mut next_scan = Instant::now() + LINGER;
        while !self.store.is_depleted() {
            let fds = self
                .hosts
                .iter()
                .map(AsRawFd::as_raw_fd)
                .chain([self.listener.as_raw_fd()]);
            let fds: Vec<_> = fds.map(|fd| (fd, Interest::Read)).collect();
            let timeout = next_scan.saturating_duration_since(Instant::now());
            let mut ready = poll::wait(&fds, Some(timeout))?.into_iter();
            let previous = self.hosts.len();
            self.hosts.retain(|_| ready.next() == Some(false));
            let remaining = self.hosts.len();
            if ready.next() == Some(true) {
                let (caller, _) = self.listener.accept()?;
                self = self.answer(caller, host)?;
            }
            // Callers with other data must not keep the store alive.
            if remaining < previous || self.hosts.len() > remaining {
                next_scan = Instant::now() + LINGER;
            } else if Instant::now() >= next_scan {
                if self.hosts.is_empty() {
                    break;
                }
                let before = process::thread_ns();
                self.store.release_unused(&self.pagemap)?;
                let cost = Duration::from_nanos(process::thread_ns().abs_diff(before));
                next_scan = Instant::now() + LINGER.max(cost * SCAN_RATIO);
            }
        }
        Ok(())
    }

    fn answer(self, mut caller: UnixStream, host: HostMain) -> io::Result<Server> {
        let Ok(Some(offer)) = self.read_request(&mut caller) else {
            // The caller may have exited.
            let _ = write_frame(&mut caller, &Reply::OtherData);
            return Ok(self);
        };
        if self.has_forked {
            let (pid, first) = (offer.home_pid, self.first.home_pid);
            log::debug!("process {pid} shares the memory of process {first}");
        }
        let (mut server, pid) = fork_with(self, |server| {
            let forked = Forked {
                store: server.store,
                has_siblings: server.has_forked,
            };
            drop((server.listener, server.pagemap, server.hosts));
            host(take_connection(caller, offer, forked)?)
        })?;
        server.hosts.extend(process::pidfd_open(pid));
        server.has_forked = true;
        Ok(server)
    }

    /// `None` if the store is not for this process.
    fn read_request(&self, caller: &mut UnixStream) -> io::Result<Option<Offer>> {
        if !same_user::is_peer_of(caller) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        caller.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let Request { offer, fingerprint } = read_frame(caller, LIMIT_BEFORE_AUTH)?;
        let suits = fingerprint.is_none_or(|it| self.store.suits(&it));
        Ok((owner(&offer) == owner(&self.first) && suits).then_some(offer))
    }
}

/// The caller's `pagemap` and `oom_score_adj`. They belong to root while it is not dumpable.
fn open_proc_files() -> io::Result<(Pagemap, File)> {
    let was_dumpable = dumpable_behavior()? == DumpableBehavior::Dumpable;
    process::set_dumpable(true)?;
    let pagemap = Pagemap::open(process::pid());
    let oom_score = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/proc/self/oom_score_adj");
    process::set_dumpable(was_dumpable)?;
    Ok((pagemap?, oom_score?))
}

/// The first steps of a forked host.
fn take_connection(mut caller: UnixStream, offer: Offer, forked: Forked) -> io::Result<Arrival> {
    process::set_name("mos-host")?;
    write_frame(&mut caller, &Reply::Forked)?;
    let conn = socket::recv_with_fd(&caller, &mut [0])?
        .1
        .ok_or(ErrorKind::UnexpectedEof)?;
    fault::point("inherited.forked")?;
    let mut arrival = Arrival::register(conn.into(), offer, Client::connect(&Paths::from_env())?)?;
    inherited::send_digests(&mut arrival.conn, forked.store.digests())?;
    arrival.forked = Some(forked);
    Ok(arrival)
}
