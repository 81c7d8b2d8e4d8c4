//! The TCP sockets of a process's network.

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::{living, text};

/// A line of `/proc/net/tcp` or `tcp6`.
pub(crate) struct TcpEntry {
    pub local: SocketAddr,
    pub peer: SocketAddr,
    pub is_established: bool,
    pub uid: u32,
    pub inode: u64,
}

pub(crate) fn tcp_table(text: &str) -> impl Iterator<Item = TcpEntry> {
    text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        Some(TcpEntry {
            local: address(words.nth(1)?)?,
            peer: address(words.next()?)?,
            is_established: words.next()? == "01",
            uid: words.nth(3)?.parse().ok()?,
            inode: words.nth(1)?.parse().ok()?,
        })
    })
}

/// The inode of the socket that has address `own` and is connected with `other`.
pub fn tcp_socket(pid: i32, own: SocketAddr, other: SocketAddr) -> Option<u64> {
    let is_it = |it: &TcpEntry| (it.local, it.peer) == (own, other);
    let find = |file| tcp_table(&text(living(pid), file).ok()?).find(is_it);
    Some(find("net/tcp").or_else(|| find("net/tcp6"))?.inode)
}

/// The inode and the peer address of each IPv4 socket.
pub(crate) fn tcp_peers(pid: i32) -> io::Result<Vec<(u64, SocketAddr)>> {
    let text = text(pid, "net/tcp")?;
    Ok(tcp_table(&text).map(|it| (it.inode, it.peer)).collect())
}

/// Whether a socket is an IPv4 connection that neither end has closed.
pub(crate) fn is_established(pid: i32, inode: u64) -> io::Result<bool> {
    Ok(tcp_table(&text(living(pid), "net/tcp")?).any(|it| it.inode == inode && it.is_established))
}

/// The kernel prints words of 32 bits as this processor has them in memory.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| u32::from_str_radix(ip.get(at..at + 8)?, 16).ok();
    let words: Option<Vec<u32>> = (0..ip.len()).step_by(8).map(word).collect();
    let bytes: Vec<u8> = words?.into_iter().flat_map(u32::to_ne_bytes).collect();
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(four) => IpAddr::from(four),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?).into())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn the_other_end_of_a_connection_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let caller = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let called = File::from(OwnedFd::from(listener.accept().unwrap().0));
        let (own, other) = (caller.local_addr().unwrap(), caller.peer_addr().unwrap());
        let found = tcp_socket(std::process::id() as i32, other, own);
        assert_eq!(found, Some(called.metadata().unwrap().ino()));
        let mapped = address("0000000000000000FFFF00000100007F:0016");
        assert_eq!(mapped, "127.0.0.1:22".parse().ok());
    }
}
