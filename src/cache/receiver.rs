//! Gets each offered file from the nearest place that has it, and adds it to the node's cache.

use std::cell::{Cell, LazyCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::cache::assembly::{self, Part};
use crate::cache::content::{self, CHUNK, Digest, PartialCopy};
use crate::cache::local::LocalFiles;
use crate::cache::protocol::{MAX_FILES, Offered, PeerRequest, ToPeer, ToProvider, ToReceiver};
use crate::cache::service::{Reply, Request, Service};
use crate::cache::{Error, KEEPALIVE, STALL_TIMEOUT, stream, tally};
use crate::config::Paths;
use crate::config::joining::RELAY;
use crate::config::links::{LinksConf, Route};
use crate::sys::backing::Backing;
use crate::sys::openers::own_path;
use crate::sys::poll::Interest;
use crate::wire::client::Client;
use crate::wire::extension::Features;
use crate::wire::frame::{LIMIT, read_frame, write_frame};

/// A firewall may drop packets between two nodes that both reach home.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Long enough for a [`Poll`] to do its other work.
pub(crate) const MOMENT: Duration = Duration::from_micros(100);

/// Like `sys::poll::wait`. The host answers its warden and mosd meanwhile.
pub(crate) type Poll<'a> =
    &'a dyn Fn(&[(RawFd, Interest)], Option<Duration>) -> io::Result<Vec<bool>>;

/// Takes the next part of a file.
type Append<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Answers one offer of files from `home`. Returns the files that this node has afterwards.
///
/// # Errors
///
/// If the connection to the provider is no longer usable. Other failures only omit files.
pub(crate) fn receive(
    provider: &TcpStream,
    home: Ipv4Addr,
    service: &mut Option<Service>,
    poll: Poll,
) -> Result<Vec<(Offered, Backing)>, Error> {
    receive_packs(provider, home, service, poll, &HashMap::new())
}

/// Like [`receive`], for an offer with files that consist of these `parts`.
pub(crate) fn receive_packs(
    mut provider: &TcpStream,
    home: Ipv4Addr,
    service: &mut Option<Service>,
    poll: Poll,
    parts: &HashMap<Digest, Vec<Part>>,
) -> Result<Vec<(Offered, Backing)>, Error> {
    let waiter = Waiter {
        provider,
        poll,
        last_keepalive: Cell::new(None),
    };
    let offer = loop {
        match read_frame(&mut waiter.reader(provider)?, LIMIT)? {
            ToReceiver::Wait => {}
            ToReceiver::Offer(offer) if offer.is_empty() => return Ok(Vec::new()),
            ToReceiver::Offer(offer) => break offer,
            ToReceiver::Peers(_) => return Err(Error::UnexpectedMessage),
        }
    };
    if offer.len() > MAX_FILES || offer.iter().any(|it| it.content.file.home != home) {
        return Err(Error::UnexpectedMessage);
    }
    waiter.last_keepalive.set(Some(Instant::now()));
    let mut receiver = Receiver {
        waiter: &waiter,
        service: service.get_or_insert_with(Service::connect),
        offer: &offer,
        parts,
        copies: offer.iter().map(|_| None).collect(),
    };
    receiver.run()?;
    let copies = receiver.copies;
    let has = copies.iter().map(Option::is_some).collect();
    write_frame(&mut provider, &ToProvider::Done(has))?;
    let all = offer.into_iter().zip(copies);
    Ok(all.filter_map(|(it, copy)| Some((it, copy?))).collect())
}

/// A file that this process must get for the node.
struct Claim {
    index: usize,
    /// mosd passes its contents on to other nodes while it grows.
    file: File,
}

struct Receiver<'a> {
    waiter: &'a Waiter<'a>,
    service: &'a mut Service,
    offer: &'a [Offered],
    parts: &'a HashMap<Digest, Vec<Part>>,
    copies: Vec<Option<Backing>>,
}

impl Receiver<'_> {
    fn run(&mut self) -> Result<(), Error> {
        let local = LazyCell::new(LocalFiles::new);
        let mut pending = Vec::from_iter(0..self.offer.len());
        while !pending.is_empty() {
            let mut claims = self.claim(&mut pending);
            claims.retain(|it| !self.copy_cached(it.index) && !self.copy_local(it.index, &local));
            if !claims.is_empty() {
                let result = self.fetch(claims);
                self.service.send(&Request::Release, None);
                result?;
            }
            self.waiter.keep_alive()?;
        }
        Ok(())
    }

    /// Takes what is in memory, and leaves in `pending` what another process is receiving.
    fn claim(&mut self, pending: &mut Vec<usize>) -> Vec<Claim> {
        let contents = pending.iter().map(|it| self.offer[*it].content.clone());
        self.service.send(&Request::Claim(contents.collect()), None);
        let mut claims = Vec::new();
        for index in std::mem::take(pending) {
            match self.service.reply() {
                Some((Reply::Found, Some(file))) => self.set_copy(index, file),
                Some((Reply::Granted, Some(file))) => claims.push(Claim { index, file }),
                Some((Reply::Busy, _)) => pending.push(index),
                _ => {}
            }
        }
        claims
    }

    /// Even a copy in memory is duplicated, because a host tells files apart by their inodes.
    fn copy_cached(&mut self, index: usize) -> bool {
        match self
            .service
            .ask(&Request::Find(self.offer[index].content.digest))
        {
            Some((Reply::Found, Some(file))) => self.copy(index, |len, append| {
                content::read_chunks(&file, len, append)
            }),
            _ => false,
        }
    }

    fn copy_local(&mut self, index: usize, local: &LocalFiles) -> bool {
        let Offered { area, content } = &self.offer[index];
        let is_copied = match self.parts.get(&content.digest) {
            Some(parts) => self.copy(index, |len, append| assembly::read(parts, len, append)),
            None => (local.open(&area.path, content.file.size))
                .filter(|file| file.may_compare(content.len))
                .is_some_and(|file| self.copy(index, |len, append| file.read_chunks(len, append))),
        };
        if is_copied {
            tally::add_direct(content.len);
        }
        is_copied
    }

    /// Does not use the claim's file, since other nodes must not see a local file that differs.
    fn copy(&mut self, index: usize, read: impl FnOnce(u64, Append) -> io::Result<()>) -> bool {
        let len = self.offer[index].content.len;
        let attempt = || {
            let mut copy = PartialCopy::new(Backing::new()?)?;
            read(len, &mut |chunk| self.append(&mut copy, chunk))?;
            self.insert(index, copy, false)
        };
        attempt().unwrap_or(false)
    }

    /// The provider's files are read first, so that two nodes never wait for each other.
    fn fetch(&mut self, claims: Vec<Claim>) -> Result<(), Error> {
        let mut provider = self.waiter.provider;
        let indices = |claims: &[Claim]| Vec::from_iter(claims.iter().map(|it| it.index));
        write_frame(&mut provider, &ToProvider::Fetch(indices(&claims)))?;
        let ToReceiver::Peers(peers) = read_frame(&mut self.waiter.reader(provider)?, LIMIT)?
        else {
            return Err(Error::UnexpectedMessage);
        };
        let mut by_peer = BTreeMap::<_, Vec<_>>::new();
        for (claim, peer) in claims.into_iter().zip(peers) {
            match peer {
                Some(peer) => by_peer.entry(peer).or_default().push(claim),
                None => self.download(provider, &claim)?,
            }
        }
        for (peer, mut claims) in by_peer {
            self.try_peer(peer, &claims);
            claims.retain(|it| self.copies[it.index].is_none());
            if !claims.is_empty() {
                write_frame(&mut provider, &ToProvider::Resend(peer, indices(&claims)))?;
                claims
                    .iter()
                    .try_for_each(|it| self.download(provider, it))?;
            }
        }
        Ok(())
    }

    fn try_peer(&mut self, peer: Ipv4Addr, claims: &[Claim]) {
        /// A program that loads many libraries must not wait for the same peer each time.
        static FAILED: Mutex<BTreeSet<Ipv4Addr>> = Mutex::new(BTreeSet::new());
        let failed = || FAILED.lock().unwrap_or_else(PoisonError::into_inner);
        let has_failed = failed().contains(&peer);
        if !has_failed && let Err(error) = self.fetch_from_peer(peer, claims) {
            log::info!("cannot get cached files from {peer}: {error}");
            failed().insert(peer);
        }
    }

    fn fetch_from_peer(&mut self, peer: Ipv4Addr, claims: &[Claim]) -> Result<(), Error> {
        let paths = Paths::from_env();
        let links = LinksConf::read(&paths).unwrap_or_default();
        if matches!(links.routes.get(&peer), Some(Route::Via(hub)) if *hub != RELAY) {
            return Err(Error::IndirectRoute);
        }
        let mut connecting = Client::connect(&paths)?.begin_to_connect(peer)?;
        self.waiter.wait(connecting.as_raw_fd(), CONNECT_TIMEOUT)?;
        let (mut conn, _) = connecting.wait(Duration::ZERO)?;
        conn.set_read_timeout(Some(STALL_TIMEOUT))?;
        conn.set_write_timeout(Some(STALL_TIMEOUT))?;
        conn.write_all(
            &Features::EXTENSIONS
                .frame(&ToPeer::Open)
                .unwrap_or_default(),
        )?;
        let contents = claims.iter().map(|it| self.offer[it.index].content.clone());
        write_frame(&mut conn, &PeerRequest::new(contents.collect()))?;
        claims.iter().try_for_each(|it| self.download(&conn, it))
    }

    fn download(&mut self, conn: &TcpStream, claim: &Claim) -> Result<(), Error> {
        let mut copy = PartialCopy::new(Backing::of(claim.file.try_clone()?)?)?;
        let (mut reader, mut buffer) = (self.waiter.reader(conn)?, vec![0; CHUNK]);
        for (_, len) in content::chunks(self.offer[claim.index].content.len) {
            if !stream::receive(&mut reader, &mut buffer[..len])? {
                return Ok(());
            }
            self.append(&mut copy, &buffer[..len])?;
        }
        self.insert(claim.index, copy, true)?;
        Ok(())
    }

    fn append(&mut self, copy: &mut PartialCopy, chunk: &[u8]) -> io::Result<()> {
        self.service.renew();
        self.waiter.keep_alive()?;
        copy.append(chunk)
    }

    /// Returns false if the copy has the wrong digest.
    fn insert(&mut self, index: usize, copy: PartialCopy, is_downloaded: bool) -> io::Result<bool> {
        let content = self.offer[index].content.clone();
        let Some(copy) = copy.verify(&content) else {
            log::debug!(
                "a copy of {} differs from the original",
                self.offer[index].area.path
            );
            return Ok(false);
        };
        let file = copy.file()?;
        self.service.send(
            &Request::Insert {
                content,
                is_downloaded,
            },
            Some(&file),
        );
        self.set_copy(index, file);
        Ok(true)
    }

    fn set_copy(&mut self, index: usize, file: File) {
        // Before Linux 6.7, a shared mapping of a sealed file needs a read-only fd.
        let file = File::open(own_path(&file));
        self.copies[index] = file.and_then(Backing::of).ok();
    }
}

/// Keeps the provider and the host's other connections alive during long operations.
struct Waiter<'a> {
    provider: &'a TcpStream,
    poll: Poll<'a>,
    /// `None` until the provider reads messages.
    last_keepalive: Cell<Option<Instant>>,
}

impl Waiter<'_> {
    fn keep_alive(&self) -> io::Result<()> {
        if self
            .last_keepalive
            .get()
            .is_some_and(|at| at.elapsed() >= KEEPALIVE)
        {
            self.last_keepalive.set(Some(Instant::now()));
            (self.poll)(&[], Some(MOMENT))?;
            write_frame(&mut &*self.provider, &ToProvider::Wait)?;
        }
        Ok(())
    }

    fn wait(&self, fd: RawFd, timeout: Duration) -> io::Result<()> {
        let began = Instant::now();
        while began.elapsed() < timeout {
            self.keep_alive()?;
            if (self.poll)(&[(fd, Interest::Read)], Some(KEEPALIVE))?[0] {
                return Ok(());
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    fn reader<'a>(&'a self, conn: &'a TcpStream) -> io::Result<Reader<'a>> {
        let timeout = conn.read_timeout()?.unwrap_or(Duration::MAX);
        Ok(Reader {
            waiter: self,
            conn,
            timeout,
        })
    }
}

struct Reader<'a> {
    waiter: &'a Waiter<'a>,
    conn: &'a TcpStream,
    timeout: Duration,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.waiter.wait(self.conn.as_raw_fd(), self.timeout)?;
        self.conn.read(buffer)
    }
}
