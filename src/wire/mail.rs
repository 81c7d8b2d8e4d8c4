//! Who sends messages to whom (`direct_communication(7)`), and how a sender finds a mailbox.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::channel::Token;

/// A process as others know it: its home, and its number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    pub home: Ipv4Addr,
    pub pid: i32,
}

/// Who sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    pub address: Address,
    pub uid: u32,
    pub gid: u32,
}

/// By which a receiver knows a sender, whatever connections there were: a random number that nobody else has.
pub type Stream = u64;

/// Where a mailbox is. The mosd of that node passes its host each connection that presents the
/// token `door`. Within the node, a Unix socket has that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doorway {
    pub node: Ipv4Addr,
    pub door: Token,
}

impl Doorway {
    /// The name of the socket.
    pub fn name(&self) -> String {
        let digits = self.door.iter().map(|byte| format!("{byte:02x}"));
        format!("mos-mail-{}-{}", self.node, digits.collect::<String>())
    }
}

/// Home's answer to `Opening::Letters`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lead {
    There(Doorway),
    /// There is none, or it is not for this sender.
    Nobody {
        errno: i32,
    },
}

/// What a descriptor of a process stands for at home, where nothing but the kernel's own is behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plug {
    /// The mailbox of this process: whoever else has it got it by a fork.
    Mailbox(i32),
    /// An end by which messages are sent.
    To(Address),
}

/// As the third argument of an open, which is one number, has an address.
impl From<Address> for u64 {
    fn from(address: Address) -> u64 {
        u64::from(u32::from(address.home)) << 32 | u64::from(address.pid as u32)
    }
}

impl From<u64> for Address {
    fn from(number: u64) -> Address {
        Address {
            home: Ipv4Addr::from((number >> 32) as u32),
            pid: number as i32,
        }
    }
}
