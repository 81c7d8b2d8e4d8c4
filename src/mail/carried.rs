//! What a process takes along of its messages when it moves.

use serde::{Deserialize, Serialize};

use super::mailbox::Mailbox;
use super::room::Amount;
use super::{Address, Message, Sender};
use crate::wire::channel::Token;
use crate::wire::mail::{Doorway, Plug, Stream};

/// All of one process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Carried {
    /// Its descriptors, as home numbers them, each with the inode of its [`Plug`].
    pub fds: Vec<(i32, u64)>,
    pub plugs: Vec<(u64, Plug)>,
    /// Those by which a write does not wait for room.
    pub impatient: Vec<u64>,
    pub lines: Vec<Line>,
    pub mailbox: Option<Mailbox>,
    pub door: Option<Token>,
    pub known: Vec<(Stream, Correspondent)>,
    /// Where the program has the filter that its reads look at; 0: nowhere.
    pub filter: u64,
}

/// What a mailbox knows of one who sends to it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Correspondent {
    pub sender: Sender,
    /// The number of the last message that came.
    pub got: u64,
    /// Room that is kept for it.
    pub promised: Amount,
}

/// What it has sent to one receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    pub to: Address,
    /// Where that was when it was last heard of.
    pub place: Option<Doorway>,
    pub stream: Stream,
    /// The number of the next message.
    pub next: u64,
    /// Those that may not have arrived, the last one being the one before `next`.
    pub sent: Vec<Message>,
}
