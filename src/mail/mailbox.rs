//! A mailbox: its messages in order, and what a read gets of them.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::filter::Filter;
use super::{Address, Message, Sender};

/// The flags with which a mailbox is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flags(u32);

impl Flags {
    const SAME_GROUP: u32 = 1;
    const ALL_USERS: u32 = 2;
    const OTHER_HOMES: u32 = 4;
    const NO_DELAY: u32 = 8;
    const SIGNAL: u32 = 16;
    const FITTING: u32 = 32;
    const ENDS: u32 = 64;

    /// `None` if there are others.
    pub fn of(bits: u64) -> Option<Flags> {
        (bits < 128).then_some(Flags(bits as u32))
    }

    fn has(self, flag: u32) -> bool {
        self.0 & flag != 0
    }

    /// A read does not wait.
    pub fn is_impatient(self) -> bool {
        self.has(Flags::NO_DELAY)
    }

    /// The process gets `SIGIO` when there is something to read.
    pub fn signals(self) -> bool {
        self.has(Flags::SIGNAL)
    }
}

/// What is told of the message that was read, or looked at, last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub from: Address,
    pub location: std::net::Ipv4Addr,
    pub length: usize,
}

/// What a read comes to.
#[derive(Debug, PartialEq, Eq)]
pub enum Reading<'a> {
    /// These bytes, of the message at this place: to be confirmed by [`Mailbox::has_read`].
    Text(&'a [u8], usize),
    /// An end of the file.
    End,
    /// There is nothing to read yet.
    Nothing,
    /// The message with the wanted number is not as wanted.
    Unfit,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mailbox {
    pub owner: Sender,
    pub flags: Flags,
    messages: VecDeque<Message>,
    bytes: u64,
    pub seen: Option<Seen>,
    /// An empty message was read, and counts as the end.
    ended: bool,
    /// For later questions whether there is something for them.
    pub stored: Vec<Filter>,
}

impl Mailbox {
    pub fn new(owner: Sender, flags: Flags) -> Mailbox {
        Mailbox {
            owner,
            flags,
            messages: VecDeque::new(),
            bytes: 0,
            seen: None,
            ended: false,
            stored: Vec::new(),
        }
    }

    /// It was opened again.
    pub fn reopen(&mut self, flags: Flags) {
        self.flags = flags;
        self.ended &= flags.has(Flags::ENDS);
    }

    pub fn count(&self) -> u64 {
        self.messages.len() as u64
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a read need not wait, as far as that can be said without what the program wants of it.
    pub fn is_readable(&self) -> bool {
        self.ended || !self.messages.is_empty()
    }

    /// Whether a read waits for the next message, and nothing else happens when that comes.
    pub fn is_plain(&self) -> bool {
        !self.ended && !self.flags.is_impatient() && !self.flags.signals()
    }

    /// Whether this one may send.
    pub fn admits(&self, sender: &Sender) -> bool {
        let (flags, owner) = (self.flags, &self.owner);
        let home = sender.address.home == owner.address.home || flags.has(Flags::OTHER_HOMES);
        let user = sender.uid == owner.uid
            || flags.has(Flags::ALL_USERS)
            || flags.has(Flags::SAME_GROUP) && sender.gid == owner.gid;
        home && user
    }

    pub fn put(&mut self, message: Message) {
        self.bytes += message.text.len() as u64;
        self.messages.push_back(message);
    }

    /// What a read of at most `room` bytes gets.
    pub fn read(&self, filter: &Filter, room: usize) -> Reading<'_> {
        if self.ended {
            return Reading::End;
        }
        let home = u32::from(self.owner.address.home);
        let fits = |message: &Message| {
            let left = message.text.len().saturating_sub(filter.offset);
            !self.flags.has(Flags::FITTING) || left <= room
        };
        let is_wanted = |message: &Message| filter.wants(message, home) && fits(message);
        let at = match filter.number {
            None => self.messages.iter().position(is_wanted),
            Some(number) => match self.messages.get(number) {
                Some(message) if !is_wanted(message) => return Reading::Unfit,
                message => message.map(|_| number),
            },
        };
        let Some(at) = at else {
            return Reading::Nothing;
        };
        let text = &self.messages[at].text;
        let text = &text[filter.offset.min(text.len())..];
        Reading::Text(&text[..room.min(text.len())], at)
    }

    /// The message at this place was looked at; its length.
    pub fn has_seen(&mut self, at: usize) -> usize {
        let Some(message) = self.messages.get(at) else {
            return 0;
        };
        let length = message.text.len();
        self.seen = Some(Seen {
            from: message.from,
            location: message.location,
            length,
        });
        length
    }

    /// The program has what was read of the message at this place, which goes unless it is to stay.
    pub fn has_read(&mut self, at: usize, keeps: bool) {
        let length = self.has_seen(at);
        self.ended |= length == 0 && self.flags.has(Flags::ENDS);
        if !keeps && self.messages.remove(at).is_some() {
            self.bytes = self.bytes.saturating_sub(length as u64);
        }
    }

    /// For each filter that was stored a bit: whether it wants some message.
    pub fn which(&self) -> Vec<u8> {
        let home = u32::from(self.owner.address.home);
        let mut bits = vec![0; self.stored.len().div_ceil(8)];
        for (at, filter) in self.stored.iter().enumerate() {
            let wanted = self.messages.iter().any(|one| filter.wants(one, home));
            bits[at / 8] |= u8::from(wanted) << (at % 8);
        }
        bits
    }
}
