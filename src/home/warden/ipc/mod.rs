//! Home's part in IPC that bypasses it: finding mailboxes and the peers of direct streams.
//!
//! Data flows between hosts; the warden routes control messages. A process that uses mailboxes
//! needs a host, on the home node if necessary. Placeholder pipes follow the fd table across fork
//! and exec, and are found by scanning. Direct streams are closed before a process returns home.

mod bridge;
mod mailboxes;
mod peers;
mod streams;

pub use self::mailboxes::{Lookup, Mailboxes};
pub(super) use self::peers::duplicate_peer;
pub use self::streams::{BridgeId, Streams};
