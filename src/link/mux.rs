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

use super::carrier::Carrier;
use super::cipher::{Algorithm, Offer};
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
    /// The link receives nothing more until [`Link::answer`] is called.
    Stream(StreamId, Option<Ipv4Addr>),
    Datagram(Vec<u8>, Option<Ipv4Addr>),
    Refusal,
    CarrierLost(io::Error),
    /// The link receives nothing more, and must be closed.
    Violation(Violation),
}

pub struct Link {
    key: Key,
    carrier: Option<Box<Carrier>>,
    /// What the two ends have agreed on, for this carrier and all later ones.
    algorithm: Option<Algorithm>,
    awaits_server: bool,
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
    pub fn new(key: Key, is_creator: bool) -> Link {
        Link {
            key,
            carrier: None,
            algorithm: None,
            awaits_server: false,
            session: Session::default(),
            streams: BTreeMap::new(),
            next_stream: if is_creator { 1 } else { 2 },
            ready: Vec::new(),
            is_muted: false,
            heard: Instant::now(),
            used: Instant::now(),
        }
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

    /// A lower bound of the bandwidth towards the peer, if recent traffic has shown one.
    pub fn mb_per_s(&self) -> Option<f64> {
        self.session.throughput().mb_per_s(Instant::now())
    }

    /// `local` and `peer` are the addresses of the process's socket.
    pub fn backlog(&self, local: SocketAddr, peer: SocketAddr) -> Option<Backlog> {
        let (id, stream) = self.streams.iter().find(|it| it.1.serves(local, peer))?;
        Some(Backlog {
            bytes: (stream.unread() + self.session.unacknowledged(*id)) as u32,
            silence: self.silence(),
        })
    }

    pub fn attach(&mut self, mut carrier: Carrier, registry: &Registry) -> io::Result<()> {
        carrier.watch(registry, self.key, CARRIER)?;
        self.session.on_new_carrier();
        self.session.send(Frame::Offer(Offer::of_this_cpu()));
        // The kept frames may be long, and are sent before the peer's offer arrives.
        if let Some(algorithm) = self.algorithm {
            carrier.upgrade(algorithm);
        }
        self.carrier = Some(Box::new(carrier));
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

    /// Answers [`Arrival::Stream`] with a socket, or with the frame that ends the stream.
    pub fn answer(&mut self, id: StreamId, socket: Result<TcpStream, Frame>, registry: &Registry) {
        self.awaits_server = false;
        match socket {
            Ok(socket) => self.accept(id, socket, registry),
            Err(frame) => self.send(frame),
        }
    }

    fn accept(&mut self, id: StreamId, socket: TcpStream, registry: &Registry) {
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
        if let Some(carrier) = &mut self.carrier {
            carrier.check_for_input();
        }
        self.set_muted(self.silence() >= scaled(SILENT_AFTER));
    }

    fn set_muted(&mut self, muted: bool) {
        if std::mem::replace(&mut self.is_muted, muted) != muted {
            self.streams.values().for_each(|it| it.set_muted(muted));
        }
    }

    /// Handles received frames, up to the next one that concerns the server. Reads the carrier
    /// once if `may_read`, and clears that.
    pub fn receive(&mut self, may_read: &mut bool) -> Option<Arrival> {
        let mut carrier = self.carrier.take_if(|_| !self.awaits_server)?;
        match self.receive_from(&mut carrier, may_read) {
            Ok(arrival) => {
                self.awaits_server =
                    matches!(arrival, Some(Arrival::Stream(..) | Arrival::Violation(_)));
                self.carrier = Some(carrier);
                arrival
            }
            Err(error) => Some(Arrival::CarrierLost(error)),
        }
    }

    fn receive_from(
        &mut self,
        carrier: &mut Carrier,
        may_read: &mut bool,
    ) -> io::Result<Option<Arrival>> {
        loop {
            while let Some(record) = carrier.next_record()? {
                let arrival =
                    (self.on_record(record)).unwrap_or_else(|it| Some(Arrival::Violation(it)));
                if let Some(algorithm) = self.algorithm {
                    carrier.upgrade(algorithm);
                }
                if arrival.is_some() {
                    return Ok(arrival);
                }
            }
            if !std::mem::take(may_read) || !carrier.fill()? {
                return carrier.await_record().map(|()| None);
            }
            // A part of a record counts, because a whole one may take long on a slow network.
            self.heard = Instant::now();
            self.set_muted(false);
        }
    }

    fn on_record(&mut self, record: &[u8]) -> Result<Option<Arrival>, Violation> {
        let Some(frame) = self.session.receive(record, self.heard)? else {
            return Ok(None);
        };
        Ok(match frame {
            Frame::Ping { is_busy } => {
                if is_busy {
                    self.used = self.heard;
                }
                None
            }
            Frame::Offer(offer) => {
                if let (None, Some(algorithm)) =
                    (self.algorithm, Offer::of_this_cpu().choose(offer))
                {
                    log::debug!("link {} uses {algorithm:?}", self.key);
                    self.algorithm = Some(algorithm);
                    self.session.allow_long_records();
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
    pub fn transfer(&mut self) -> Option<Arrival> {
        let (streams, now) = (&mut self.streams, Instant::now());
        self.ready
            .sort_unstable_by_key(|id| (streams.get(id).map(Stream::last_sequence), *id));
        self.ready.dedup();
        if !self.is_muted {
            self.ready.retain(|id| {
                let Some(stream) = streams.get_mut(id) else {
                    return false;
                };
                if !stream.transfer(&mut self.session, now) {
                    return stream.is_waiting();
                }
                streams.remove(id);
                false
            });
        }
        let error = self.transmit(now).err()?;
        self.carrier = None;
        Some(Arrival::CarrierLost(error))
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

    /// Whether it can make progress without another event.
    pub fn has_work(&self) -> bool {
        let mut ready = self.ready.iter().filter_map(|id| self.streams.get(id));
        !self.awaits_server && self.carrier.as_deref().is_some_and(Carrier::is_readable)
            || !self.is_muted && ready.any(|stream| stream.can_send(&self.session))
    }
}
