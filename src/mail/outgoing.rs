//! The sender's end of a line to one receiver: messages are numbered, and kept until they have arrived.

use std::collections::VecDeque;

use super::carried::Line;
use super::room::Amount;
use super::words::Word;
use super::{Address, Message};
use crate::wire::mail::{Doorway, Stream};

/// Whether a message can be sent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    There,
    /// It has been asked for.
    Awaited,
    /// The mailbox is full, and the sender does not wait.
    None,
}

pub struct Outbox {
    pub to: Address,
    pub place: Option<Doorway>,
    pub stream: Stream,
    next: u64,
    sent: VecDeque<Message>,
    /// Room that is promised on this connection.
    promised: Amount,
    wants: Option<(Amount, bool)>,
    is_full: bool,
    /// The receiver has said on this connection what it has.
    is_met: bool,
    /// It has been asked to say so since the last message.
    is_asked: bool,
}

impl Outbox {
    pub fn new(to: Address, stream: Stream) -> Outbox {
        Outbox::of(Line {
            to,
            place: None,
            stream,
            next: 1,
            sent: Vec::new(),
        })
    }

    /// One that has come from elsewhere.
    pub fn of(line: Line) -> Outbox {
        Outbox {
            to: line.to,
            place: line.place,
            stream: line.stream,
            next: line.next,
            sent: line.sent.into(),
            promised: Amount::default(),
            wants: None,
            is_full: false,
            is_met: false,
            is_asked: false,
        }
    }

    /// What goes elsewhere.
    pub fn line(&self) -> Line {
        Line {
            to: self.to,
            place: self.place,
            stream: self.stream,
            next: self.next,
            sent: self.sent.iter().cloned().collect(),
        }
    }

    /// Whether the receiver has been heard on the connection that there is.
    pub fn is_met(&self) -> bool {
        self.is_met
    }

    /// Whether all that was sent has arrived.
    pub fn is_settled(&self) -> bool {
        self.sent.is_empty()
    }

    /// There is a new connection; what is to be said is added to `out`, here as everywhere.
    pub fn connected(&mut self, out: &mut Vec<u8>) {
        self.disconnected();
        let sent = self.sent.iter().map(|message| message.text.len() as u64);
        let begins = Word::Begins {
            stream: self.stream,
            next: self.next,
            bytes: sent.sum(),
        };
        begins.encode(out);
    }

    /// It has ended.
    pub fn disconnected(&mut self) {
        self.promised = Amount::default();
        (self.wants, self.is_full, self.is_met) = (None, false, false);
    }

    /// The receiver ended, or takes nothing: what has not arrived never will.
    pub fn is_refused(&mut self) {
        self.disconnected();
        self.sent.clear();
    }

    /// Sees to it that there is room for a message of so many bytes.
    pub fn room(&mut self, bytes: u64, impatient: bool, out: &mut Vec<u8>) -> Room {
        let room = Amount::one(bytes);
        if self.is_met && self.promised.holds(room) {
            return Room::There;
        }
        if std::mem::take(&mut self.is_full) && impatient {
            return Room::None;
        }
        if self.is_met && self.wants != Some((room, impatient)) {
            self.wants = Some((room, impatient));
            Word::Wants { room, impatient }.encode(out);
        }
        Room::Awaited
    }

    /// Sends a message for which there is room.
    pub fn send(&mut self, message: Message, out: &mut Vec<u8>) {
        let room = Amount::one(message.text.len() as u64);
        self.promised = self.promised.minus(room);
        put(self.next, &message, out);
        (self.next, self.is_asked) = (self.next + 1, false);
        self.sent.push_back(message);
    }

    /// Has the receiver say at once what has arrived.
    pub fn ask(&mut self, out: &mut Vec<u8>) {
        if self.is_met && !self.is_settled() && !std::mem::replace(&mut self.is_asked, true) {
            Word::Asks.encode(out);
        }
    }

    /// Hears the receiver; the error number if that refuses.
    pub fn hear(&mut self, word: Word, out: &mut Vec<u8>) -> Result<(), i32> {
        match word {
            Word::Got { number, more } => {
                let first = self.next - self.sent.len() as u64;
                let arrived = (number + 1).saturating_sub(first) as usize;
                self.sent.drain(..arrived.min(self.sent.len()));
                if !std::mem::replace(&mut self.is_met, true) {
                    // Those that were on their way when the last connection ended.
                    let first = self.next - self.sent.len() as u64;
                    let again = (first..).zip(&self.sent);
                    again.for_each(|(number, message)| put(number, message, out));
                }
                self.promised = self.promised.plus(more);
                if let Some((room, _)) = self.wants
                    && self.promised.holds(room)
                {
                    self.wants = None;
                }
            }
            Word::Full => (self.wants, self.is_full) = (None, true),
            Word::Recall => {
                let unused = std::mem::take(&mut self.promised);
                Word::Returns(unused).encode(out);
            }
            Word::Moves(node) => {
                let place = self.place.map(|place| Doorway { node, ..place });
                self.place = place;
            }
            Word::Refused { errno } => {
                self.is_refused();
                return Err(errno);
            }
            _ => {}
        }
        Ok(())
    }
}

fn put(number: u64, message: &Message, out: &mut Vec<u8>) {
    let word = Word::Text {
        number,
        location: message.location,
        len: message.text.len(),
    };
    word.encode(out);
    out.extend_from_slice(&message.text);
}
