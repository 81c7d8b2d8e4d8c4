//! Sockets whose two ends are on this machine, as the link process uses them.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use rustix::net::{
    self, AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType, netlink,
    sockopt,
};

use super::mem::word32;
use super::procfs::tcp_table;
use super::socket::{self, set_option};
use super::unix::check;

const BACKLOG: i32 = 4096;
/// A larger buffer would hide the speed of the network from a sender.
const RECEIVE_BUFFER: usize = 208 << 10;

/// A non-blocking listener. Its connections use keepalive, and have no timeout of their own.
pub(crate) fn listen(address: Ipv4Addr, port: u16) -> io::Result<TcpListener> {
    let listener = TcpListener::bind((address, port))?;
    listener.set_nonblocking(true)?;
    socket::set_backlog(&listener, BACKLOG)?;
    socket::tune_tcp(&listener)?;
    sockopt::set_tcp_user_timeout(&listener, 0)?;
    sockopt::set_socket_recv_buffer_size(&listener, RECEIVE_BUFFER)?;
    Ok(listener)
}

/// Returns the accepted and the connecting end of a new connection to `listener`, both
/// non-blocking. Connections of other processes are closed.
pub(crate) fn pair(listener: &TcpListener) -> io::Result<(TcpStream, TcpStream)> {
    const TIMEOUT: Duration = Duration::from_millis(500);
    (0..=BACKLOG).find(|_| listener.accept().is_err());
    let caller = TcpStream::connect_timeout(&listener.local_addr()?, TIMEOUT)?;
    caller.set_nonblocking(true)?;
    caller.set_nodelay(true)?;
    while socket::wait_readable(listener, TIMEOUT)? {
        let (accepted, from) = listener.accept()?;
        if from == caller.local_addr()? {
            accepted.set_nonblocking(true)?;
            return Ok((accepted, caller));
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// A muted socket drops all packets and sends no keepalives, so its peer sees a network outage.
/// Unlike a socket filter, a minimum TTL is open to all users on every kernel.
pub(crate) fn set_muted(stream: &TcpStream, muted: bool) -> io::Result<()> {
    let ttl = if muted { 255 } else { 0 };
    set_option(stream.as_raw_fd(), libc::IPPROTO_IP, libc::IP_MINTTL, ttl)?;
    sockopt::set_socket_keepalive(stream, !muted)?;
    // Setting the idle time sends an overdue keepalive, which detects a peer that has given up.
    Ok(sockopt::set_tcp_keepidle(
        stream,
        sockopt::tcp_keepidle(stream)?,
    )?)
}

/// Whether a reset would discard data that was written.
pub(crate) fn has_unsent(stream: &TcpStream) -> bool {
    const SIOCOUTQNSD: libc::Ioctl = 0x894b;
    let mut bytes = 0i32;
    // SAFETY: the kernel stores an `int` in `bytes`, which outlives the call.
    let result = check(unsafe { libc::ioctl(stream.as_raw_fd(), SIOCOUTQNSD, &raw mut bytes) });
    result.is_ok() && bytes > 0
}

/// The user who owns the other end of a local connection, if that is still open.
pub(crate) fn peer_uid(stream: &TcpStream) -> Option<u32> {
    let (SocketAddr::V4(from), SocketAddr::V4(to)) =
        (stream.peer_addr().ok()?, stream.local_addr().ok()?)
    else {
        return None;
    };
    let (uid, inode) = owner_by_netlink(from, to).or_else(|| owner_by_proc(from, to))?;
    (inode != 0).then_some(uid)
}

/// The uid and inode of a socket; see sock_diag(7).
fn owner_by_netlink(from: SocketAddrV4, to: SocketAddrV4) -> Option<(u32, u32)> {
    const SOCK_DIAG_BY_FAMILY: u8 = 20;
    // struct nlmsghdr and struct inet_diag_req_v2
    let mut request = [0u8; 72];
    request[..7].copy_from_slice(&[
        72,
        0,
        0,
        0,
        SOCK_DIAG_BY_FAMILY,
        0,
        libc::NLM_F_REQUEST as u8,
    ]);
    request[16..18].copy_from_slice(&[libc::AF_INET as u8, libc::IPPROTO_TCP as u8]);
    request[24..26].copy_from_slice(&from.port().to_be_bytes());
    request[26..28].copy_from_slice(&to.port().to_be_bytes());
    request[28..32].copy_from_slice(&from.ip().octets());
    request[44..48].copy_from_slice(&to.ip().octets());
    // INET_DIAG_NOCOOKIE
    request[64..].fill(0xff);
    let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::SOCK_DIAG));
    let socket =
        net::socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol).ok()?;
    net::send(&socket, &request, SendFlags::empty()).ok()?;
    // struct nlmsghdr and struct inet_diag_msg
    let mut reply = [0u8; 88];
    net::recv(&socket, &mut reply[..], RecvFlags::DONTWAIT).ok()?;
    // Without such a connection, the kernel would describe a listener.
    let matches = reply[4] == SOCK_DIAG_BY_FAMILY && reply[20..24] == request[24..28];
    matches.then(|| (word32(&reply, 80), word32(&reply, 84)))
}

/// The same, much more slowly, for kernels without `CONFIG_INET_DIAG`.
fn owner_by_proc(from: SocketAddrV4, to: SocketAddrV4) -> Option<(u32, u32)> {
    let table = std::fs::read_to_string("/proc/thread-self/net/tcp").ok()?;
    let entry = tcp_table(&table).find(|it| (it.local, it.peer) == (from.into(), to.into()))?;
    Some((entry.uid, entry.inode.try_into().ok()?))
}

fn packet_socket() -> io::Result<OwnedFd> {
    let (family, kind) = (AddressFamily::UNIX, SocketType::SEQPACKET);
    Ok(net::socket_with(family, kind, SocketFlags::CLOEXEC, None)?)
}

/// A Unix socket that keeps message boundaries.
pub(crate) fn listen_for_packets(path: &Path) -> io::Result<UnixListener> {
    let socket = packet_socket()?;
    net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// `timeout` applies to connecting, sending and receiving.
pub(crate) fn connect_for_packets(path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    let socket = UnixStream::from(packet_socket()?);
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    net::connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn the_owner_of_an_open_peer_is_found() {
        let (accepted, caller) = pair(&listen(Ipv4Addr::LOCALHOST, 0).unwrap()).unwrap();
        let uid = Some(crate::sys::unix::euid());
        assert_eq!(peer_uid(&accepted), uid);
        let [from, to] = [&caller, &accepted]
            .map(|it| SocketAddrV4::new(Ipv4Addr::LOCALHOST, it.local_addr().unwrap().port()));
        assert_eq!(owner_by_proc(from, to).map(|it| it.0), uid);
    }

    #[test]
    fn a_muted_socket_acknowledges_nothing_and_loses_nothing() {
        let (accepted, mut caller) = pair(&listen(Ipv4Addr::LOCALHOST, 0).unwrap()).unwrap();
        set_muted(&accepted, true).unwrap();
        caller.write_all(b"x").unwrap();
        assert!(!socket::wait_readable(&accepted, Duration::from_millis(50)).unwrap());
        assert_eq!(crate::sys::outage::unacknowledged(&caller).unwrap(), 1);
        set_muted(&accepted, false).unwrap();
        assert!(socket::wait_readable(&accepted, Duration::from_secs(60)).unwrap());
    }
}
