//! One link: its streams, its session and its present carrier.
//!
//! While the peer is silent, the sockets of the streams are muted. Their processes then see the
//! outage as they would on a direct connection, and apply their own timeouts (`sys::outage`).

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use mio::Registry;
use mio::event::Event;

use super::carrier::{Carrier, Identity};
use super::control::Backlog;
use super::frame::{Frame, StreamId, Violation};
use super::poller::{self, Key};
use super::session::Session;
use super::stream::Stream;
use crate::sys::timeout::scaled;

/// The two ends notice an outage at most twice this far apart. `--survive` tolerates five seconds.
pub const PING_INTERVAL: Duration = Duration::from_secs(1);
const SILENT_AFTER: Duration = Duration::from_secs(5);
/// The stream ID in the token of the carrier.
const CARRIER: StreamId = 0;

/// What the server must act on.
pub enum Arrival {
    Stream(StreamId, Option<Ipv4Addr>),
    Datagram(Vec<u8>, Option<Ipv4Addr>),
    Refusal,
    CarrierLost(io::Error),
}

pub struct Link {
    /// The same at both ends.
    pub id: u64,
    /// The peer's address in this node's map.
    pub node: Ipv4Addr,
    pub remote: Identity,
    key: Key,
    carrier: Option<Carrier>,
    session: Session,
    streams: BTreeMap<StreamId, Stream>,
    next_stream: StreamId,
    /// The streams that need a transfer; may have duplicates.
    ready: Vec<StreamId>,
    is_muted: bool,
    heard: Instant,
    /// When either end was last busy.
    used: Instant,
}

impl Link {
    pub fn new(key: Key, id: u64, (node, remote): (Ipv4Addr, Identity), is_creator: bool) -> Link {
        Link {
            id,
            node,
            remote,
            key,
            carrier: None,
            session: Session::default(),
            streams: BTreeMap::new(),
            next_stream: if is_creator { 1 } else { 2 },
            ready: Vec::new(),
            is_muted: false,
            heard: Instant::now(),
            used: Instant::now(),
        }
    }

    pub fn key(&self) -> Key {
        self.key
    }

    pub fn is_up(&self) -> bool {
        self.carrier.is_some() && !self.is_muted
    }

    pub fn has_carrier(&self) -> bool {
        self.carrier.is_some()
    }

    pub fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    pub fn is_busy(&self) -> bool {
        self.has_streams() || !self.session.is_drained()
    }

    pub fn silence(&self) -> Duration {
        self.heard.elapsed()
    }

    pub fn idle_time(&self) -> Duration {
        self.used.elapsed()
    }

    /// `local` and `peer` are the addresses of the process's socket.
    pub fn backlog(&self, local: SocketAddr, peer: SocketAddr) -> Option<Backlog> {
        let (id, stream) = self.streams.iter().find(|it| it.1.serves(local, peer))?;
        Some(Backlog {
            bytes: (stream.unread() + self.session.unacknowledged(*id)) as u32,
            silence: self.silence(),
        })
    }

    pub fn attach(&mut self, carrier: Carrier, registry: &Registry) -> io::Result<()> {
        carrier.watch(registry, self.key, CARRIER)?;
        self.carrier = Some(carrier);
        self.session.on_new_carrier();
        (self.heard, self.used) = (Instant::now(), Instant::now());
        self.set_muted(false);
        Ok(())
    }

    /// Relays a local connection to the peer's mosd, or to the link process of `onward`.
    pub fn open(&mut self, socket: TcpStream, onward: Option<Ipv4Addr>, registry: &Registry) {
        let id = self.next_stream;
        self.next_stream += 2;
        self.session.send(Frame::Open { id, onward });
        self.accept(id, socket, registry);
    }

    /// Answers [`Arrival::Stream`].
    pub fn accept(&mut self, id: StreamId, socket: TcpStream, registry: &Registry) {
        if poller::watch(registry, &socket, self.key, id).is_err() {
            return self.send(Frame::Reset(id));
        }
        let stream = Stream::new(id, socket);
        if self.is_muted {
            stream.set_muted(true);
        }
        self.streams.insert(id, stream);
        self.ready.push(id);
        self.used = Instant::now();
    }

    pub fn send(&mut self, frame: Frame<'_>) {
        if frame.is_reliable() || self.is_up() {
            self.session.send(frame);
        }
    }

    pub fn on_event(&mut self, id: StreamId, event: &Event) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.on_event(event);
            self.ready.push(id);
        } else if let (CARRIER, Some(carrier)) = (id, &mut self.carrier) {
            carrier.on_event(event);
        }
    }

    /// Call every [`PING_INTERVAL`]. `is_needed`: the link is not to expire without streams.
    pub fn tick(&mut self, is_needed: bool) {
        let is_busy = self.is_busy() || is_needed;
        if is_busy {
            self.used = Instant::now();
        }
        self.session.send(Frame::Ping { is_busy });
        self.set_muted(self.silence() >= scaled(SILENT_AFTER));
    }

    fn set_muted(&mut self, muted: bool) {
        if std::mem::replace(&mut self.is_muted, muted) != muted {
            self.streams.values().for_each(|it| it.set_muted(muted));
        }
    }

    /// Handles received frames, up to the next one that concerns the server. Reads the carrier
    /// once if `may_read`, and clears that.
    pub fn receive(
        &mut self,
        buffer: &mut [u8],
        may_read: &mut bool,
    ) -> Result<Option<Arrival>, Violation> {
        loop {
            let len = match self.next_record(buffer, may_read) {
                Ok(Some(len)) => len,
                Ok(None) => return Ok(None),
                Err(error) => return Ok(Some(self.lose_carrier(error))),
            };
            if let Some(frame) = self.session.receive(&buffer[..len], self.heard)?
                && let Some(arrival) = self.on_frame(frame)?
            {
                return Ok(Some(arrival));
            }
        }
    }

    fn next_record(&mut self, buffer: &mut [u8], may_read: &mut bool) -> io::Result<Option<usize>> {
        while let Some(carrier) = &mut self.carrier {
            let record = carrier.next_record(buffer)?;
            if record.is_some() || !std::mem::take(may_read) || !carrier.fill()? {
                return Ok(record);
            }
            // A part of a record counts, because a whole one may take long on a slow network.
            self.heard = Instant::now();
            self.set_muted(false);
        }
        Ok(None)
    }

    fn on_frame(&mut self, frame: Frame<'_>) -> Result<Option<Arrival>, Violation> {
        Ok(match frame {
            Frame::Ping { is_busy } => {
                if is_busy {
                    self.used = self.heard;
                }
                None
            }
            Frame::Datagram { onward, bytes } => Some(Arrival::Datagram(bytes.to_vec(), onward)),
            Frame::Open { id, onward } => {
                if id % 2 == self.next_stream % 2 || self.streams.contains_key(&id) {
                    return Err(Violation::Malformed);
                }
                Some(Arrival::Stream(id, onward))
            }
            Frame::Data(id, _)
            | Frame::Credit(id, _)
            | Frame::Fin(id)
            | Frame::Reset(id)
            | Frame::Refuse(id) => {
                // An unknown stream has ended here.
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.on_frame(frame, &mut self.session, self.heard)?;
                    self.ready.push(id);
                }
                matches!(frame, Frame::Refuse(_)).then_some(Arrival::Refusal)
            }
        })
    }

    /// Gives each ready stream one turn, and writes to the carrier.
    pub fn transfer(&mut self, buffer: &mut [u8]) -> Option<Arrival> {
        let (streams, now) = (&mut self.streams, Instant::now());
        self.ready
            .sort_unstable_by_key(|id| (streams.get(id).map(Stream::last_sequence), *id));
        self.ready.dedup();
        if !self.is_muted {
            self.ready.retain(|id| {
                let Some(stream) = streams.get_mut(id) else {
                    return false;
                };
                if !stream.transfer(&mut self.session, buffer, now) {
                    return stream.is_waiting();
                }
                streams.remove(id);
                false
            });
        }
        let error = self.transmit(now).err()?;
        Some(self.lose_carrier(error))
    }

    fn transmit(&mut self, now: Instant) -> io::Result<()> {
        let Some(carrier) = &mut self.carrier else {
            return Ok(());
        };
        while carrier.has_room() || carrier.flush()? {
            match self.session.transmit(now, |record| carrier.push(record)) {
                Some(result) => result?,
                None => return carrier.flush().map(drop),
            }
        }
        Ok(())
    }

    fn lose_carrier(&mut self, error: io::Error) -> Arrival {
        self.carrier = None;
        Arrival::CarrierLost(error)
    }

    /// Whether it can make progress without another event.
    pub fn has_work(&self) -> bool {
        let mut ready = self.ready.iter().filter_map(|id| self.streams.get(id));
        self.carrier.as_ref().is_some_and(Carrier::is_readable)
            || !self.is_muted && ready.any(|stream| stream.can_send(&self.session))
    }
}
