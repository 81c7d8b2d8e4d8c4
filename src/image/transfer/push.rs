//! The source's part of memory that comes late: it sends what is asked for, and otherwise one thing after the other.
//!
//! ```text
//! source                        target
//! batches of pages   ──────▶   (as `pages` describes them; their addresses are those at the source)
//!                    ◀──────   TAKEN:u64, for each
//!                    ◀──────   address:u64: a page is waited for
//! the mark of the end ─────▶
//!                    ◀──────   DONE:u64: all is there
//! ```

use std::io::{self, Read};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::Duration;

use crate::image::format::ranges::Range;
use crate::image::transfer::missing_pages::Late;
use crate::image::transfer::send::{Provenance, Sender};
use crate::sys::pagemap::PAGE;
use crate::sys::poll::{self, Interest};
use crate::sys::timeout::scaled;

/// What a target says instead of an address when it has everything.
pub const DONE: u64 = u64::MAX;
/// And when it has taken in a batch.
pub const TAKEN: u64 = u64::MAX - 1;
/// Batches that the target may have before it: what is waited for queues behind them.
const AHEAD: u64 = 8;
const AHEAD_DISTANT: u64 = 128;
/// Bytes that are sent before it is looked whether a page is waited for.
const AT_ONCE: u64 = 64 << 10;
/// How long a target may need for what it has been sent, unless the connection has a read timeout.
const SILENCE: Duration = Duration::from_secs(30);

/// Sends these ranges (ascending) of a process that stands still, until the target has them all. `distant`: it may take long to hear of what
/// has come.
///
/// # Errors
///
/// Those of the connection: the process is lost then, if it still runs there.
pub fn push(pid: i32, ranges: &[Range], conn: &TcpStream, distant: bool) -> io::Result<()> {
    let (mut asks, mut out) = (conn, conn);
    let mut sender = Sender::new(pid, &mut out, None);
    let mut left = Late::new(ranges);
    let mut at = 0;
    let mut ended = false;
    // Nobody waits for a page twice.
    let mut pages = left.total() / PAGE;
    let most = if distant { AHEAD_DISTANT } else { AHEAD };
    let mut taken = 0;
    let silence = conn.read_timeout()?.unwrap_or(scaled(SILENCE));
    loop {
        let waits = ended || sender.batches >= taken + most;
        let patience = if waits { silence } else { Duration::ZERO };
        let heard = poll::wait(&[(conn.as_raw_fd(), Interest::Read)], Some(patience))?[0];
        if heard {
            let mut word = [0; 8];
            asks.read_exact(&mut word)?;
            match u64::from_le_bytes(word) {
                DONE => return Ok(()),
                TAKEN if taken < sender.batches => {
                    taken += 1;
                    continue;
                }
                _ if pages == 0 => return Err(io::ErrorKind::InvalidData.into()),
                wanted => {
                    pages -= 1;
                    at = wanted / PAGE * PAGE;
                }
            }
        } else if waits {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match next(&mut left, at) {
            Some((start, end)) => {
                sender.range(start, end, Provenance::Own)?;
                sender.flush()?;
                at = end;
            }
            None if !ended => {
                sender.finish()?;
                ended = true;
            }
            None => {}
        }
    }
}

/// Takes the next few pages at or behind `at`, or else from the beginning.
fn next(left: &mut Late, at: u64) -> Option<Range> {
    let from = match left.holds(at) {
        true => at,
        false => left.next_from(at).or_else(|| left.next_from(0))?,
    };
    let (from, to) = *left.within(from, from + AT_ONCE).first()?;
    left.remove(from, to);
    Some((from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_comes_first_and_all_comes_once() {
        const K: u64 = 1 << 10;
        let mut left = Late::new(&[(0, 200 * K), (300 * K, 304 * K)]);
        assert_eq!(next(&mut left, 100 * K), Some((100 * K, 164 * K)));
        assert_eq!(next(&mut left, 164 * K), Some((164 * K, 200 * K)));
        assert_eq!(next(&mut left, 200 * K), Some((300 * K, 304 * K)));
        assert_eq!(next(&mut left, 304 * K), Some((0, 64 * K)));
        // Asked for again, though sent: whatever is next.
        assert_eq!(next(&mut left, 32 * K), Some((64 * K, 100 * K)));
        assert_eq!(next(&mut left, 0), None);
    }
}
