//! What the kernel keeps of a socket: its addresses, with whom it is connected, and what has come and not been read. And sockets made of that.

use std::io;
use std::mem::zeroed;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use super::errno::check;
use super::process::owned;

pub const UNIX: i32 = libc::AF_UNIX;
pub const STREAM: i32 = libc::SOCK_STREAM;
pub const DATAGRAM: i32 = libc::SOCK_DGRAM;
const LONGEST_ADDRESS: usize = 128;
/// A queue of connections that is as long as the kernel allows.
const QUEUE: i32 = 4096;

/// Options that a program sees and that a new socket does not have by itself: level and name.
const OPTIONS: [(i32, i32); 11] = [
    (libc::SOL_SOCKET, libc::SO_REUSEADDR),
    (libc::SOL_SOCKET, libc::SO_REUSEPORT),
    (libc::SOL_SOCKET, libc::SO_KEEPALIVE),
    (libc::SOL_SOCKET, libc::SO_BROADCAST),
    (libc::SOL_SOCKET, libc::SO_PASSCRED),
    (libc::SOL_SOCKET, libc::SO_LINGER),
    (libc::SOL_SOCKET, libc::SO_RCVTIMEO),
    (libc::SOL_SOCKET, libc::SO_SNDTIMEO),
    (libc::SOL_SOCKET, libc::SO_OOBINLINE),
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
    let mut entry = libc::pollfd {
        fd: socket.as_raw_fd(),
        events: libc::POLLRDHUP | libc::POLLPRI,
        revents: 0,
    };
    // SAFETY: `entry` is one live element.
    let is_whole = unsafe { libc::poll(&raw mut entry, 1, 0) } == 0;
    let is_plain = kind == STREAM
        && (domain == UNIX || protocol == libc::IPPROTO_TCP)
        && number(socket, libc::SO_RCVLOWAT).ok()? == 1
        && !options(socket).iter().any(is_unusual);
    // The kernel counts its own overhead in the other half.
    let room = number(socket, libc::SO_SNDBUF).ok()? / 2;
    (is_whole && is_plain && room >= libc::PIPE_BUF as i32).then_some(room as u64)
}

fn number(socket: &impl AsRawFd, name: i32) -> io::Result<i32> {
    let bytes = option(socket.as_raw_fd(), (libc::SOL_SOCKET, name))?;
    let bytes = bytes.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
    Ok(i32::from_ne_bytes(*bytes))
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

/// What has come and not been read: one piece for a stream, else a message each.
///
/// # Errors
///
/// When descriptors are among it.
pub fn waiting(socket: &impl AsRawFd, kind: i32) -> io::Result<Vec<Vec<u8>>> {
    let (fd, mut found) = (socket.as_raw_fd(), Vec::new());
    let mut room = vec![0; 16 << 20];
    if kind == STREAM {
        let (len, _) = peek(fd, &mut room)?;
        return Ok((len > 0)
            .then(|| room[..len].to_vec())
            .into_iter()
            .collect());
    }
    // From now on a look begins behind the last one.
    look_from(fd, 0)?;
    let looked = loop {
        match peek(fd, &mut room) {
            Ok((len, true)) => found.push(room[..len].to_vec()),
            Ok(_) => break Ok(found),
            Err(error) => break Err(error),
        }
    };
    look_from(fd, -1)?;
    looked
}

fn look_from(fd: RawFd, offset: i32) -> io::Result<()> {
    let place = (libc::SOL_SOCKET, libc::SO_PEEK_OFF);
    set_option(fd, place, &offset.to_ne_bytes())
}

/// How many bytes there are, and whether there is anything: a message may have none.
fn peek(fd: RawFd, room: &mut [u8]) -> io::Result<(usize, bool)> {
    let mut piece = libc::iovec {
        iov_base: room.as_mut_ptr().cast(),
        iov_len: room.len(),
    };
    // SAFETY: all-zero is an empty `msghdr`.
    let mut message: libc::msghdr = unsafe { zeroed() };
    (message.msg_iov, message.msg_iovlen) = (&raw mut piece, 1);
    // SAFETY: the message has one piece of live memory, and no room for descriptors.
    let len = unsafe { libc::recvmsg(fd, &raw mut message, libc::MSG_PEEK | libc::MSG_DONTWAIT) };
    match check(len as i64) {
        Ok(_) if message.msg_flags & libc::MSG_CTRUNC != 0 => Err(io::Error::other(
            "a message with descriptors is on its way to it",
        )),
        Ok(len) => Ok((len as usize, true)),
        // Nothing is there, or it is not connected.
        Err(_) => Ok((0, false)),
    }
}

/// The end of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tcp {
    /// All that was written is at the other end.
    pub is_through: bool,
    /// The other end has been closed.
    pub is_ended: bool,
}

/// How a TCP connection is.
///
/// # Errors
///
/// When it is none.
pub fn tcp(socket: &impl AsRawFd) -> io::Result<Tcp> {
    const CLOSE_WAIT: u8 = 8;
    /// Offset of `tcpi_notsent_bytes` in `struct tcp_info`.
    const NOT_SENT: usize = 144;
    let info = option(socket.as_raw_fd(), (libc::IPPROTO_TCP, libc::TCP_INFO))?;
    let not_sent = info.get(NOT_SENT..).and_then(|rest| rest.first_chunk());
    Ok(Tcp {
        is_through: not_sent == Some(&[0; 4]),
        is_ended: info.first() == Some(&CLOSE_WAIT),
    })
}

/// The other end of a Unix socket, by their inodes, and which ways are shut (1: to it, 2: from it).
///
/// # Errors
///
/// Where the kernel does not tell.
pub fn other_end(inode: u64) -> io::Result<(Option<u64>, u8)> {
    const SOCK_DIAG: i32 = 4;
    const BY_FAMILY: u16 = 20;
    const REQUEST: u16 = 1;
    const SHOW_PEER: u32 = 4;
    const PEER: u16 = 2;
    const SHUT: u16 = 6;
    /// `struct nlmsghdr` and `struct unix_diag_msg`.
    const HEADS: usize = 16 + 16;
    let asks = new((libc::AF_NETLINK, DATAGRAM, SOCK_DIAG))?;
    let mut question = Vec::new();
    question.extend_from_slice(&40u32.to_ne_bytes());
    question.extend_from_slice(&[BY_FAMILY, REQUEST].map(u16::to_ne_bytes).concat());
    question.extend_from_slice(&[0; 8]);
    question.extend_from_slice(&[UNIX as u8, 0, 0, 0]);
    let words = [u32::MAX, inode as u32, SHOW_PEER, u32::MAX, u32::MAX];
    question.extend_from_slice(&words.map(u32::to_ne_bytes).concat());
    // SAFETY: the buffer is live and as long as said.
    let sent = unsafe {
        libc::send(
            asks.as_raw_fd(),
            question.as_ptr().cast(),
            question.len(),
            0,
        )
    };
    check(sent as i64)?;
    let mut answer = [0u8; 4096];
    // SAFETY: as above.
    let got = unsafe {
        libc::recv(
            asks.as_raw_fd(),
            answer.as_mut_ptr().cast(),
            answer.len(),
            0,
        )
    };
    let answer = &answer[..check(got as i64)? as usize];
    let kind = answer
        .get(4..6)
        .map(|kind| u16::from_ne_bytes([kind[0], kind[1]]));
    if kind != Some(BY_FAMILY) {
        return Err(io::Error::other(
            "the kernel does not tell with whom it is connected (unix_diag)",
        ));
    }
    let (mut peer, mut shut, mut rest) = (None, 0, answer.get(HEADS..).unwrap_or_default());
    while let Some((head, _)) = rest.split_at_checked(4) {
        let word = |at: usize| u16::from_ne_bytes([head[at], head[at + 1]]);
        let (len, kind) = (usize::from(word(0)), word(2));
        let Some(value) = rest.get(4..len) else { break };
        match (kind, value.first_chunk::<4>()) {
            (PEER, Some(inode)) => peer = Some(u64::from(u32::from_ne_bytes(*inode))),
            (SHUT, _) => shut = value.first().copied().unwrap_or(0),
            _ => {}
        }
        rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok((peer.filter(|peer| *peer != 0), shut))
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

/// Sends it in one piece, with as much room as this user may have.
///
/// # Errors
///
/// Those of `send`, which does not wait.
pub fn send(socket: RawFd, bytes: &[u8]) -> io::Result<()> {
    let wanted = (bytes.len() as i32).saturating_mul(2).max(1 << 18);
    let room = |name: i32| (libc::SOL_SOCKET, name, wanted.to_ne_bytes().to_vec());
    set_options(&socket, &[libc::SO_SNDBUF, libc::SO_SNDBUFFORCE].map(room));
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: the buffer is live and as long as said.
    let sent = unsafe { libc::send(socket, bytes.as_ptr().cast(), bytes.len(), flags) };
    match check(sent as i64)? as usize == bytes.len() {
        true => Ok(()),
        false => Err(io::ErrorKind::WriteZero.into()),
    }
}

/// Has the end of a connection be its end for the kernel, too, which keeps its address otherwise for a minute.
pub fn end_at_once(socket: &impl AsRawFd) {
    let value = [1i32, 0].map(i32::to_ne_bytes).concat();
    set_options(socket, &[(libc::SOL_SOCKET, libc::SO_LINGER, value)]);
}

/// Shuts these ways (1: to it, 2: from it).
pub fn shut(socket: &impl AsRawFd, ways: u8) {
    let how = match ways {
        1 => libc::SHUT_RD,
        2 => libc::SHUT_WR,
        3 => libc::SHUT_RDWR,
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
                send(one.as_raw_fd(), message).unwrap();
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
        assert!(
            tcp(&one).unwrap()
                == Tcp {
                    is_through: true,
                    is_ended: false
                }
        );
        assert_eq!(waiting(&other, STREAM).unwrap(), [b"text"]);
        let own = internet(&own_address(&one).unwrap());
        assert_eq!(own, internet(&other_address(&other).unwrap()));
        assert_eq!(own, one.local_addr().ok());
        assert!(listens(&listener).unwrap() && !listens(&one).unwrap());
    }
}
