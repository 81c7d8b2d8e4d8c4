//! What is asked of a deputy about a socket that has a time-out of its own.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::migrate::deputy::Deputy;
use crate::sys::tracked::copy_of_descriptor;
use crate::sys::{abi, procfs};
use crate::syscall::{self, SocketWait};
use crate::wire::channel::{INLINE_IN, Request};

/// The time-out of the kind that limits this wait; `None` when the descriptor has none, or is no socket.
///
/// # Errors
///
/// Those of the channel.
pub fn time_out(deputy: &mut Deputy, fd: u64, wait: SocketWait) -> io::Result<Option<Duration>> {
    option(deputy, fd, wait.option)
}

/// The same of a process that is no deputy, by a copy of its descriptor.
pub fn of_process(pid: i32, fd: i32, wait: SocketWait) -> Option<Duration> {
    let is_socket = procfs::descriptor(pid, fd).is_ok_and(|what| what.starts_with("socket:"));
    let copy = is_socket.then(|| copy_of_descriptor(pid, fd).ok())??;
    // The option is one of any socket.
    let copy = UnixStream::from(copy);
    let time = match wait.option {
        abi::SO_RCVTIMEO => copy.read_timeout(),
        _ => copy.write_timeout(),
    };
    time.ok().flatten()
}

/// Whether the descriptor is of a socket whose messages have no ends.
///
/// # Errors
///
/// Those of the channel.
pub fn is_stream(deputy: &mut Deputy, fd: u64) -> io::Result<bool> {
    const LEN: u64 = 4;
    let (value, kind) = value_of(deputy, fd, abi::SO_TYPE, LEN)?;
    Ok(value == 0 && kind == (abi::SOCK_STREAM as u32).to_le_bytes())
}

/// The result of `getsockopt` and so many bytes of the option's value.
fn value_of(deputy: &mut Deputy, fd: u64, option: u64, len: u64) -> io::Result<(i64, Vec<u8>)> {
    let place = deputy.base + INLINE_IN;
    let value = place + 16;
    let request = Request {
        nr: abi::SYS_GETSOCKOPT,
        args: [fd, abi::SOL_SOCKET, option, value, place, 0],
        in_len: 4,
        out_ptr: value,
        out_fixed: len,
        ..Request::default()
    };
    deputy.rpc(&request, &(len as u32).to_le_bytes())
}

/// The same for an option of the socket that holds a `timeval`.
///
/// # Errors
///
/// Those of the channel.
pub fn option(deputy: &mut Deputy, fd: u64, option: u64) -> io::Result<Option<Duration>> {
    const LEN: u64 = 16;
    let (value, time) = value_of(deputy, fd, option, LEN)?;
    let word = |at: usize| {
        let bytes = time.get(at..at + 8).and_then(|word| word.try_into().ok());
        bytes.map(u64::from_le_bytes)
    };
    let (Some(seconds), Some(micros)) = (word(0), word(8)) else {
        return Ok(None);
    };
    let time = Duration::from_secs(seconds).saturating_add(Duration::from_micros(micros));
    Ok((value == 0 && !time.is_zero()).then_some(time))
}

/// Whether a descriptor is ready for a call that waits for it.
///
/// # Errors
///
/// Those of the channel.
pub fn is_ready(deputy: &mut Deputy, fd: u64, wait: SocketWait) -> io::Result<bool> {
    let place = deputy.base + INLINE_IN;
    let input = syscall::poll_input(fd, wait, 0);
    let request = Request {
        nr: abi::SYS_PPOLL,
        args: [place, 1, place + 8, 0, 8, 0],
        in_len: input.len() as u64,
        ..Request::default()
    };
    Ok(deputy.rpc(&request, &input)?.0 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn a_sockets_time_out_is_known_from_outside() {
        let pid = std::process::id() as i32;
        let (socket, _other) = UnixStream::pair().unwrap();
        let wait = syscall::socket_wait(abi::SYS_RECVFROM).unwrap();
        let of = |fd| of_process(pid, fd, wait);
        assert_eq!(of(socket.as_raw_fd()), None);
        let time = Some(Duration::from_secs(3));
        socket.set_read_timeout(time).unwrap();
        assert_eq!(of(socket.as_raw_fd()), time);
        let other = syscall::socket_wait(abi::SYS_SENDTO).unwrap();
        assert_eq!(of_process(pid, socket.as_raw_fd(), other), None);
        let file = std::fs::File::open("/proc/self/exe").unwrap();
        assert_eq!(of(file.as_raw_fd()), None);
    }
}
