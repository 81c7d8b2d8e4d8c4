//! TCP connections that outlast a network outage.
//!
//! A long `TCP_USER_TIMEOUT` keeps such a connection open, and a [`Monitor`] does the rest:
//!
//! - It limits the retransmission backoff, so that traffic resumes soon after the outage.
//! - If data cannot be sent at all, for lack of a route or of window, the kernel gives up after
//!   `tcp_retries2` unanswered probes whatever the timeout. Those probes must therefore back off
//!   fully. Keepalives count as probes, and are suspended while there is no route.

use std::io;
use std::net::{Shutdown, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use super::connections::end_at_once;
use super::mem::word32;
use super::socket::{set_option, tcp_options};
use super::timeout::scaled;
use super::unix::check;

/// The timeout of other connections.
pub(crate) const NETWORK_TIMEOUT: Duration = Duration::from_secs(45);
/// The longest silence of a healthy connection.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
/// The same, allowing for the inaccuracy of the kernel's timers.
const KEEPALIVE_OVERDUE: Duration = Duration::from_secs(20);
/// Two keepalives in each direction have been lost by then.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(25);

/// Since Linux 6.15.
const TCP_RTO_MAX_MS: i32 = 44;
/// With less, 15 probes would not last for the network timeout.
const SHORT_BACKOFF_MS: i32 = 4_000;
const FULL_BACKOFF_MS: i32 = 120_000;

/// The timeout for the home end of a connection. The two ends may last have heard each other at
/// different times, and a job must be dead before it is reported as lost.
pub(crate) fn at_home(timeout: Duration) -> Duration {
    timeout + scaled(UNREACHABLE_AFTER)
}

/// The level, name and value of the socket option for a timeout.
pub(crate) fn timeout_option(timeout: Duration) -> (i32, i32, i32) {
    let ms = timeout.as_millis().try_into().unwrap_or(i32::MAX);
    (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, ms)
}

/// Sets how long the peer may be silent. Zero is the kernel's default.
pub(crate) fn set_timeout(socket: &impl AsRawFd, timeout: Duration) -> io::Result<()> {
    let (level, name, value) = timeout_option(timeout);
    set_option(socket.as_raw_fd(), level, name, value)
}

pub(crate) fn timeout(stream: &TcpStream) -> io::Result<Duration> {
    let ms = u32::from_ne_bytes(option(stream, libc::TCP_USER_TIMEOUT)?);
    Ok(Duration::from_millis(ms.into()))
}

/// Whether this is a connection between nodes. A program's own socket does not have its options.
pub(crate) fn is_between_nodes(stream: &TcpStream) -> bool {
    tcp_options().iter().all(|&(level, name, value)| {
        level != libc::IPPROTO_TCP
            || ![libc::TCP_SYNCNT, libc::TCP_KEEPINTVL].contains(&name)
            || option(stream, name).is_ok_and(|bytes| i32::from_ne_bytes(bytes) == value)
    })
}

/// Whether this is a connection between nodes that waits for longer than the network timeout.
pub(crate) fn is_extended(stream: &TcpStream) -> bool {
    is_between_nodes(stream)
        && timeout(stream).is_ok_and(|timeout| timeout > scaled(NETWORK_TIMEOUT))
}

/// Retransmits at least every few seconds, if the kernel supports that.
pub(crate) fn limit_backoff(stream: &impl AsRawFd) {
    set_backoff(stream, SHORT_BACKOFF_MS);
}

fn set_backoff(stream: &impl AsRawFd, ms: i32) {
    let _ = set_option(stream.as_raw_fd(), libc::IPPROTO_TCP, TCP_RTO_MAX_MS, ms);
}

/// Wakes all users of a connection with end of file. Closing it then discards unsent data.
pub(crate) fn abandon(stream: &TcpStream) {
    end_at_once(stream);
    let _ = stream.shutdown(Shutdown::Both);
}

/// The bytes written that the peer has not acknowledged.
pub(crate) fn unacknowledged(stream: &TcpStream) -> io::Result<u32> {
    let mut bytes = 0u32;
    // SAFETY: the kernel stores an `int` in `bytes`, which has its size and outlives the call.
    check(unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) })?;
    Ok(bytes)
}

/// Part of `struct tcp_info`.
pub(crate) struct TcpInfo {
    /// Neither end has closed or reset the connection, and it has not timed out.
    pub(crate) is_established: bool,
    /// A retransmission or probe is unanswered.
    pub(crate) is_retrying: bool,
    /// The peer's window or a missing route prevents sending.
    pub(crate) is_blocked: bool,
    pub(crate) since_data: Duration,
    pub(crate) since_ack: Duration,
    segments_in: u32,
}

impl TcpInfo {
    /// How soon a keepalive would be overdue. Zero if the connection may be failing.
    pub(crate) fn healthy_for(&self) -> Duration {
        match self.is_established && !self.is_retrying && !self.is_blocked {
            true => scaled(KEEPALIVE_OVERDUE).saturating_sub(self.since_ack.min(self.since_data)),
            false => Duration::ZERO,
        }
    }

    pub(crate) fn of(stream: &TcpStream) -> io::Result<TcpInfo> {
        const ESTABLISHED: u8 = 1;
        const UNACKED: usize = 24;
        const LAST_DATA_RECV: usize = 52;
        const LAST_ACK_RECV: usize = 56;
        const SEGS_IN: usize = 140;
        const NOTSENT_BYTES: usize = 144;
        const SND_WND: usize = 228;
        let info: [u8; SND_WND + 4] = option(stream, libc::TCP_INFO)?;
        let [state, _, retransmits, probes, ..] = info;
        let field = |offset| word32(&info, offset);
        Ok(TcpInfo {
            is_established: state == ESTABLISHED,
            is_retrying: retransmits > 0 || probes > 0,
            // The kernel also waits for a window that is open but smaller than the next segment.
            is_blocked: field(SND_WND) == 0 || (field(NOTSENT_BYTES) > 0 && field(UNACKED) == 0),
            since_data: Duration::from_millis(field(LAST_DATA_RECV).into()),
            since_ack: Duration::from_millis(field(LAST_ACK_RECV).into()),
            segments_in: field(SEGS_IN),
        })
    }
}

/// Measures the silence of one connection, and adapts its options. Update it every second or two,
/// or within [`TcpInfo::healthy_for`] while it is unused.
#[derive(Default)]
pub(crate) struct Monitor {
    /// The number of segments received, and when it last changed.
    heard: Option<(u32, Instant)>,
    /// As of the last update, so that a caller that was stopped draws no false conclusion.
    silence: Duration,
}

impl Monitor {
    pub(crate) fn update(&mut self, stream: &TcpStream) -> io::Result<TcpInfo> {
        let (now, info) = (Instant::now(), TcpInfo::of(stream)?);
        // These times ignore the peer's keepalives.
        let earliest = now - scaled(KEEPALIVE_IDLE).min(info.since_ack.min(info.since_data));
        let heard = match self.heard {
            Some((count, at)) if count == info.segments_in => at,
            // Something has arrived since the previous update.
            Some((_, at)) => earliest.max(at + self.silence),
            None => earliest,
        };
        (self.heard, self.silence) = (Some((info.segments_in, heard)), now - heard);
        let has_route = !info.is_retrying || has_route(stream);
        rustix::net::sockopt::set_socket_keepalive(stream, has_route)?;
        match has_route && !info.is_blocked {
            true => limit_backoff(stream),
            false => set_backoff(stream, FULL_BACKOFF_MS),
        }
        if info.is_blocked && has_route {
            // This sends what was queued while there was no route.
            stream.set_nodelay(true)?;
        }
        Ok(info)
    }

    pub(crate) fn last_heard(&self) -> Option<Instant> {
        self.heard.map(|(_, at)| at)
    }

    pub(crate) fn silence(&self) -> Duration {
        self.silence
    }

    /// The shortest time after which the peer can count as unreachable.
    pub(crate) fn reachable_for(&self) -> Duration {
        let left = |at: Instant| scaled(UNREACHABLE_AFTER).saturating_sub(at.elapsed());
        self.last_heard().map(left).unwrap_or_default()
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.silence >= scaled(UNREACHABLE_AFTER)
    }
}

/// Sends nothing.
fn has_route(stream: &TcpStream) -> bool {
    let look_up = || UdpSocket::bind((stream.local_addr()?.ip(), 0))?.connect(stream.peer_addr()?);
    look_up().is_ok()
}

pub(super) fn option<const LEN: usize>(stream: &impl AsRawFd, name: i32) -> io::Result<[u8; LEN]> {
    let (mut value, mut len) = ([0u8; LEN], LEN as libc::socklen_t);
    let (fd, to) = (stream.as_raw_fd(), value.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `len` bytes to `value`, and both outlive the call.
    check(unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, name, to, &raw mut len) })?;
    Ok(value)
}
