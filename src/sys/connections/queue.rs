//! Reads the receive queue of a socket without changing it.

use std::io;
use std::mem::zeroed;
use std::os::fd::{AsRawFd, RawFd};

use super::{DATAGRAM, STREAM, has_error, is_now, number, set_number};
use crate::sys::errno::check;

/// What has come and not been read: one piece for a stream, else a message each.
///
/// # Errors
///
/// If it holds descriptors or out-of-band data, or reading would clear a pending error.
pub fn waiting(socket: &impl AsRawFd, kind: i32) -> io::Result<Vec<Vec<u8>>> {
    if is_now(socket, libc::POLLPRI) & libc::POLLPRI != 0 {
        return Err(io::Error::other("it has unread out-of-band data"));
    }
    // A read that finds no data, or any read of messages, would clear the job's pending error.
    if kind == STREAM && unread(socket)? == 0 {
        return Ok(Vec::new());
    }
    if kind != STREAM && has_error(socket) {
        return Err(io::Error::other("it has a pending error"));
    }
    // Older kernels have no peek offset for TCP.
    let original = number(socket, libc::SO_PEEK_OFF).unwrap_or(-1);
    if kind == STREAM && original < 0 {
        return peek_all(socket, kind);
    }
    set_number(socket, libc::SO_PEEK_OFF, 0)?;
    let found = peek_all(socket, kind);
    set_number(socket, libc::SO_PEEK_OFF, original).and(found)
}

/// The number of queued bytes. For a datagram socket, only the first message counts.
fn unread(socket: &impl AsRawFd) -> io::Result<usize> {
    let mut count: libc::c_int = 0;
    // SAFETY: the kernel stores one `int`.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::FIONREAD, &raw mut count) };
    check(i64::from(result)).map(|_| count as usize)
}

fn peek_all(socket: &impl AsRawFd, kind: i32) -> io::Result<Vec<Vec<u8>>> {
    // A Unix socket has as much as its other end may send.
    let most = number(socket, libc::SO_RCVBUF)? as usize;
    let mut room = vec![0; most.max(8 << 20) * 2];
    let (mut found, mut total, queued) = (Vec::new(), 0, unread(socket)?);
    while let (len, true) = peek(socket.as_raw_fd(), &mut room)? {
        // On a SOCK_SEQPACKET socket, end-of-file reads like an endless series of empty messages.
        if len == 0
            && kind != DATAGRAM
            && is_now(socket, libc::POLLRDHUP) != 0
            && total >= unread(socket)?
        {
            break;
        }
        total += len;
        found.push(room[..len].to_vec());
        if kind == STREAM {
            break;
        }
    }
    match total < queued {
        true => Err(io::Error::other("some of its queued data cannot be read")),
        false => Ok(found),
    }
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
            "it has a queued message that carries file descriptors",
        )),
        Ok(len) => Ok((len as usize, true)),
        // Nothing is there, or it is not connected.
        Err(_) => Ok((0, false)),
    }
}
