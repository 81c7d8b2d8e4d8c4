//! What the kernel keeps of a socket: its addresses, with whom it is connected, and what has come and not been read. And sockets made of that.

mod ends;
mod multicast;
mod queue;
mod tuning;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

use super::errno::check;
use super::process::owned;
use super::socket::wait_writable;

pub use ends::{Tcp, other_end, tcp, written};
pub use queue::waiting;
pub use tuning::Tuning;
pub(crate) use tuning::unsaved_options;

pub const UNIX: i32 = libc::AF_UNIX;
pub const STREAM: i32 = libc::SOCK_STREAM;
pub const DATAGRAM: i32 = libc::SOCK_DGRAM;
/// Ways of a connection, as one end sees them.
const TO_IT: u8 = 1;
pub const FROM_IT: u8 = 2;
pub const BOTH_WAYS: u8 = TO_IT | FROM_IT;
const LONGEST_ADDRESS: usize = 128;
/// A queue of connections that is as long as the kernel allows.
const QUEUE: i32 = 4096;

/// Options that a program sees and that a new socket does not have by itself: level and name.
const OPTIONS: [(i32, i32); 13] = [
    (libc::SOL_SOCKET, libc::SO_REUSEADDR),
    (libc::SOL_SOCKET, libc::SO_REUSEPORT),
    (libc::SOL_SOCKET, libc::SO_KEEPALIVE),
    (libc::SOL_SOCKET, libc::SO_BROADCAST),
    (libc::SOL_SOCKET, libc::SO_PASSCRED),
    (libc::SOL_SOCKET, libc::SO_LINGER),
    (libc::SOL_SOCKET, libc::SO_RCVTIMEO),
    (libc::SOL_SOCKET, libc::SO_SNDTIMEO),
    (libc::SOL_SOCKET, libc::SO_OOBINLINE),
    (libc::IPPROTO_IP, libc::IP_FREEBIND),
    (libc::IPPROTO_IP, libc::IP_TRANSPARENT),
    (libc::IPPROTO_TCP, libc::TCP_NODELAY),
    (libc::IPPROTO_IPV6, libc::IPV6_V6ONLY),
];

/// Domain, type and protocol of a socket.
///
/// # Errors
///
/// When it is none.
pub fn kind(socket: &impl AsRawFd) -> io::Result<(i32, i32, i32)> {
    let of = |name: i32| number(socket, name);
    Ok((
        of(libc::SO_DOMAIN)?,
        of(libc::SO_TYPE)?,
        of(libc::SO_PROTOCOL)?,
    ))
}

/// Whether it waits for connections.
///
/// # Errors
///
/// When it is no socket.
pub fn listens(socket: &impl AsRawFd) -> io::Result<bool> {
    number(socket, libc::SO_ACCEPTCONN).map(|listens| listens != 0)
}

/// How many bytes a connection is sure to take at once when nothing is on its way, if it is a Unix or TCP stream that is open both ways and whose reads and
/// writes do nothing but wait and move bytes.
pub fn room_of_plain_stream(socket: &impl AsRawFd) -> Option<u64> {
    const UNUSUAL: [i32; 4] = [
        libc::SO_RCVTIMEO,
        libc::SO_SNDTIMEO,
        libc::SO_PASSCRED,
        libc::SO_OOBINLINE,
    ];
    let (domain, kind, protocol) = self::kind(socket).ok()?;
    let is_unusual =
        |(level, name, _): &Choice| *level == libc::SOL_SOCKET && UNUSUAL.contains(name);
    let is_whole = is_now(socket, libc::POLLRDHUP | libc::POLLPRI) == 0;
    let is_plain = kind == STREAM
        && (domain == UNIX || protocol == libc::IPPROTO_TCP)
        && number(socket, libc::SO_RCVLOWAT).ok()? == 1
        && !options(socket).iter().any(is_unusual);
    // The kernel counts its own overhead in the other half.
    let room = number(socket, libc::SO_SNDBUF).ok()? / 2;
    (is_whole && is_plain && room >= libc::PIPE_BUF as i32).then_some(room as u64)
}

/// Whether an error, such as a connection reset, is pending. It stays pending.
pub fn has_error(socket: &impl AsRawFd) -> bool {
    is_now(socket, 0) & libc::POLLERR != 0
}

/// Which of these events of `poll` it has now, and of those that are always told.
fn is_now(socket: &impl AsRawFd, events: i16) -> i16 {
    let mut entry = libc::pollfd {
        fd: socket.as_raw_fd(),
        events,
        revents: 0,
    };
    // SAFETY: `entry` is one live element.
    match unsafe { libc::poll(&raw mut entry, 1, 0) } {
        ..0 => libc::POLLERR,
        _ => entry.revents,
    }
}

fn number(socket: &impl AsRawFd, name: i32) -> io::Result<i32> {
    let bytes = option(socket.as_raw_fd(), (libc::SOL_SOCKET, name))?;
    let bytes = bytes.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
    Ok(i32::from_ne_bytes(*bytes))
}

fn set_number(socket: &impl AsRawFd, name: i32, value: i32) -> io::Result<()> {
    set_option(
        socket.as_raw_fd(),
        (libc::SOL_SOCKET, name),
        &value.to_ne_bytes(),
    )
}

fn option(fd: RawFd, (level, name): (i32, i32)) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; 256];
    let mut len = bytes.len() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to a live buffer of that length.
    let result =
        unsafe { libc::getsockopt(fd, level, name, bytes.as_mut_ptr().cast(), &raw mut len) };
    check(i64::from(result))?;
    bytes.truncate(len as usize);
    Ok(bytes)
}

/// A level and a name, and the value there.
pub type Choice = (i32, i32, Vec<u8>);

/// Its options that are other than zero.
pub fn options(socket: &impl AsRawFd) -> Vec<Choice> {
    let fd = socket.as_raw_fd();
    let all = OPTIONS.iter().filter_map(|(level, name)| {
        let value = option(fd, (*level, *name)).ok()?;
        value
            .iter()
            .any(|byte| *byte != 0)
            .then_some((*level, *name, value))
    });
    all.collect()
}

/// The option by which a socket may have an address of which the kernel still waits for late packets.
pub fn reusable() -> Choice {
    (
        libc::SOL_SOCKET,
        libc::SO_REUSEADDR,
        1i32.to_ne_bytes().to_vec(),
    )
}

/// Gives them to another one.
pub fn set_options(socket: &impl AsRawFd, options: &[Choice]) {
    for (level, name, value) in options {
        // What the kernel does not take was not important to it before.
        let _ = set_option(socket.as_raw_fd(), (*level, *name), value);
    }
}

fn set_option(fd: RawFd, (level, name): (i32, i32), value: &[u8]) -> io::Result<()> {
    let (at, len) = (value.as_ptr().cast(), value.len() as libc::socklen_t);
    // SAFETY: the kernel reads `len` bytes of a live buffer.
    check(i64::from(unsafe {
        libc::setsockopt(fd, level, name, at, len)
    }))
    .map(drop)
}

type Asks = unsafe extern "C" fn(RawFd, *mut libc::sockaddr, *mut libc::socklen_t) -> i32;

fn address(fd: RawFd, asks: Asks) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; LONGEST_ADDRESS];
    let mut len = bytes.len() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to a live buffer of that length.
    check(i64::from(unsafe {
        asks(fd, bytes.as_mut_ptr().cast(), &raw mut len)
    }))?;
    bytes.truncate(len as usize);
    Ok(bytes)
}

/// Its own address, as `bind` takes it.
///
/// # Errors
///
/// When it is no socket.
pub fn own_address(socket: &impl AsRawFd) -> io::Result<Vec<u8>> {
    address(socket.as_raw_fd(), libc::getsockname)
}

/// That of the other end; `None`: it is not connected.
pub fn other_address(socket: &impl AsRawFd) -> Option<Vec<u8>> {
    address(socket.as_raw_fd(), libc::getpeername).ok()
}

/// An address of the Internet, the same whichever version a program calls it by.
pub fn internet(address: &[u8]) -> Option<SocketAddr> {
    let family = i32::from(u16::from_ne_bytes(*address.first_chunk()?));
    let port = u16::from_be_bytes(address.get(2..4)?.try_into().ok()?);
    let ip = match family {
        libc::AF_INET => Ipv4Addr::from(<[u8; 4]>::try_from(address.get(4..8)?).ok()?).into(),
        libc::AF_INET6 => {
            Ipv6Addr::from(<[u8; 16]>::try_from(address.get(8..24)?).ok()?).to_canonical()
        }
        _ => return None,
    };
    Some((ip, port).into())
}

/// Its own address of the Internet, and that of the other end.
pub fn internet_ends(socket: &impl AsRawFd) -> Option<(SocketAddr, SocketAddr)> {
    internet(&own_address(socket).ok()?).zip(internet(&other_address(socket)?))
}

/// Addresses of this machine alone for a socket of this domain, with a port that the kernel chooses. One of them may be switched off.
pub fn loopbacks(domain: i32) -> Vec<Vec<u8>> {
    let (family, own) = ((domain as u16).to_ne_bytes(), Ipv4Addr::LOCALHOST);
    let six = |ip: Ipv6Addr| [&family[..], &[0; 6], &ip.octets(), &[0; 4]].concat();
    match domain {
        libc::AF_INET6 => vec![six(Ipv6Addr::LOCALHOST), six(own.to_ipv6_mapped())],
        _ => vec![[&family[..], &[0; 2], &own.octets(), &[0; 8]].concat()],
    }
}

/// A socket of this kind.
///
/// # Errors
///
/// Those of `socket`.
pub fn new((domain, kind, protocol): (i32, i32, i32)) -> io::Result<OwnedFd> {
    // SAFETY: takes no pointers.
    let fd = check(i64::from(unsafe {
        libc::socket(domain, kind | libc::SOCK_CLOEXEC, protocol)
    }))?;
    Ok(owned(fd))
}

/// Two Unix sockets that are connected with each other.
///
/// # Errors
///
/// Those of `socketpair`.
pub fn pair(kind: i32) -> io::Result<[OwnedFd; 2]> {
    let mut ends = [0; 2];
    // SAFETY: `ends` has room for two descriptors.
    let made = unsafe { libc::socketpair(UNIX, kind | libc::SOCK_CLOEXEC, 0, ends.as_mut_ptr()) };
    check(i64::from(made))?;
    Ok(ends.map(|end| owned(end.into())))
}

type Goes = unsafe extern "C" fn(RawFd, *const libc::sockaddr, libc::socklen_t) -> i32;

fn with_address(socket: &impl AsRawFd, address: &[u8], goes: Goes) -> io::Result<()> {
    let (at, len) = (address.as_ptr().cast(), address.len() as libc::socklen_t);
    // SAFETY: the kernel reads `len` bytes of a live buffer.
    check(i64::from(unsafe { goes(socket.as_raw_fd(), at, len) })).map(drop)
}

/// # Errors
///
/// Those of `bind`.
pub fn bind(socket: &impl AsRawFd, address: &[u8]) -> io::Result<()> {
    with_address(socket, address, libc::bind)
}

/// # Errors
///
/// Those of `connect`.
pub fn connect(socket: &impl AsRawFd, address: &[u8]) -> io::Result<()> {
    with_address(socket, address, libc::connect)
}

/// # Errors
///
/// Those of `listen`.
pub fn listen(socket: &impl AsRawFd) -> io::Result<()> {
    // SAFETY: takes no pointers.
    check(i64::from(unsafe {
        libc::listen(socket.as_raw_fd(), QUEUE)
    }))
    .map(drop)
}

/// # Errors
///
/// Those of `accept`.
pub fn accept(socket: &impl AsRawFd) -> io::Result<OwnedFd> {
    let (null, flags) = (std::ptr::null_mut(), libc::SOCK_CLOEXEC);
    // SAFETY: both pointers may be null.
    let fd = check(i64::from(unsafe {
        libc::accept4(socket.as_raw_fd(), null, null.cast(), flags)
    }))?;
    Ok(owned(fd))
}

/// Gives the end of a TCP connection room for so many bytes, as the kernel does by itself for a program that waits for that many. Whoever sets the room
/// outright needs a privilege for it, and keeps the kernel from changing it later.
pub fn make_room(socket: &impl AsRawFd, bytes: u64) {
    for least in [i32::try_from(bytes).unwrap_or(i32::MAX), 1] {
        let _ = set_number(socket, libc::SO_RCVLOWAT, least);
    }
}

/// Sends all of it to an end at which nobody reads yet, with as much room as this user may have.
///
/// # Errors
///
/// Those of `send`, which does not wait.
pub fn send(socket: &impl AsRawFd, mut bytes: &[u8]) -> io::Result<()> {
    /// In which TCP has acknowledged all that the other end has room for.
    const ACKNOWLEDGED: Duration = Duration::from_millis(500);
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    loop {
        let (at, len) = (bytes.as_ptr().cast(), bytes.len());
        // SAFETY: the buffer is live and as long as said.
        match check(unsafe { libc::send(socket.as_raw_fd(), at, len, flags) } as i64) {
            Ok(sent) if sent as usize == len => return Ok(()),
            Ok(sent) => bytes = &bytes[sent as usize..],
            Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EMSGSIZE)) => {
                let has_room = kind(socket)?.0 != UNIX && wait_writable(socket, ACKNOWLEDGED)?;
                if !has_room && !widen(socket)? {
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Has it take more to send; false: this user may have no more.
fn widen(socket: &impl AsRawFd) -> io::Result<bool> {
    // The kernel doubles what it is told.
    let before = number(socket, libc::SO_SNDBUF)?;
    set_number(socket, libc::SO_SNDBUFFORCE, before)
        .or_else(|_| set_number(socket, libc::SO_SNDBUF, before))?;
    Ok(number(socket, libc::SO_SNDBUF)? > before)
}

/// Has the end of a connection be its end for the kernel, too, which keeps its address otherwise for a minute, at the end that has closed first.
/// What is unsent is lost.
pub fn end_at_once(socket: &impl AsRawFd) {
    let value = [1i32, 0].map(i32::to_ne_bytes).concat();
    set_options(socket, &[(libc::SOL_SOCKET, libc::SO_LINGER, value)]);
}

/// Shuts these ways.
pub fn shut(socket: &impl AsRawFd, ways: u8) {
    let how = match ways {
        TO_IT => libc::SHUT_RD,
        FROM_IT => libc::SHUT_WR,
        BOTH_WAYS => libc::SHUT_RDWR,
        _ => return,
    };
    // SAFETY: takes no pointers. The other end may have shut it already.
    unsafe { libc::shutdown(socket.as_raw_fd(), how) };
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn inode(socket: &impl AsRawFd) -> u64 {
        let path = format!("/proc/self/fd/{}", socket.as_raw_fd());
        std::fs::metadata(path).unwrap().ino()
    }

    #[test]
    fn what_waits_in_a_pair_is_seen_and_stays() {
        for kind in [STREAM, DATAGRAM, libc::SOCK_SEQPACKET] {
            let [one, other] = pair(kind).unwrap();
            assert_eq!(other_end(inode(&one)).unwrap(), (Some(inode(&other)), 0));
            for message in [&b"one"[..], b"two!"] {
                send(&one, message).unwrap();
            }
            let whole = match kind {
                STREAM => vec![b"onetwo!".to_vec()],
                _ => vec![b"one".to_vec(), b"two!".to_vec()],
            };
            for _ in 0..2 {
                assert_eq!(waiting(&other, kind).unwrap(), whole);
            }
            assert!(waiting(&one, kind).unwrap().is_empty());
            let mut first = [0; 3];
            std::fs::File::from(other).read_exact(&mut first).unwrap();
            assert_eq!(&first, b"one");
        }
    }

    #[test]
    fn what_waits_in_a_connection_is_seen_and_stays() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut one = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (other, _) = listener.accept().unwrap();
        one.write_all(b"text").unwrap();
        let open = tcp(&one).unwrap();
        assert!(open.is_through && !open.is_ended && !open.has_shut && !open.calls);
        assert_eq!(waiting(&other, STREAM).unwrap(), [b"text"]);
        let own = internet(&own_address(&one).unwrap());
        assert_eq!(own, internet(&other_address(&other).unwrap()));
        assert_eq!(own, one.local_addr().ok());
        assert!(listens(&listener).unwrap() && !listens(&one).unwrap());
    }

    #[test]
    fn a_connection_takes_again_all_that_it_can_have_had() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let one = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (other, _) = listener.accept().unwrap();
        let limits = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_rmem").unwrap();
        let most: usize = limits.split_whitespace().last().unwrap().parse().unwrap();
        let bytes: Vec<u8> = (0..most).map(|at| (at % 251) as u8).collect();
        make_room(&other, most as u64);
        for part in bytes.chunks(1 << 20) {
            send(&one, part).unwrap();
        }
        drop(one);
        let mut read = Vec::new();
        (&other).read_to_end(&mut read).unwrap();
        assert!(read == bytes);
    }
}
