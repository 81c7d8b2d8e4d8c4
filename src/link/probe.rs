//! Tests whether a node is reachable at an address. Both tests are authenticated, because another
//! machine may have the same private address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use hmac::Mac;

use super::carrier::{Carrier, Hello, Identity, Transport, Welcome};
use super::control;
use crate::config::{Config, Secret};
use crate::sys::{socket, unix};
use crate::wire::auth::keyed;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const UDP_ATTEMPTS: u32 = 8;
const REQUEST: &[u8; 8] = b"MOSECHO?";
const REPLY: &[u8; 8] = b"MOSECHO!";

/// Succeeds if a carrier to `address` reaches `node`.
pub(crate) fn tcp(config: &Config, node: Ipv4Addr, address: IpAddr) -> io::Result<()> {
    let to = SocketAddr::new(address, config.ports.tcp);
    let transport = Transport::tcp(TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?)?;
    let hello = Hello {
        from: Identity {
            address: config.address,
            instance: 0,
        },
        to: node,
        resume: None,
        is_probe: true,
    };
    let mut carrier = Carrier::initiate(transport, &control::key(&config.secret), &hello)?;
    let (mut poll, mut events) = (mio::Poll::new()?, mio::Events::with_capacity(1));
    carrier.watch(poll.registry(), 0, 0)?;
    let deadline = Instant::now() + REPLY_TIMEOUT;
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        poll.poll(&mut events, Some(left))?;
        events.iter().for_each(|event| carrier.on_event(event));
        match carrier.greeting::<Welcome>()? {
            Some(welcome) if welcome.from.address == node => return Ok(()),
            Some(_) => return Err(io::Error::other("another node has that address")),
            None => {}
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Succeeds if `node` receives datagrams, and sees this node's own address as their source.
pub(crate) fn udp(config: &Config, node: Ipv4Addr) -> io::Result<()> {
    let (own, interfaces) = (config.address, unix::interface_addresses()?);
    let interface = |address| interfaces.iter().find(|it| it.1 == address).map(|it| &it.0);
    // mosd would send from the address of the other interface.
    if interface(socket::source_for(node)?) != interface(own) {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    let socket = UdpSocket::bind((own, 0))?;
    socket.connect((node, config.ports.udp))?;
    socket.set_read_timeout(Some(CONNECT_TIMEOUT / UDP_ATTEMPTS))?;
    let [request, reply] = [REQUEST, REPLY].map(|it| datagram(&config.secret, it, own, node));
    let mut bytes = [0; 64];
    for _ in 0..UDP_ATTEMPTS {
        socket.send(&request)?;
        if socket
            .recv(&mut bytes)
            .is_ok_and(|len| bytes[..len] == reply)
        {
            return Ok(());
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

pub(crate) fn is_request(bytes: &[u8]) -> bool {
    bytes.starts_with(REQUEST)
}

/// The reply of node `to` to a request of [`udp`], if that is authentic.
pub(crate) fn reply(
    secret: &Secret,
    bytes: &[u8],
    from: Ipv4Addr,
    to: Ipv4Addr,
) -> Option<Vec<u8>> {
    let tag = bytes.strip_prefix(REQUEST)?;
    mac(secret, REQUEST, from, to).verify_slice(tag).ok()?;
    Some(datagram(secret, REPLY, from, to))
}

fn mac(secret: &Secret, magic: &[u8], from: Ipv4Addr, to: Ipv4Addr) -> impl Mac + use<> {
    keyed(&control::key(secret)).chain_update([magic, &from.octets(), &to.octets()].concat())
}

fn datagram(secret: &Secret, magic: &[u8], from: Ipv4Addr, to: Ipv4Addr) -> Vec<u8> {
    [
        magic,
        &mac(secret, magic, from, to).finalize().into_bytes()[..],
    ]
    .concat()
}
