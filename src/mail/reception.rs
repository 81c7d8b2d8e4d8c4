//! A mailbox with all who send to it: messages are taken in order and once, whatever becomes of connections, and room is shared out.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;

use super::carried::Correspondent;
use super::mailbox::{Mailbox, Seen};
use super::room::{Amount, left, promise};
use super::solo::Solo;
use super::words::{Nonsense, Word};
use super::{MOST_BYTES, MOST_MESSAGES, Message, Sender};
use crate::wire::mail::Stream;

const EACCES: i32 = 13;
/// A sender is told of more than this at once: it keeps all until then.
const UNTOLD: Amount = Amount {
    messages: 64,
    bytes: 256 << 10,
};

#[derive(Default)]
pub struct Reception {
    pub mailbox: Option<Mailbox>,
    known: HashMap<Stream, Correspondent>,
    /// By the number of the connection.
    senders: BTreeMap<u64, Incoming>,
    /// How many have wanted room so far.
    turns: u64,
    solo: Solo,
}

/// The connection of a sender.
struct Incoming {
    /// Known when it has begun.
    stream: Option<Stream>,
    /// Messages with a lower number are on their way since an earlier connection.
    next: u64,
    wants: Option<Wants>,
    /// It was told to give back room, and has not answered.
    is_recalled: bool,
    /// It has got the room that it wanted, and has not used it yet. If that were called back, those who wait might pass it round for ever.
    is_served: bool,
    /// Something came that it has not been told of.
    is_behind: bool,
    /// How much that is, and whether it waits to be told.
    untold: Amount,
    is_waiting: bool,
    out: Vec<u8>,
}

struct Wants {
    room: Amount,
    impatient: bool,
    turn: u64,
}

impl Reception {
    pub fn new(mailbox: Option<Mailbox>, known: Vec<(Stream, Correspondent)>) -> Reception {
        Reception {
            mailbox,
            known: known.into_iter().collect(),
            ..Reception::default()
        }
    }

    /// A sender is about to come with this stream.
    pub fn introduce(&mut self, stream: Stream, sender: Sender) {
        self.known.entry(stream).or_insert(Correspondent {
            sender,
            got: 0,
            promised: Amount::default(),
        });
    }

    pub fn known(&self) -> Vec<(Stream, Correspondent)> {
        let known = self.known.iter();
        known.map(|(stream, known)| (*stream, *known)).collect()
    }

    /// A sender has connected.
    pub fn connected(&mut self, id: u64) {
        let incoming = Incoming {
            stream: None,
            next: 0,
            wants: None,
            is_recalled: false,
            is_served: false,
            is_behind: false,
            untold: Amount::default(),
            is_waiting: false,
            out: Vec::new(),
        };
        self.senders.insert(id, incoming);
    }

    /// What it was promised is kept for it.
    pub fn disconnected(&mut self, id: u64) {
        self.senders.remove(&id);
        self.share();
    }

    /// Whether somebody waits for room.
    pub fn is_wanted(&self) -> bool {
        self.senders
            .values()
            .any(|incoming| incoming.wants.is_some())
    }

    /// Somebody waits for long: what was promised to those who are not connected, or have given up their message, is given to others.
    pub fn forget_absent(&mut self) {
        for incoming in self.senders.values_mut() {
            incoming.is_served = false;
        }
        let streams = self.senders.values().filter_map(|incoming| incoming.stream);
        let streams: Vec<Stream> = streams.collect();
        let absent = self
            .known
            .iter_mut()
            .filter(|(stream, _)| !streams.contains(stream));
        absent.for_each(|(_, known)| known.promised = Amount::default());
        self.share();
    }

    /// Whether any sender is to be told something.
    pub fn has_words(&self) -> bool {
        self.senders.values().any(|one| !one.out.is_empty())
    }

    /// What a sender is to be told.
    pub fn take_words(&mut self, id: u64) -> Vec<u8> {
        let incoming = self.senders.get_mut(&id);
        incoming.map_or_else(Vec::new, |incoming| std::mem::take(&mut incoming.out))
    }

    /// Hears a sender; `text` is that of a message. Whether there is something new to read.
    ///
    /// # Errors
    ///
    /// When it says what cannot be: the connection is to be ended.
    pub fn hear(&mut self, id: u64, word: Word, text: Vec<u8>) -> Result<bool, Nonsense> {
        let incoming = self.senders.get_mut(&id).ok_or(Nonsense)?;
        incoming.notes(word);
        match word {
            Word::Asks => self.solo.asks(id),
            Word::Begins {
                stream,
                next,
                bytes,
            } => {
                let known = self.known.get_mut(&stream).ok_or(Nonsense)?;
                (incoming.stream, incoming.next) = (Some(stream), next);
                incoming.is_behind = true;
                let messages = next.saturating_sub(known.got + 1);
                known.promised = match messages {
                    0 => Amount::default(),
                    _ => Amount { messages, bytes },
                };
            }
            Word::Text {
                number, location, ..
            } => return self.hear_text(id, (number, location), text),
            Word::Wants { room, impatient } => {
                self.turns += 1;
                let turn = self.turns;
                incoming.is_served = false;
                incoming.wants = Some(Wants {
                    room,
                    impatient,
                    turn,
                });
                self.share();
            }
            Word::Returns(_) => {
                incoming.is_recalled = false;
                let known = incoming
                    .stream
                    .and_then(|stream| self.known.get_mut(&stream));
                let known = known.ok_or(Nonsense)?;
                // It has got none since it was told to, so it has none, whatever is noted here.
                if incoming.has_all(known) {
                    known.promised = Amount::default();
                }
                self.share();
            }
            Word::Ends => {
                incoming
                    .stream
                    .and_then(|stream| self.known.remove(&stream));
                self.share();
            }
            _ => return Err(Nonsense),
        }
        Ok(false)
    }

    /// The same of a message with this number, which was sent at that node.
    fn hear_text(
        &mut self,
        id: u64,
        (number, location): (u64, Ipv4Addr),
        text: Vec<u8>,
    ) -> Result<bool, Nonsense> {
        let incoming = self.senders.get_mut(&id).ok_or(Nonsense)?;
        let stream = incoming.stream.ok_or(Nonsense)?;
        let known = self.known.get_mut(&stream).ok_or(Nonsense)?;
        incoming.is_behind = true;
        if number <= known.got {
            return Ok(false);
        }
        known.promised = match number.saturating_add(1) == incoming.next {
            true => Amount::default(),
            false => known.promised.minus(Amount::one(text.len() as u64)),
        };
        let (Some(mailbox), true) = (&mut self.mailbox, number == known.got + 1) else {
            return Err(Nonsense);
        };
        let bytes = mailbox.bytes() + text.len() as u64;
        if bytes > 2 * MOST_BYTES || mailbox.count() > 2 * MOST_MESSAGES {
            // Nobody has promised that.
            return Err(Nonsense);
        }
        known.got = number;
        self.solo.count(id, Amount::one(text.len() as u64));
        mailbox.put(Message {
            from: known.sender.address,
            location,
            text,
        });
        if std::mem::take(&mut incoming.is_served) {
            self.share();
        }
        Ok(true)
    }

    /// Whether the mailbox has no message.
    pub fn is_empty(&self) -> bool {
        self.mailbox.as_ref().is_none_or(|one| one.count() == 0)
    }

    /// The connection off which the reader may take messages by itself, and how much room its sender has.
    pub fn only_sender(&self) -> Option<(u64, Amount)> {
        let id = self.solo.sender()?;
        let incoming = self.senders.get(&id)?;
        let known = self.known.get(&incoming.stream?)?;
        let is_plain = self.mailbox.as_ref()?.is_plain();
        let is_settled = incoming.has_all(known) && !self.is_wanted() && !incoming.is_recalled;
        (is_plain && is_settled).then_some((id, known.promised))
    }

    /// The reader does so from now on.
    pub fn rely_on_sender(&mut self) {
        self.solo.rely_on();
    }

    /// It has taken so many, of which the last had this length and came from that node.
    pub fn was_read(&mut self, id: u64, amount: Amount, (length, location): (usize, Ipv4Addr)) {
        let (Some(mailbox), Some(incoming)) = (&mut self.mailbox, self.senders.get_mut(&id)) else {
            return;
        };
        let known = incoming
            .stream
            .and_then(|stream| self.known.get_mut(&stream));
        let Some(known) = known else {
            return;
        };
        known.got += amount.messages;
        known.promised = known.promised.minus(amount);
        (incoming.is_behind, incoming.is_served) = (true, false);
        incoming.untold = incoming.untold.plus(amount);
        mailbox.seen = Some(Seen {
            from: known.sender.address,
            location,
            length,
        });
        self.solo.count(id, amount);
        self.share();
    }

    /// Whether a sender waits to be told what has come of it, or soon would for lack of room.
    pub fn is_pressing(&self, id: u64) -> bool {
        self.senders.get(&id).is_some_and(|incoming| {
            let known = incoming.stream.and_then(|stream| self.known.get(&stream));
            let has_room = known.is_some_and(|known| known.promised.holds(incoming.untold));
            incoming.is_waiting || !has_room || !UNTOLD.holds(incoming.untold)
        })
    }

    /// Tells a sender what has come of it, and how much more it may send.
    pub fn confirm(&mut self, id: u64) {
        let (left, senders) = (self.left(), self.senders.len());
        let (Some(mailbox), Some(incoming)) = (&self.mailbox, self.senders.get_mut(&id)) else {
            return;
        };
        (incoming.untold, incoming.is_waiting) = (Amount::default(), false);
        let known = incoming
            .stream
            .and_then(|stream| self.known.get_mut(&stream));
        if let Some(known) = known.filter(|_| std::mem::take(&mut incoming.is_behind)) {
            let gets = incoming.wants.is_none() && !incoming.is_recalled;
            let gets = gets && incoming.has_all(known) && mailbox.admits(&known.sender);
            let more = match gets {
                true => promise(left, known.promised, Amount::default(), senders),
                false => Amount::default(),
            };
            incoming.say_got(known, more);
            if incoming.wants.is_some() {
                self.share();
            }
        }
    }

    fn left(&self) -> Amount {
        let promised = self.known.values().map(|known| known.promised);
        let promised = promised.fold(Amount::default(), Amount::plus);
        let of = |mailbox| left(mailbox, promised);
        self.mailbox.as_ref().map_or_else(Amount::default, of)
    }

    /// Gives room to those who want some, the first first. Where there is too little, others are to give back what they do not use.
    pub fn share(&mut self) {
        let wanting = self.senders.iter();
        let wanting = wanting.filter_map(|(id, one)| Some((one.wants.as_ref()?.turn, *id)));
        let mut wanting: Vec<(u64, u64)> = wanting.collect();
        wanting.sort_unstable();
        for (_, id) in wanting {
            if !self.serve(id) {
                break;
            }
        }
    }

    /// Whether the turn of others has come.
    fn serve(&mut self, id: u64) -> bool {
        let (left, senders) = (self.left(), self.senders.len());
        let (Some(mailbox), Some(incoming)) = (&self.mailbox, self.senders.get_mut(&id)) else {
            return true;
        };
        let known = incoming
            .stream
            .and_then(|stream| self.known.get_mut(&stream));
        let (Some(known), Some(wants)) = (known, &incoming.wants) else {
            return true;
        };
        let (room, impatient) = (wants.room, wants.impatient);
        if !mailbox.admits(&known.sender) {
            incoming.wants = None;
            Word::Refused { errno: EACCES }.encode(&mut incoming.out);
            return true;
        }
        if !incoming.has_all(known) || incoming.is_recalled {
            return true;
        }
        // The answer must be enough by itself: what was promised before may have gone with an earlier connection.
        if left.holds(room) {
            let more = promise(left, known.promised, room, senders);
            (incoming.wants, incoming.is_served) = (None, true);
            incoming.say_got(known, more);
            return true;
        }
        let lacks_its_own = left.plus(known.promised).holds(room);
        let is_recalled = self.recall(|one| (one == id) == lacks_its_own);
        if impatient
            && !is_recalled
            && let Some(incoming) = self.senders.get_mut(&id)
        {
            incoming.wants = None;
            Word::Full.encode(&mut incoming.out);
            return true;
        }
        false
    }

    /// Has these senders give back what they do not use. Whether any room is still to come back, or to be used.
    fn recall(&mut self, is_meant: impl Fn(u64) -> bool) -> bool {
        let mut is_awaited = false;
        for (_, one) in self.senders.iter_mut().filter(|(id, _)| is_meant(**id)) {
            let known = one.stream.and_then(|stream| self.known.get(&stream));
            let has = known.is_some_and(|known| !known.promised.is_nothing());
            if has && !one.is_served && !std::mem::replace(&mut one.is_recalled, true) {
                Word::Recall.encode(&mut one.out);
            }
            is_awaited |= one.is_recalled || one.is_served;
        }
        is_awaited
    }
}

impl Incoming {
    /// A message may be told of later; after any other word the sender waits.
    fn notes(&mut self, word: Word) {
        match word {
            Word::Text { len, .. } => self.untold = self.untold.plus(Amount::one(len as u64)),
            _ => self.is_waiting = true,
        }
    }

    /// Whether all has come that was on its way when it connected.
    fn has_all(&self, known: &Correspondent) -> bool {
        known.got + 1 >= self.next
    }

    fn say_got(&mut self, known: &mut Correspondent, more: Amount) {
        known.promised = known.promised.plus(more);
        let number = known.got;
        Word::Got { number, more }.encode(&mut self.out);
    }
}
