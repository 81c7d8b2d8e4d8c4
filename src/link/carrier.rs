//! Encrypted records on a TCP connection or on a pair of pipes.
//!
//! ```text
//! initiator  "MOSLINK1", Noise message      each message and record has a u16 length
//! responder  Noise message; an empty one if the secret differs
//! initiator  record with a Hello
//! responder  record with a Welcome
//! ```
//!
//! The first message can be replayed, so the responder trusts nothing before the first record.

use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::os::fd::OwnedFd;

use mio::Registry;
use mio::event::Event;
use rustix::process::{Signal, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use snow::{Builder, HandshakeState};

use super::cipher::Algorithm;
use super::poller::{self, Input, unless_blocked};
use super::records::{Reader, Writer};
use crate::sys::{outage, pipe, socket};
use crate::wire::auth::AuthError;
use crate::wire::keys::Key;
use crate::wire::{codec, noise};

pub(crate) const MAGIC: &[u8; 8] = b"MOSLINK1";
/// Less is collected for one write.
const MIN_WRITE: usize = 32 << 10;
/// If at least this much of a record is missing, the kernel is told to wait for all of it.
const MIN_AWAITED: usize = 16 << 10;
/// With the default size, ssh and the link process would take turns for each record.
const PIPE_SIZE: u64 = 256 << 10;

/// One link process. Another `instance` at the same address has none of its streams.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub address: Ipv4Addr,
    pub instance: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Hello {
    pub from: Identity,
    pub to: Ipv4Addr,
    /// The link to continue, if the responder still has it.
    pub resume: Option<u64>,
    /// Only tests the route.
    pub is_probe: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Welcome {
    pub from: Identity,
    pub link: u64,
}

/// What a carrier runs on.
pub struct Transport {
    reader: File,
    /// `None` for a socket.
    writer: Option<File>,
    /// A pidfd. Without a network, ssh would not exit at the end of its input.
    ssh: Option<OwnedFd>,
}

pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    outage::limit_backoff(stream);
    outage::set_timeout(stream, std::time::Duration::ZERO)
}

impl Transport {
    pub fn tcp(stream: TcpStream) -> io::Result<Transport> {
        tune(&stream)?;
        Transport::new(stream.into(), None, None)
    }

    /// Starts to connect, from `source` if this machine still has that address.
    pub fn connect(source: Option<Ipv4Addr>, to: SocketAddr) -> io::Result<Transport> {
        if let (Some(source), SocketAddr::V4(to)) = (source, to)
            && let Ok(stream) = socket::connect_from(SocketAddrV4::new(source, 0), to)
        {
            return Transport::tcp(stream);
        }
        Transport::tcp(mio::net::TcpStream::connect(to)?.into())
    }

    pub fn new(reader: OwnedFd, writer: Option<OwnedFd>, ssh: Option<OwnedFd>) -> io::Result<Self> {
        for fd in writer.iter().chain([&reader]) {
            rustix::io::ioctl_fionbio(fd, true)?;
            pipe::make_room(fd, PIPE_SIZE);
        }
        let (reader, writer) = (reader.into(), writer.map(File::from));
        Ok(Transport {
            reader,
            writer,
            ssh,
        })
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        if let Some(ssh) = &self.ssh {
            let _ = pidfd_send_signal(ssh, Signal::TERM);
        }
    }
}

/// The message that is awaited.
enum State {
    /// With the first record.
    Initiating(Box<HandshakeState>, Vec<u8>),
    Magic(Vec<Key>),
    Responding(Vec<Key>),
    Ready,
    Failed,
}

pub struct Carrier {
    transport: Transport,
    state: State,
    readiness: Input,
    /// The socket's `SO_RCVLOWAT`.
    low_water: usize,
    input: Reader,
    output: Writer,
}

impl Carrier {
    pub fn initiate(transport: Transport, key: &Key, hello: &Hello) -> io::Result<Carrier> {
        let mut noise = noise::builder(key, MAGIC)
            .and_then(Builder::build_initiator)
            .map_err(invalid)?;
        let mut carrier = Carrier::respond(transport, &[], false);
        carrier.output = Writer::starting_with(MAGIC);
        carrier.push_handshake(&mut noise)?;
        carrier.state = State::Initiating(Box::new(noise), codec::encode(hello));
        Ok(carrier)
    }

    /// `expects_magic` is false if mosd has read it.
    pub fn respond(transport: Transport, keys: &[Key], expects_magic: bool) -> Carrier {
        Carrier {
            transport,
            state: match expects_magic {
                true => State::Magic(keys.to_vec()),
                false => State::Responding(keys.to_vec()),
            },
            readiness: Input::Drained,
            low_water: 1,
            input: Reader::default(),
            output: Writer::default(),
        }
    }

    fn fds(&self) -> impl Iterator<Item = &File> {
        self.transport.writer.iter().chain([&self.transport.reader])
    }

    pub fn watch(&self, registry: &Registry, key: poller::Key, id: u64) -> io::Result<()> {
        self.fds()
            .try_for_each(|fd| poller::watch(registry, fd, key, id))
    }

    pub fn unwatch(&self, registry: &Registry) -> io::Result<()> {
        self.fds().try_for_each(|fd| poller::unwatch(registry, fd))
    }

    pub fn on_event(&mut self, event: &Event) {
        self.readiness.on_event(event);
    }

    pub fn is_readable(&self) -> bool {
        self.readiness != Input::Drained
    }

    /// Asks for the next event only when a long record is complete, instead of for each packet.
    /// Take all records first.
    pub fn await_record(&mut self) -> io::Result<()> {
        let missing = self.input.missing();
        let wanted = if missing < MIN_AWAITED { 1 } else { missing };
        if self.is_readable() || self.transport.writer.is_some() || wanted == self.low_water {
            return Ok(());
        }
        self.low_water = wanted;
        socket::set_low_water(&self.transport.reader, wanted as i32)
    }

    /// Has the next [`Carrier::fill`] read the part of a record that has caused no event.
    pub fn check_for_input(&mut self) {
        if self.low_water > 1 {
            self.readiness = self.readiness.max(Input::Readable);
        }
    }

    /// Reads once, and returns whether anything arrived. Take all records first.
    pub fn fill(&mut self) -> io::Result<bool> {
        if !self.is_readable() {
            return Ok(false);
        }
        match (self.readiness).read(&self.transport.reader, self.input.space())? {
            Some(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            count => Ok(count.is_some()),
        }
    }

    /// The plaintext of the next buffered record.
    pub fn next_record(&mut self) -> io::Result<Option<&[u8]>> {
        if let State::Magic(keys) = &mut self.state {
            match self.input.take().as_ref() {
                None => return Ok(None),
                Some(MAGIC) => self.state = State::Responding(std::mem::take(keys)),
                Some(_) => return Err(AuthError::NotMos.into()),
            }
        }
        if !matches!(self.state, State::Ready) {
            let Some(message) = self.input.pop()?.map(<[u8]>::to_vec) else {
                return Ok(None);
            };
            self.on_handshake(&message)?;
        }
        Ok(self.input.pop()?)
    }

    /// Continues the handshake, and returns the peer's first record once it is there.
    pub fn greeting<T: serde::de::DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        self.flush()?;
        while self.fill()? {
            if let Some(record) = self.next_record()? {
                return Ok(Some(codec::decode(record)?));
            }
        }
        self.flush().map(|_| None)
    }

    fn on_handshake(&mut self, message: &[u8]) -> io::Result<()> {
        match std::mem::replace(&mut self.state, State::Failed) {
            State::Initiating(mut noise, hello) => {
                noise
                    .read_message(message, &mut [])
                    .map_err(|_| AuthError::Secret)?;
                self.set_keys(noise.dangerously_get_raw_split());
                self.push(&hello)
            }
            State::Responding(keys) => {
                let verify = |key| {
                    let mut noise = noise::builder(key, MAGIC)
                        .and_then(Builder::build_responder)
                        .ok()?;
                    noise.read_message(message, &mut []).ok().map(|_| noise)
                };
                let Some(mut noise) = keys.iter().find_map(verify) else {
                    self.output.push(&[])?;
                    return self.flush().and(Err(AuthError::Secret.into()));
                };
                self.push_handshake(&mut noise)?;
                let (receive, send) = noise.dangerously_get_raw_split();
                self.set_keys((send, receive));
                Ok(())
            }
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn push_handshake(&mut self, noise: &mut HandshakeState) -> io::Result<()> {
        let mut message = [0; 64];
        let len = noise.write_message(&[], &mut message).map_err(invalid)?;
        Ok(self.output.push(&message[..len])?)
    }

    fn set_keys(&mut self, (send, receive): (Key, Key)) {
        self.output.set_key(send);
        self.input.set_key(receive);
        self.state = State::Ready;
    }

    /// Changes to the cipher that both ends have offered, which also allows long records.
    pub fn upgrade(&mut self, algorithm: Algorithm) {
        self.output.upgrade(algorithm);
    }

    pub fn has_room(&self) -> bool {
        self.output.unwritten().len() < MIN_WRITE
    }

    /// Needs [`Carrier::has_room`].
    pub fn push(&mut self, plain: &[u8]) -> io::Result<()> {
        match self.state {
            State::Ready => Ok(self.output.push(plain)?),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Returns whether everything was written.
    pub fn flush(&mut self) -> io::Result<bool> {
        let mut writer = self
            .transport
            .writer
            .as_ref()
            .unwrap_or(&self.transport.reader);
        while !self.output.unwritten().is_empty() {
            match unless_blocked(writer.write(self.output.unwritten()))? {
                Some(count) => self.output.on_written(count),
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn invalid(error: snow::Error) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("invalid handshake: {error}"),
    )
}
