//! In-guest socket I/O: a busy guest uses the host's IPC sockets directly ([`crate::sys::lane`]).
//!
//! - The host does not touch a socket while it is delegated. The guest does only what the host
//!   could have done, so the host can continue from the shared control block.
//! - All sockets are reclaimed at any intercepted syscall or stop. The host forces a stop if they
//!   are idle or slow.
//!
//! Nothing is therefore delegated at fork, exec or migration, and no state carries over.

mod control_block;
mod delegate;
mod reclaim;
mod spin;

use std::net::TcpStream;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::guest::fastpath::spin::Spin;
use crate::mail::Address;
use crate::sys::ids::{Fd, Pid};
use crate::sys::lane::{self, Snapshot, Tally, Terms};
use crate::sys::mem;
use crate::wire::shortcut::Key;

pub use control_block::{ControlBlock, free_log};
pub use delegate::{IoOutcome, SocketOwner};
pub use spin::PollSet;

/// How often the host checks that delegated sockets are in use.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(4);
/// Control frames queue behind unread data. Sockets are reclaimed unless the guest transfers this
/// much in this time, or exhausts its credit.
const MIN_BYTES: u64 = 256 << 10;
const MAX_SLOW_TIME: Duration = Duration::from_millis(20);
/// Consecutive transfers before sockets are delegated.
const MIN_TRANSFERS: u64 = 4;
/// A forced stop costs as much as this many intercepted syscalls. With fewer frames, the delay
/// before the next delegation quadruples.
const MIN_FRAMES: u64 = 8;
const MAX_BACKOFF: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// The connection to a mailbox.
    To(Address),
    /// A sender's connection to the guest's mailbox.
    From(u64),
    Stream(Key),
}

#[derive(Debug)]
struct GuestSocket {
    fds: Vec<Fd>,
    endpoint: Endpoint,
    terms: Terms,
}

pub type Delegation = (Endpoint, Terms, Arc<TcpStream>);

/// How the guest has left a socket.
#[derive(Debug, Default)]
pub struct SocketState {
    pub tally: Tally,
    /// The frames that it sent, in the send log.
    pub logged: Range<u64>,
    /// The rest of a partly sent frame or acknowledgment.
    pub unsent: Vec<u8>,
    /// Bytes taken from the socket that the program has not received.
    pub unread: Vec<u8>,
    /// The next frame boundary is unknown.
    pub is_broken: bool,
    /// The guest is likely to read from it again soon.
    pub will_read: bool,
}

#[derive(Debug, Default)]
pub struct FastPath {
    block: Option<Arc<ControlBlock>>,
    is_unavailable: bool,
    /// The guest's fd for sending large frames from the block, once that has been tried.
    block_fd: Option<Option<Fd>>,
    /// The next memory fault may come from mos's code.
    may_have_faulted: bool,
    /// In the order of their records in the block.
    delegated: Vec<GuestSocket>,
    burst: Burst,
    monitor: Option<Monitor>,
    /// Frames since the sockets were last found idle, and how often in a row those were too few.
    frames: u64,
    failures: u32,
    /// Transfers left in the backoff.
    pause: u64,
}

/// Consecutive transfers.
#[derive(Debug, Default)]
struct Burst {
    transfers: u64,
    /// Streams and mailboxes do not mix, since messages must arrive before anything else is sent.
    is_on_streams: bool,
    used: Vec<Fd>,
    installed: Vec<(Fd, Weak<TcpStream>)>,
    spin: Spin,
    /// When the burst expires, and the bytes since that was last extended.
    until: Option<Instant>,
    bytes: u64,
}

impl Burst {
    fn add_bytes(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes >= MIN_BYTES {
            (self.until, self.bytes) = (Some(Instant::now() + MAX_SLOW_TIME), 0);
        }
    }

    fn is_over(&self) -> bool {
        self.until.is_some_and(|until| until <= Instant::now())
    }
}

#[derive(Clone, Copy, Debug)]
enum Monitor {
    Active {
        /// The next check, and the byte count at the last one.
        at: Instant,
        found: u64,
        /// When the host has other work.
        until: Instant,
        /// The poll count at the last check, if the guest busy-polls all sockets.
        waits: Option<u64>,
    },
    Reclaiming,
    Died,
}

impl FastPath {
    /// Counts a transfer by the host. Returns whether to delegate after it.
    fn count(&mut self, bytes: u64, on_stream: bool) -> bool {
        self.burst.add_bytes(bytes);
        let is_other = self.burst.transfers > 0 && self.burst.is_on_streams != on_stream;
        if self.burst.is_over() || is_other {
            self.end_burst();
        }
        self.burst.is_on_streams = on_stream;
        self.burst.transfers += 1;
        self.pause = self.pause.saturating_sub(1);
        self.is_busy()
    }

    fn is_busy(&self) -> bool {
        self.burst.transfers >= MIN_TRANSFERS && self.pause == 0 && !self.is_unavailable
    }

    fn count_poll(&mut self, set: PollSet, has_events: bool) -> bool {
        let burst = &mut self.burst;
        burst.spin.record(set, has_events);
        burst.until.take_if(|_| !has_events);
        self.is_spinning()
    }

    /// Whether the guest busy-polls direct streams.
    pub fn is_spinning(&self) -> bool {
        self.is_busy() && self.burst.is_on_streams && self.burst.spin.is_on()
    }

    fn add_fd(&mut self, fd: Fd) {
        let used = &mut self.burst.used;
        if !used.contains(&fd) && used.len() < lane::LANES {
            used.push(fd);
        }
    }

    /// Stops delegating the sockets that were not used.
    fn on_credit_exhausted(&mut self, snapshot: &Snapshot) {
        self.burst.until = None;
        for (at, socket) in self.delegated.iter().enumerate() {
            if snapshot.moved(at) == 0 {
                self.burst.used.retain(|fd| !socket.fds.contains(fd));
            }
        }
    }

    pub fn end_burst(&mut self) {
        self.burst = Burst::default();
    }

    /// Reclaims after `timeout` at the latest. `validity` is that of home's part of a delegated
    /// poll.
    fn monitor(&mut self, mut timeout: Duration, validity: Option<Duration>) {
        let now = Instant::now();
        self.burst.until.get_or_insert(now + MAX_SLOW_TIME);
        let is_watched = |socket: &GuestSocket| self.burst.spin.includes(&socket.fds);
        let poll_interval = validity.filter(|_| self.delegated.iter().all(is_watched));
        if poll_interval.is_none() {
            timeout = timeout.min(validity.unwrap_or(timeout));
        }
        self.monitor = (!self.delegated.is_empty()).then_some(Monitor::Active {
            at: now + timeout.min(poll_interval.unwrap_or(CHECK_INTERVAL)),
            found: 0,
            until: now + timeout,
            waits: poll_interval.map(|_| 0),
        });
    }

    fn delegated_poll(&self) -> Option<&PollSet> {
        let is_spinning = matches!(self.monitor, Some(Monitor::Active { waits: Some(_), .. }));
        self.burst.spin.last().filter(|_| is_spinning)
    }

    /// Extends a delegated poll for which home had no events. Returns false if it has expired.
    fn confirm_poll(&mut self, polled_at: Instant) -> bool {
        let validity = self.burst.spin.confirm(polled_at);
        let (Some(Monitor::Active { at, until, .. }), Some(validity)) =
            (&mut self.monitor, validity)
        else {
            return false;
        };
        *at = (Instant::now() + validity).min(*until);
        true
    }

    fn index_of(&self, fd: Fd) -> Option<usize> {
        self.delegated
            .iter()
            .position(|socket| socket.fds.contains(&fd))
    }

    /// The time until the next check, if any socket is delegated.
    pub fn timeout(&self) -> Option<Duration> {
        Some(match self.monitor? {
            Monitor::Active { at, .. } => at.saturating_duration_since(Instant::now()),
            Monitor::Reclaiming | Monitor::Died => MAX_SLOW_TIME,
        })
    }

    /// Whether the sockets are busy enough to stay delegated.
    fn check(&mut self, snapshot: &Snapshot) -> bool {
        let moved = (0..self.delegated.len()).map(|at| snapshot.moved(at));
        let (moved, now) = (moved.fold(0, u64::wrapping_add), Instant::now());
        let Some(Monitor::Active {
            at,
            found,
            until,
            waits,
        }) = &mut self.monitor
        else {
            return false;
        };
        let more = moved.wrapping_sub(std::mem::replace(found, moved));
        *at = (now + CHECK_INTERVAL).min(*until);
        let is_spinning = waits
            .as_mut()
            .is_some_and(|waits| std::mem::replace(waits, snapshot.waits()) != *waits);
        // A polling guest sees control frames at once.
        self.burst.until.take_if(|_| is_spinning);
        self.burst.until.get_or_insert(now + MAX_SLOW_TIME);
        self.burst.add_bytes(more);
        if now >= *until {
            return false;
        }
        let is_busy = is_spinning || more > 0 && !self.burst.is_over();
        if !is_busy {
            self.end_burst();
        }
        is_busy
    }

    /// Returns whether the thread must be interrupted.
    fn begin_reclaim(&mut self) -> bool {
        let were_watched = matches!(self.monitor, Some(Monitor::Active { .. }));
        if were_watched {
            self.monitor = Some(Monitor::Reclaiming);
        }
        were_watched
    }

    fn on_guest_died(&mut self) {
        self.monitor = Some(Monitor::Died);
    }

    fn is_reclaiming(&self) -> bool {
        matches!(self.monitor, Some(Monitor::Reclaiming))
    }

    /// The parts of the send log that are in use.
    fn logs(&self) -> Vec<Range<u64>> {
        let of = |socket: &GuestSocket| {
            socket.terms.log..socket.terms.log + u64::from(socket.terms.sends.bytes)
        };
        let logs = self.delegated.iter().map(of);
        logs.filter(|range| !range.is_empty()).collect()
    }

    fn take_states(
        &mut self,
        block: &ControlBlock,
        snapshot: &Snapshot,
        pid: Pid,
    ) -> Vec<(GuestSocket, SocketState)> {
        let has_died = matches!(self.monitor, Some(Monitor::Died));
        let were_ending = matches!(self.monitor.take(), Some(Monitor::Reclaiming));
        let continues = !were_ending || self.burst.transfers > 0;
        let take = |(at, socket): (usize, GuestSocket)| {
            let tally = snapshot.tally(at, &socket.terms);
            let state =
                tally.and_then(|tally| SocketState::of(tally, socket.terms.log, (block, pid)));
            let mut state = state.unwrap_or(SocketState {
                is_broken: true,
                ..SocketState::default()
            });
            state.will_read = continues && !state.has_only_sent();
            state.is_broken |= has_died;
            (socket, state)
        };
        let all: Vec<_> = self.delegated.drain(..).enumerate().map(take).collect();
        let frames = |(_, state): &(GuestSocket, SocketState)| {
            u64::from(state.tally.sent.count) + state.tally.frames
        };
        self.update_backoff(all.iter().map(frames).sum(), continues);
        all
    }

    fn update_backoff(&mut self, frames: u64, continues: bool) {
        self.frames += frames;
        if self.frames >= MIN_FRAMES {
            self.failures = 0;
        }
        if !continues && std::mem::take(&mut self.frames) < MIN_FRAMES {
            self.failures = (self.failures + 1).min(MAX_BACKOFF);
            self.pause = MIN_TRANSFERS << (2 * self.failures);
        }
    }
}

impl SocketState {
    pub fn has_only_sent(&self) -> bool {
        self.tally.sent.count > 0 && self.tally.text == 0
    }

    fn of(tally: Tally, log: u64, (block, pid): (&ControlBlock, Pid)) -> Option<SocketState> {
        let logged = log..log + u64::from(tally.sent.bytes);
        let unsent = block.read(logged.end - u64::from(tally.unsent)..logged.end);
        // The program repeats its read, and must get these bytes again.
        let taken = match tally.taken {
            (_, 0) => Some(Vec::new()),
            (at, len) => mem::read_vec(pid.0, at, len).ok(),
        };
        Some(SocketState {
            unsent: [&unsent.ok()?[..], &tally.untold].concat(),
            is_broken: taken.is_none(),
            unread: taken.map_or_else(Vec::new, |taken| [&tally.head[..], &taken].concat()),
            will_read: false,
            logged,
            tally,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs(sockets: &mut FastPath, frames: u64) -> u64 {
        let needed = (1..).find(|_| sockets.count(1, true)).unwrap();
        sockets.end_burst();
        sockets.update_backoff(frames, false);
        needed
    }

    #[test]
    fn unused_delegations_back_off() {
        let mut sockets = FastPath::default();
        let needed = [1, 1, 1, 1, MIN_FRAMES, 0].map(|frames| needs(&mut sockets, frames));
        assert_eq!(needed, [4, 16, 64, 256, 256, 4]);
    }

    #[test]
    fn mailboxes_and_streams_are_never_delegated_together() {
        let mut sockets = FastPath::default();
        assert!((0..100).all(|at| !sockets.count(1, at % MIN_TRANSFERS == 0)));
    }
}
