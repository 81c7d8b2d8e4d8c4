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
use snow::{Builder, HandshakeState, TransportState};

use super::poller::{self, Input, unless_blocked};
use crate::sys::{outage, pipe, socket};
use crate::wire::auth::AuthError;
use crate::wire::keys::Key;
use crate::wire::{codec, noise};

pub(crate) const MAGIC: &[u8; 8] = b"MOSLINK1";
pub const MAX_RECORD: usize = u16::MAX as usize;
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

impl Transport {
    pub fn tcp(stream: TcpStream) -> io::Result<Transport> {
        stream.set_nodelay(true)?;
        outage::limit_backoff(&stream);
        outage::set_timeout(&stream, std::time::Duration::ZERO)?;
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

enum Cipher {
    /// With the first record.
    Initiating(Box<HandshakeState>, Vec<u8>),
    Responding(Vec<Key>),
    Ready(TransportState),
    Failed,
}

pub struct Carrier {
    transport: Transport,
    cipher: Cipher,
    expects_magic: bool,
    readiness: Input,
    input: Buffer,
    output: Buffer,
}

/// Has room for a record after any part of one.
struct Buffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl Buffer {
    fn new() -> Buffer {
        let bytes = vec![0; 4 * (2 + MAX_RECORD)];
        Buffer {
            bytes,
            start: 0,
            end: 0,
        }
    }

    fn data(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    fn space(&mut self) -> &mut [u8] {
        if self.start == self.end || self.bytes.len() - self.end < 2 + MAX_RECORD {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        &mut self.bytes[self.end..]
    }

    fn push(
        &mut self,
        write: impl FnOnce(&mut [u8]) -> Result<usize, snow::Error>,
    ) -> io::Result<()> {
        let (prefix, space) = self.space().split_at_mut(2);
        let len = write(space).map_err(invalid)?;
        prefix.copy_from_slice(&(len as u16).to_le_bytes());
        self.end += 2 + len;
        Ok(())
    }

    fn pop(&mut self) -> Option<&[u8]> {
        let (len, rest) = self.bytes[self.start..self.end].split_first_chunk()?;
        let message = rest.get(..usize::from(u16::from_le_bytes(*len)))?;
        self.start += 2 + message.len();
        Some(message)
    }
}

impl Carrier {
    pub fn initiate(transport: Transport, key: &Key, hello: &Hello) -> io::Result<Carrier> {
        let mut noise = noise::builder(key, MAGIC)
            .and_then(Builder::build_initiator)
            .map_err(invalid)?;
        let mut carrier = Carrier::respond(transport, &[], false);
        carrier.output.end = carrier.output.space().write(MAGIC)?;
        carrier.output.push(|out| noise.write_message(&[], out))?;
        carrier.cipher = Cipher::Initiating(Box::new(noise), codec::encode(hello));
        Ok(carrier)
    }

    /// `expects_magic` is false if mosd has read it.
    pub fn respond(transport: Transport, keys: &[Key], expects_magic: bool) -> Carrier {
        Carrier {
            transport,
            cipher: Cipher::Responding(keys.to_vec()),
            expects_magic,
            readiness: Input::Drained,
            input: Buffer::new(),
            output: Buffer::new(),
        }
    }

    pub fn watch(&self, registry: &Registry, key: poller::Key, id: u64) -> io::Result<()> {
        let mut fds = self.transport.writer.iter().chain([&self.transport.reader]);
        fds.try_for_each(|fd| poller::watch(registry, fd, key, id))
    }

    pub fn on_event(&mut self, event: &Event) {
        self.readiness.on_event(event);
    }

    pub fn is_readable(&self) -> bool {
        self.readiness != Input::Drained
    }

    /// Reads once, and returns whether anything arrived. Take all records first.
    pub fn fill(&mut self) -> io::Result<bool> {
        match self
            .readiness
            .read(&self.transport.reader, self.input.space())?
        {
            Some(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Some(count) => self.input.end += count,
            None => return Ok(false),
        }
        Ok(true)
    }

    /// Decrypts the next buffered record into `plain`, and returns its length.
    pub fn next_record(&mut self, plain: &mut [u8]) -> io::Result<Option<usize>> {
        if self.expects_magic {
            match self.input.data().first_chunk() {
                None => return Ok(None),
                Some(MAGIC) => self.input.start += MAGIC.len(),
                Some(_) => return Err(AuthError::NotMos.into()),
            }
            self.expects_magic = false;
        }
        while let Some(message) = self.input.pop() {
            if let Cipher::Ready(cipher) = &mut self.cipher {
                return cipher
                    .read_message(message, plain)
                    .map(Some)
                    .map_err(invalid);
            }
            let message = message.to_vec();
            self.on_handshake(&message)?;
        }
        Ok(None)
    }

    /// Continues the handshake, and returns the peer's first record once it is there.
    pub fn greeting<T: serde::de::DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let mut plain = [0; 1024];
        self.flush()?;
        while self.fill()? {
            if let Some(len) = self.next_record(&mut plain)? {
                return Ok(Some(codec::decode(&plain[..len])?));
            }
        }
        self.flush().map(|_| None)
    }

    fn on_handshake(&mut self, message: &[u8]) -> io::Result<()> {
        match std::mem::replace(&mut self.cipher, Cipher::Failed) {
            Cipher::Initiating(mut noise, hello) => {
                noise
                    .read_message(message, &mut [])
                    .map_err(|_| AuthError::Secret)?;
                self.cipher = Cipher::Ready(noise.into_transport_mode().map_err(invalid)?);
                self.push(&hello)
            }
            Cipher::Responding(keys) => {
                let verify = |key| {
                    let mut noise = noise::builder(key, MAGIC)
                        .and_then(Builder::build_responder)
                        .ok()?;
                    noise.read_message(message, &mut []).ok().map(|_| noise)
                };
                let Some(mut noise) = keys.iter().find_map(verify) else {
                    self.output.push(|_| Ok(0))?;
                    return self.flush().and(Err(AuthError::Secret.into()));
                };
                self.output.push(|out| noise.write_message(&[], out))?;
                self.cipher = Cipher::Ready(noise.into_transport_mode().map_err(invalid)?);
                Ok(())
            }
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Small records are collected for one write.
    pub fn has_room(&self) -> bool {
        self.output.data().len() < MAX_RECORD / 2
    }

    /// Needs [`Carrier::has_room`].
    pub fn push(&mut self, plain: &[u8]) -> io::Result<()> {
        match &mut self.cipher {
            Cipher::Ready(cipher) => self.output.push(|out| cipher.write_message(plain, out)),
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
        while !self.output.data().is_empty() {
            match unless_blocked(writer.write(self.output.data()))? {
                Some(count) => self.output.start += count,
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn invalid(error: snow::Error) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("invalid record: {error}"),
    )
}
