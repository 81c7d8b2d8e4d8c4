//! What the hosts of two processes say to each other when the bytes of a pipe or a connection between them do not pass home (`mail::flow`).

use serde::{Deserialize, Serialize};

use super::mail::Doorway;

/// Bytes of a remark on a link; a `Text` has its bytes behind it.
pub const REMARK_LEN: usize = 32;
/// Where such a one has their number.
pub const LEN_AT: usize = 8;
/// No more unread bytes are ever on a shortcut, each way.
pub const MOST_ROOM: u64 = 1 << 20;

/// A random number by which both hosts know a shortcut.
pub type Key = u64;

/// What a process has of a pipe or a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    PipeToRead,
    PipeToWrite,
    Socket,
}

/// A pipe or a connection that two processes have alone, as the warden tells the host of one of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ends {
    pub own: End,
    pub fds: Vec<i32>,
    /// Calls on them do not wait (`O_NONBLOCK`).
    pub impatient: bool,
    /// So many bytes home is sure to take at once from this end, if it is empty.
    pub room: u64,
    /// The process with the other end, and its descriptors. Of one with another home: `bridge::far_number`, and this one's again.
    pub other: i32,
    pub other_fds: Vec<i32>,
    /// The same at both ends, if they have one home.
    pub inode: u64,
    pub watch: Option<Watch>,
}

/// How an `epoll` of the process watches its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    pub list: i32,
    pub fd: i32,
    pub events: u32,
    /// The program's word for it, which nothing else in the list has.
    pub data: u64,
    /// Lists that watch this one, or such a one.
    pub outer: Vec<i32>,
}

impl Ends {
    /// The descriptors by which a program can learn of its bytes.
    pub fn concerning(&self) -> Vec<i32> {
        let lists = self.watch.iter().flat_map(Watch::lists);
        self.fds.iter().copied().chain(lists).collect()
    }
}

impl Watch {
    pub fn lists(&self) -> Vec<i32> {
        [&[self.list][..], &self.outer].concat()
    }
}

/// What a host does from now on. It promises the next thing only when the other one has promised as much as it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Promise {
    #[default]
    Nothing,
    /// It does not wait at home for bytes.
    Listens,
    /// It writes nothing at home.
    Holds,
    /// What it has written at home has reached the other end.
    Flushed,
    /// It has read all that was at home, and can put bytes there.
    Drained,
}

impl Promise {
    const ALL: [Promise; 5] = [
        Promise::Nothing,
        Promise::Listens,
        Promise::Holds,
        Promise::Flushed,
        Promise::Drained,
    ];

    pub fn next(self) -> Option<Promise> {
        Promise::ALL.get(self as usize + 1).copied()
    }
}

/// Counts are of bytes since the shortcut began: `read` by the speaker's program, `received` by its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Remark {
    /// From who was invited, first of all.
    Greets(Key),
    /// The speaker has at most `room` bytes unread on the way.
    Promises {
        what: Promise,
        room: u64,
    },
    Text {
        len: u64,
        read: u64,
    },
    Read(u64),
    /// To be answered at once: behind the answer, all has come that was written before.
    Asks,
    Answers {
        read: u64,
    },
    /// The speaker reads and writes no more. `returns`: it offers to put home what is unread.
    Stops {
        read: u64,
        returns: bool,
    },
    /// All is at home, but for what the speaker has not received.
    Over {
        received: u64,
    },
    /// The speaker's process has been killed.
    Gone,
}

impl Remark {
    /// For who speaks of a shortcut that has ended at the other side.
    pub const LONG_OVER: Remark = Remark::Over { received: u64::MAX };

    pub fn encode(self, out: &mut Vec<u8>) {
        let [kind, a, b] = match self {
            Remark::Greets(key) => [1, key, 0],
            Remark::Promises { what, room } => [2, what as u64, room],
            Remark::Text { len, read } => [3, len, read],
            Remark::Read(read) => [4, read, 0],
            Remark::Asks => [5, 0, 0],
            Remark::Answers { read } => [6, read, 0],
            Remark::Stops { read, returns } => [7, read, returns.into()],
            Remark::Over { received } => [8, received, 0],
            Remark::Gone => [9, 0, 0],
        };
        out.extend_from_slice([kind, a, b, 0].map(u64::to_le_bytes).as_flattened());
    }

    /// A remark, and how many bytes follow it; `None` if it is none.
    pub fn decode(bytes: &[u8; REMARK_LEN]) -> Option<(Remark, usize)> {
        let (words, _) = bytes.as_chunks();
        let [kind, a, b] = [0, 1, 2].map(|at| u64::from_le_bytes(words[at]));
        let remark = match kind {
            1 => Remark::Greets(a),
            2 => Remark::Promises {
                what: *Promise::ALL.get(a as usize)?,
                room: b,
            },
            3 if a <= MOST_ROOM => return Some((Remark::Text { len: a, read: b }, a as usize)),
            4 => Remark::Read(a),
            5 => Remark::Asks,
            6 => Remark::Answers { read: a },
            7 => Remark::Stops {
                read: a,
                returns: b != 0,
            },
            8 => Remark::Over { received: a },
            9 => Remark::Gone,
            _ => return None,
        };
        Some((remark, 0))
    }
}

/// What one host tells another by way of home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// Processes, by their numbers at home.
    pub from: i32,
    pub to: i32,
    pub key: Key,
    pub says: Says,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Says {
    /// The link for what has this inode, and these descriptors there, is awaited by this door.
    Invites {
        doorway: Doorway,
        inode: u64,
        fds: Vec<i32>,
    },
    /// The link is broken.
    Remark(Remark),
}

impl Note {
    /// Whether its sender waits for an answer.
    pub fn asks(&self) -> bool {
        matches!(self.says, Says::Remark(Remark::Stops { .. }))
    }

    #[must_use]
    pub fn answered(&self, remark: Remark) -> Note {
        Note {
            from: self.to,
            to: self.from,
            key: self.key,
            says: Says::Remark(remark),
        }
    }
}
