//! The ends of a TCP connection may have two homes. For its shortcut their wardens have a *bridge*: a connection by which the hosts speak when their link
//! is broken, and by which either has bytes put into the other's socket.

use std::net::SocketAddrV4;

use serde::{Deserialize, Serialize};

use super::mail::Doorway;
use super::shortcut::{Key, MOST_ROOM, Remark};

/// No frame on a bridge is longer, nor one that a host writes to its handle: that has the bytes for a [`Crossing::Puts`], and is answered by a byte when they are put.
pub const LONGEST: usize = MOST_ROOM as usize + 64;

/// With which a bridge is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub key: Key,
    pub doorway: Doorway,
    /// The addresses of the socket whose host invites, and of the other one.
    pub from: SocketAddrV4,
    pub to: SocketAddrV4,
    /// As whom the process runs that has the first.
    pub uid: u32,
}

/// What one warden tells the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Crossing {
    /// From host to host.
    Remark(Remark),
    /// All that the other's process has written on the shortcut and is unread. What its own host has put home of that is left out.
    Puts(Vec<u8>),
    /// The answer.
    IsPut,
    /// The speaker's host puts nothing more. When both have said so, the bridge ends.
    Done,
}

/// The number by which a host knows a process of another home: one that no process has. Of two that invite each other, one has the lower.
pub fn far_number(own: SocketAddrV4, other: SocketAddrV4) -> i32 {
    if other < own { -1 } else { i32::MAX }
}

/// Whether it is such a number.
pub fn is_far(pid: i32) -> bool {
    matches!(pid, -1 | i32::MAX)
}
