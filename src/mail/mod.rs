//! Messages between processes (`direct_communication(7)`): what a mailbox holds, which message a read gets, and who may send how much; and pipes
//! and connections that go the same way. Pure: no I/O.

pub mod carried;
pub mod filter;
pub mod flow;
pub mod mailbox;
pub mod names;
pub mod outgoing;
pub mod reception;
pub mod room;
pub mod solo;
#[cfg(test)]
mod tests;
pub mod words;

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

pub use crate::wire::mail::{Address, Sender};

/// Most unread messages of a mailbox, and their bytes in all.
pub const MOST_MESSAGES: u64 = 10_000;
pub const MOST_BYTES: u64 = 32 << 20;
/// Most descriptors by which a process sends.
pub const MOST_ENDS: usize = 128;

/// One message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub from: Address,
    /// The node where the sender was when it sent this.
    pub location: Ipv4Addr,
    #[serde(with = "crate::wire::bytes")]
    pub text: Vec<u8>,
}
