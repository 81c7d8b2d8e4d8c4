//! The TCP sockets of a process's network.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;

use super::{living, text};

/// The inode of the socket that has address `own` and is connected with `other`.
pub fn tcp_socket(pid: i32, own: SocketAddr, other: SocketAddr) -> Option<u64> {
    let in_table = |table: &str| {
        let lines = text(living(pid), table).ok()?;
        lines.lines().find_map(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let is_it = (address(words.get(1)?)?, address(words.get(2)?)?) == (own, other);
            words.get(9).filter(|_| is_it)?.parse().ok()
        })
    };
    in_table("net/tcp").or_else(|| in_table("net/tcp6"))
}

/// The inode and the peer address of each IPv4 socket.
pub(crate) fn tcp_peers(pid: i32) -> io::Result<Vec<(u64, SocketAddr)>> {
    let parse = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        Some((words.get(9)?.parse().ok()?, address(words.get(2)?)?))
    };
    Ok(text(pid, "net/tcp")?.lines().filter_map(parse).collect())
}

/// Whether an fd of a thread is an IPv4 connection that neither end has closed.
pub(crate) fn is_established(tid: i32, fd: i32) -> io::Result<bool> {
    const ESTABLISHED: &str = "01";
    let socket = std::fs::metadata(format!("/proc/{tid}/fd/{fd}"))?;
    let inode = socket.ino().to_string();
    Ok(text(tid, "net/tcp")?.lines().any(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        words.get(9) == Some(&inode.as_str()) && words[3] == ESTABLISHED
    }))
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
