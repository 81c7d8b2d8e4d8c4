//! How far the two ends of a connection are with each other.

use std::io;
use std::os::fd::AsRawFd;

use super::{DATAGRAM, UNIX, is_now, new, option};
use crate::sys::errno::check;

/// The end of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tcp {
    /// It waits for the other end's first answer.
    pub calls: bool,
    /// All that was written is at the other end, or never will be.
    pub is_through: bool,
    /// The other end sends no more.
    pub is_ended: bool,
    /// This one sends no more.
    pub has_shut: bool,
}

/// How a TCP connection is.
///
/// # Errors
///
/// When it is none.
pub fn tcp(socket: &impl AsRawFd) -> io::Result<Tcp> {
    const SYN_SENT: u8 = 2;
    const FIN_WAIT1: u8 = 4;
    const FIN_WAIT2: u8 = 5;
    const CLOSE: u8 = 7;
    const CLOSE_WAIT: u8 = 8;
    const LAST_ACK: u8 = 9;
    const CLOSING: u8 = 11;
    /// Offset of `tcpi_notsent_bytes` in `struct tcp_info`.
    const NOT_SENT: usize = 144;
    let info = option(socket.as_raw_fd(), (libc::IPPROTO_TCP, libc::TCP_INFO))?;
    let not_sent = info.get(NOT_SENT..).and_then(|rest| rest.first_chunk());
    let state = *info.first().ok_or(io::ErrorKind::InvalidData)?;
    // One that never was connected is in the same state as one that is over, but has not heard an end.
    let is_ended = match state {
        CLOSE => is_now(socket, libc::POLLRDHUP) & libc::POLLRDHUP != 0,
        _ => matches!(state, CLOSE_WAIT | LAST_ACK | CLOSING),
    };
    Ok(Tcp {
        calls: state == SYN_SENT,
        is_through: state == CLOSE || not_sent == Some(&[0; 4]),
        is_ended,
        has_shut: matches!(state, FIN_WAIT1 | FIN_WAIT2) || is_ended && state != CLOSE_WAIT,
    })
}

/// A count that grows with each byte that is written to a TCP socket.
///
/// # Errors
///
/// When it is none.
pub fn written(socket: &impl AsRawFd) -> io::Result<u64> {
    /// Offset of `tcpi_bytes_acked` in `struct tcp_info`.
    const ACKNOWLEDGED: usize = 120;
    let acknowledged = || {
        let info = option(socket.as_raw_fd(), (libc::IPPROTO_TCP, libc::TCP_INFO))?;
        let count = info.get(ACKNOWLEDGED..).and_then(|rest| rest.first_chunk());
        io::Result::Ok(u64::from_ne_bytes(
            *count.ok_or(io::ErrorKind::InvalidData)?,
        ))
    };
    loop {
        let (before, mut others) = (acknowledged()?, 0i32);
        // SAFETY: the kernel stores an `int` at a live one.
        let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut others) };
        check(i64::from(result))?;
        if acknowledged()? == before {
            return Ok(before + others as u64);
        }
    }
}

/// The other end of a Unix socket, by their inodes, and which ways are shut.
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
            "the kernel does not report its peer (unix_diag is required)",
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
