//! Moving one process: the phases, the two ends, and who owns the process in each.
//!
//! ```text
//! sender (mover at home, or host)          receiver (host, or mover at home)
//!   Opening::Migrate / Return   ──────▶
//!                               ◀──────   Verdict
//!   Stage::Files                ◀─────▶   which of them are here     (from home only)
//!   Stage::Early, pages         ──────▶   begin to build             (as often as that helps, while the process runs on)
//!   stop the process
//!   Stage::Last, pages          ──────▶   build
//!                               ◀──────   Built::Ready { port, token }
//!   switch the deputy's channel ──────▶   (its answer arrives on the new channel)
//!   Switched                    ──────▶
//!                               ◀──────   Started::Yes
//! ```
//!
//! Until the channel is switched the sender owns the process and can let it run on; after it the receiver does. The deputy keeps a
//! second descriptor of the sender's channel until the receiver, about to let the process run, has it closed: should the receiver
//! die before, the deputy is the sender's again, and tells it so. A sender that sees its channel end has handed over for good.
//! And as long as the program has not called anything since it left home, a deputy that has lost its owner rolls back.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use crate::sys::timeout::scaled;

pub mod deputy;
pub(crate) mod error;
pub mod fault;
pub(crate) mod incoming;
pub(crate) mod inherited;
pub(crate) mod libraries;
pub mod outgoing;
pub(crate) mod pool_snapshot;
pub mod rounds;
pub(crate) mod route;
pub mod source;
pub mod target;
pub mod tracee;

/// How long either end of a move may be silent, or not read, before the move is given up. Between two words nothing is to be
/// done that takes long: a process that does not stop is given up after two seconds.
const SILENCE: Duration = Duration::from_secs(30);

/// Makes a move on `conn` end when the other end says nothing for too long.
///
/// # Errors
///
/// Those of the socket.
pub fn limit_silence(conn: &TcpStream) -> io::Result<()> {
    conn.set_read_timeout(Some(scaled(SILENCE)))?;
    conn.set_write_timeout(Some(scaled(SILENCE)))
}

/// Logs the error that has ended a host's work for one process.
///
/// A process may be killed at home during any request or migration, as the workers of a pool
/// routinely are. That closes its connections. If the cause is a fault, the home node reports it.
pub(crate) fn log_host_error(who: &str, error: &io::Error) {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match error.kind() {
        // An error with a message of its own is about something else, such as mosd.
        BrokenPipe | ConnectionReset | UnexpectedEof if error.get_ref().is_none() => {
            log::debug!("{who}: the other node has closed the connection");
        }
        _ => log::warn!("{who}: {error}"),
    }
}

// Paths of earlier releases.
#[doc(hidden)]
pub use self::outgoing as live;

moved_modules! {
    answers => deputy::answers,
    ipc => deputy::ipc,
    mirror => deputy::mirror,
    sockets => deputy::sockets,
    ticket => deputy::ticket,
}
