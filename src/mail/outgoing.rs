//! The sender's end of a line to one receiver: messages are numbered, and kept until they have arrived.

use std::collections::VecDeque;
use std::ops::Range;

use super::carried::Line;
use super::room::{ALL, Amount};
use super::words::{Nonsense, Word};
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
    /// `None` for those that are in the log.
    sent: VecDeque<Option<Message>>,
    /// Where a log has the words and texts of messages that the program has sent by itself, with the number behind the last one.
    logged: VecDeque<(u64, Range<u64>)>,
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
            sent: line.sent.into_iter().map(Some).collect(),
            logged: VecDeque::new(),
            promised: Amount::default(),
            wants: None,
            is_full: false,
            is_met: false,
            is_asked: false,
        }
    }

    /// What goes elsewhere, after [`Outbox::fetch_logged`].
    pub fn line(&self) -> Line {
        Line {
            to: self.to,
            place: self.place,
            stream: self.stream,
            next: self.next,
            sent: self.sent.iter().flatten().cloned().collect(),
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
        let begins = Word::Begins {
            stream: self.stream,
            next: self.next,
            bytes: self.kept().bytes,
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
        self.logged.clear();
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
        self.sent.push_back(Some(message));
    }

    /// The number of the next message, and the room that the program may use by itself, if there is any.
    pub fn next_with_room(&self) -> Option<(u64, Amount)> {
        let has_room = self.is_met && self.wants.is_none() && self.promised.messages > 0;
        has_room.then_some((self.next, self.promised))
    }

    /// It has sent so many, which are in this part of the log.
    pub fn has_logged(&mut self, amount: Amount, place: Range<u64>) {
        if amount.messages > 0 {
            self.promised = self.promised.minus(amount);
            (self.next, self.is_asked) = (self.next + amount.messages, false);
            self.sent.extend((0..amount.messages).map(|_| None));
            self.logged.push_back((self.next, place));
        }
    }

    /// The parts of the log that are still needed.
    pub fn logged(&self) -> impl Iterator<Item = Range<u64>> {
        self.logged.iter().map(|(_, place)| place.clone())
    }

    /// Copies from the log what has not arrived. It is needed there until it has: a socket may have the log's own pages.
    ///
    /// # Errors
    ///
    /// When it is not there: nothing is left to be sent then.
    pub fn fetch_logged(
        &mut self,
        from: Address,
        read: impl Fn(Range<u64>) -> Option<Vec<u8>>,
    ) -> Result<(), Nonsense> {
        let first = self.first();
        for (_, place) in &self.logged {
            let bytes = read(place.clone()).unwrap_or_default();
            let mut rest = &bytes[..];
            while let Some((number, message)) = take(&mut rest, from) {
                let at = number.checked_sub(first);
                if let Some(place) = at.and_then(|at| self.sent.get_mut(at as usize)) {
                    place.get_or_insert(message);
                }
            }
        }
        if self.sent.contains(&None) {
            self.is_refused();
            return Err(Nonsense);
        }
        Ok(())
    }

    /// What has not arrived, but for what only the log has.
    fn kept(&self) -> Amount {
        let each = self
            .sent
            .iter()
            .flatten()
            .map(|one| Amount::one(one.text.len() as u64));
        each.fold(Amount::default(), Amount::plus)
    }

    /// The number of the first message that has not arrived.
    fn first(&self) -> u64 {
        self.next - self.sent.len() as u64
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
                let arrived = number.saturating_add(1).saturating_sub(self.first()) as usize;
                self.sent.drain(..arrived.min(self.sent.len()));
                let first = self.first();
                self.logged.retain(|(behind, _)| *behind > first);
                if !std::mem::replace(&mut self.is_met, true) {
                    // Those that were on their way when the last connection ended.
                    let again = (first..).zip(self.sent.iter().flatten());
                    again.for_each(|(number, message)| put(number, message, out));
                }
                // A reader that has had a lane can say anything.
                self.promised = self.promised.plus(more).at_most(ALL.minus(self.kept()));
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

/// The first of the messages that [`put`] has added, with its number.
fn take(bytes: &mut &[u8], from: Address) -> Option<(u64, Message)> {
    let (word, rest) = bytes.split_first_chunk()?;
    let Ok(Word::Text {
        number,
        location,
        len,
    }) = Word::decode(word)
    else {
        return None;
    };
    let (text, rest) = rest.split_at_checked(len)?;
    *bytes = rest;
    let text = text.to_vec();
    Some((
        number,
        Message {
            from,
            location,
            text,
        },
    ))
}
