//! Encrypted messages between a joining node and the manager.
//!
//! The node sends [`MAGIC`], and a Noise handshake with the cluster's secret follows. Its first
//! message can be replayed, so the manager acts only on the messages after it.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_linger;
use serde::Serialize;
use serde::de::DeserializeOwned;
use snow::{Builder, HandshakeState, TransportState};

use crate::config::Secret;
use crate::link::control;
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::{codec, noise};

pub const MAGIC: &[u8; 8] = b"MOSJOIN1";
/// The limit of Noise.
const MAX_LEN: usize = 65535;
const TAG_LEN: usize = 16;
const HANDSHAKE_LEN: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// For a message that is due.
pub const TIMEOUT: Duration = Duration::from_secs(20);

pub struct Channel {
    stream: TcpStream,
    noise: TransportState,
}

/// Reads until a deadline, however slowly the peer sends.
struct Until<'a>(&'a TcpStream, Instant);

impl Read for Until<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.1.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.0.set_read_timeout(Some(left))?;
        self.0.read(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
            _ => error,
        })
    }
}

fn read(stream: &TcpStream, timeout: Duration) -> io::Result<Vec<u8>> {
    read_frame(&mut Until(stream, Instant::now() + timeout), MAX_LEN)
}

fn write_handshake(mut stream: &TcpStream, noise: &mut HandshakeState) -> io::Result<()> {
    let mut message = vec![0; HANDSHAKE_LEN];
    let len = noise.write_message(&[], &mut message).map_err(invalid)?;
    message.truncate(len);
    write_frame(&mut stream, &message)
}

fn read_handshake(stream: &TcpStream, noise: &mut HandshakeState) -> io::Result<()> {
    let read = noise.read_message(&read(stream, TIMEOUT)?, &mut []);
    let why = "node 1 has refused the secret";
    read.map(drop)
        .map_err(|_| io::Error::new(io::ErrorKind::PermissionDenied, why))
}

fn invalid(error: snow::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

impl Channel {
    /// Fails with `PermissionDenied` if the peer has another secret.
    pub fn connect(address: SocketAddr, secret: &Secret) -> io::Result<Channel> {
        let key = control::key(secret);
        let noise = noise::builder(&key, MAGIC).and_then(Builder::build_initiator);
        let mut noise = noise.map_err(invalid)?;
        let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        stream.write_all(MAGIC)?;
        write_handshake(&stream, &mut noise)?;
        read_handshake(&stream, &mut noise)?;
        Channel::new(stream, noise)
    }

    /// The caller has seen the magic, but not read it.
    pub fn accept(mut stream: TcpStream, secret: &Secret) -> io::Result<Channel> {
        let key = control::key(secret);
        let noise = noise::builder(&key, MAGIC).and_then(Builder::build_responder);
        let mut noise = noise.map_err(invalid)?;
        stream.read_exact(&mut [0; MAGIC.len()])?;
        if let Err(error) = read_handshake(&stream, &mut noise) {
            // An empty message tells the node that retrying is useless.
            if error.kind() == io::ErrorKind::PermissionDenied {
                write_frame(&mut stream, &Vec::<u8>::new())?;
            }
            return Err(error);
        }
        write_handshake(&stream, &mut noise)?;
        Channel::new(stream, noise)
    }

    fn new(stream: TcpStream, noise: HandshakeState) -> io::Result<Channel> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let noise = noise.into_transport_mode().map_err(invalid)?;
        Ok(Channel { stream, noise })
    }

    pub fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let plain = codec::encode(message);
        let mut sealed = vec![0; plain.len() + TAG_LEN];
        (self.noise.write_message(&plain, &mut sealed)).map_err(invalid)?;
        write_frame(&mut self.stream, &sealed)
    }

    pub fn receive<T: DeserializeOwned>(&mut self, timeout: Duration) -> io::Result<T> {
        // An orderly close tells the peer that this process has exited.
        let reset = |_: &_| _ = set_socket_linger(&self.stream, Some(Duration::ZERO));
        let sealed = read(&self.stream, timeout).inspect_err(reset)?;
        let mut plain = vec![0; sealed.len()];
        let len = (self.noise.read_message(&sealed, &mut plain)).map_err(invalid)?;
        Ok(codec::decode(&plain[..len])?)
    }
}
