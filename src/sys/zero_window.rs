//! Keeps a TCP connection alive while its peer is reachable but does not read.
//!
//! `TCP_USER_TIMEOUT` also ends a connection whose peer answers every probe with a zero window, as
//! the kernel of a stopped process does. While the window is closed, a thread disables the option
//! and applies the same timeout to the peer's silence instead. The peer must use keepalive, because
//! window probes become less frequent than the timeout.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::mem::word32;
use super::socket::set_option;
use super::timeout::scaled;
use super::unix::check;

const INTERVAL: Duration = Duration::from_secs(2);
/// Offsets in `struct tcp_info`.
const UNACKED: usize = 24;
const SEGS_IN: usize = 140;
const NOTSENT_BYTES: usize = 144;
const SND_WND: usize = 228;

/// The thread runs while this is not empty.
static WATCHED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());

struct Watched {
    stream: Weak<TcpStream>,
    /// The number of segments received, and when it last changed.
    heard: (u32, Instant),
    /// The value of `TCP_USER_TIMEOUT` in milliseconds, while it is disabled.
    suspended: Option<u32>,
}

fn watched() -> MutexGuard<'static, Vec<Watched>> {
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Watches a connection until it is dropped. Repeated calls have no effect.
///
/// # Errors
///
/// If the thread cannot be created.
pub fn tolerate(stream: &Arc<TcpStream>) -> io::Result<()> {
    let (mut all, stream) = (watched(), Arc::downgrade(stream));
    if all.is_empty() {
        std::thread::Builder::new()
            .name("zero-window".to_owned())
            .spawn(run)?;
    }
    if !all.iter().any(|other| other.stream.ptr_eq(&stream)) {
        all.push(Watched {
            stream,
            heard: (0, Instant::now()),
            suspended: None,
        });
    }
    Ok(())
}

fn run() {
    loop {
        std::thread::sleep(scaled(INTERVAL));
        let mut all = watched();
        all.retain_mut(|one| one.update().is_ok());
        if all.is_empty() {
            return;
        }
    }
}

impl Watched {
    fn update(&mut self) -> io::Result<()> {
        let stream = self.stream.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let info: [u8; SND_WND + 4] = option(&stream, libc::TCP_INFO)?;
        let field = |offset| word32(&info, offset);
        if field(SEGS_IN) != self.heard.0 {
            self.heard = (field(SEGS_IN), Instant::now());
        }
        // The kernel also waits for a window that is open but smaller than the next segment.
        let is_closed = field(SND_WND) == 0 || (field(NOTSENT_BYTES) > 0 && field(UNACKED) == 0);
        let current = u32::from_ne_bytes(option(&stream, libc::TCP_USER_TIMEOUT)?);
        let suspended = self.suspended.take().filter(|_| current == 0);
        let timeout = suspended.unwrap_or(current);
        if is_closed && timeout > 0 {
            if self.heard.1.elapsed() < Duration::from_millis(timeout.into()) {
                self.suspended = Some(timeout);
                return set_timeout(&stream, 0);
            }
            stream.shutdown(Shutdown::Both)?;
        }
        suspended.map_or(Ok(()), |timeout| set_timeout(&stream, timeout))
    }
}

fn set_timeout(stream: &TcpStream, ms: u32) -> io::Result<()> {
    let fd = stream.as_raw_fd();
    set_option(fd, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, ms as i32)
}

fn option<const LEN: usize>(stream: &TcpStream, name: i32) -> io::Result<[u8; LEN]> {
    let (mut value, mut len) = ([0u8; LEN], LEN as libc::socklen_t);
    let (fd, to) = (stream.as_raw_fd(), value.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `len` bytes to `value`, and both outlive the call.
    check(unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, name, to, &raw mut len) })?;
    Ok(value)
}
