use std::net::Ipv4Addr;

use super::filter::{Filter, Impossible, SIZE};
use super::mailbox::{Flags, Mailbox, Reading};
use super::outgoing::{Outbox, Room};
use super::reception::Reception;
use super::room::{Amount, left, promise};
use super::words::{WORD_LEN, Word};
use super::*;

const HOME: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const OTHER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

fn sender(home: Ipv4Addr, uid: u32, gid: u32) -> Sender {
    let address = Address { home, pid: 7 };
    Sender { address, uid, gid }
}

fn message(pid: i32, text: &str) -> Message {
    Message {
        from: Address { home: HOME, pid },
        location: OTHER,
        text: text.into(),
    }
}

fn mailbox(flags: u64, texts: &[&str]) -> Mailbox {
    let mut mailbox = Mailbox::new(sender(HOME, 1, 1), Flags::of(flags).unwrap());
    let texts = texts.iter().zip(100..);
    texts.for_each(|(text, pid)| mailbox.put(message(pid, text)));
    mailbox
}

/// The structure as C has it.
fn interested(conditions: u8, words: [i32; 5], pattern: &[u8], last: [i32; 2]) -> [u8; SIZE] {
    let mut bytes = [0; SIZE];
    (bytes[0], bytes[1]) = (conditions, pattern.len() as u8);
    let places = [4, 8, 12, 16, 20, 32, 36];
    for (at, word) in places.into_iter().zip(words.into_iter().chain(last)) {
        bytes[at..at + 4].copy_from_slice(&word.to_le_bytes());
    }
    let kept = pattern.len().min(8);
    bytes[24..24 + kept].copy_from_slice(&pattern[..kept]);
    bytes
}

/// Reads as a program does, and gives the text.
fn take(mailbox: &mut Mailbox, filter: &Filter, room: usize) -> Result<String, &'static str> {
    let (text, at) = match mailbox.read(filter, room) {
        Reading::Text(text, at) => (String::from_utf8_lossy(text).into_owned(), at),
        Reading::End => return Err("end"),
        Reading::Nothing => return Err("nothing"),
        Reading::Unfit => return Err("unfit"),
    };
    mailbox.has_read(at, filter.keeps);
    Ok(text)
}

#[test]
fn messages_are_read_in_order_and_cut() {
    let mut mailbox = mailbox(0, &["first", "second"]);
    let all = Filter::default();
    assert_eq!(take(&mut mailbox, &all, 3).unwrap(), "fir");
    let seen = mailbox.seen.unwrap();
    assert_eq!((seen.from.pid, seen.location, seen.length), (100, OTHER, 5));
    assert_eq!(take(&mut mailbox, &all, 99).unwrap(), "second");
    assert_eq!(take(&mut mailbox, &all, 99), Err("nothing"));
    assert_eq!((mailbox.count(), mailbox.bytes()), (0, 0));
}

#[test]
fn only_what_fits_is_read_if_that_is_wanted() {
    let mut mailbox = mailbox(32, &["too long", "fits"]);
    let all = Filter::default();
    assert_eq!(take(&mut mailbox, &all, 4).unwrap(), "fits");
    assert_eq!(take(&mut mailbox, &all, 4), Err("nothing"));
    assert_eq!(take(&mut mailbox, &all, 8).unwrap(), "too long");
}

#[test]
fn an_empty_message_may_be_the_end_until_that_is_taken_back() {
    let all = Filter::default();
    let mut plain = mailbox(0, &["", "more"]);
    assert_eq!(take(&mut plain, &all, 9).unwrap(), "");
    assert_eq!(take(&mut plain, &all, 9).unwrap(), "more");
    let mut mailbox = mailbox(64, &["", "more"]);
    assert_eq!(take(&mut mailbox, &all, 9).unwrap(), "");
    assert_eq!(take(&mut mailbox, &all, 9), Err("end"));
    assert!(mailbox.is_readable());
    mailbox.reopen(Flags::of(64).unwrap());
    assert_eq!(take(&mut mailbox, &all, 9), Err("end"));
    mailbox.reopen(Flags::default());
    assert_eq!(take(&mut mailbox, &all, 9).unwrap(), "more");
}

#[test]
fn flags_say_who_may_send() {
    let admits = |flags, home, uid, gid| mailbox(flags, &[]).admits(&sender(home, uid, gid));
    assert!(admits(0, HOME, 1, 9));
    assert!(!admits(0, HOME, 2, 1) && !admits(0, OTHER, 1, 1));
    assert!(admits(1, HOME, 2, 1) && !admits(1, HOME, 2, 2));
    assert!(admits(2, HOME, 2, 2) && !admits(2, OTHER, 1, 1));
    assert!(admits(4, OTHER, 1, 1) && !admits(4, OTHER, 2, 1));
    assert!(admits(6, OTHER, 2, 2) && admits(5, OTHER, 2, 1));
    assert_eq!(Flags::of(128), None);
}

#[test]
fn conditions_choose_messages() {
    let filter = |conditions, words, pattern: &[u8], last| {
        Filter::parse(&interested(conditions, words, pattern, last)).unwrap()
    };
    let texts = ["alpha", "beta", "", "gamma ray"];
    let first = |filter: &Filter| take(&mut mailbox(0, &texts), filter, 99);
    assert_eq!(
        first(&filter(1, [101, 0, 0, 0, 0], b"", [0; 2])).unwrap(),
        "beta"
    );
    assert_eq!(
        first(&filter(1, [9, 0, 0, 0, 0], b"", [0; 2])),
        Err("nothing")
    );
    let home = u32::from(HOME) as i32;
    assert_eq!(
        first(&filter(2, [0, home, 0, 0, 0], b"", [0; 2])).unwrap(),
        "alpha"
    );
    assert_eq!(first(&filter(2, [0; 5], b"", [0; 2])).unwrap(), "alpha");
    assert_eq!(
        first(&filter(2, [0, 5, 0, 0, 0], b"", [0; 2])),
        Err("nothing")
    );
    assert_eq!(
        first(&filter(4, [0, 0, 6, 0, 0], b"", [0; 2])).unwrap(),
        "gamma ray"
    );
    assert_eq!(
        first(&filter(8, [0, 0, 0, 4, 0], b"", [0; 2])).unwrap(),
        "beta"
    );
    assert_eq!(
        first(&filter(16, [0, 0, 0, 0, 1], b"eta", [0; 2])).unwrap(),
        "beta"
    );
    assert_eq!(
        first(&filter(32, [0; 5], b"", [4, 0])).unwrap(),
        "gamma ray"
    );
    assert_eq!(first(&filter(32, [0; 5], b"", [5, 0])), Err("nothing"));
    assert_eq!(
        first(&filter(33, [1, 0, 0, 0, 0], b"", [4, 0])),
        Err("unfit")
    );
    assert_eq!(first(&filter(96, [0; 5], b"", [4, 6])).unwrap(), "ray");
    assert_eq!(first(&filter(64, [0; 5], b"", [0, 70])).unwrap(), "");
    let mut kept = mailbox(0, &texts);
    let keeps = filter(128, [0; 5], b"", [0; 2]);
    assert_eq!(take(&mut kept, &keeps, 2).unwrap(), "al");
    assert_eq!(take(&mut kept, &Filter::default(), 9).unwrap(), "alpha");
}

#[test]
fn conditions_that_nothing_fulfils_are_refused() {
    let parse = |conditions, words, pattern: &[u8], last| {
        Filter::parse(&interested(conditions, words, pattern, last)).err()
    };
    assert_eq!(parse(12, [0, 0, 5, 4, 0], b"", [0; 2]), Some(Impossible));
    assert_eq!(parse(24, [0, 0, 0, 4, 3], b"xy", [0; 2]), Some(Impossible));
    assert_eq!(parse(24, [0, 0, 0, 5, 3], b"xy", [0; 2]), None);
    assert_eq!(parse(16, [0; 5], b"", [0; 2]), Some(Impossible));
    assert_eq!(parse(16, [0; 5], b"123456789", [0; 2]), Some(Impossible));
    assert_eq!(parse(4, [0, 0, -1, 0, 0], b"", [0; 2]), Some(Impossible));
    assert_eq!(parse(32, [0; 5], b"", [0; 2]), Some(Impossible));
    // What is not asked for may be anything.
    assert_eq!(parse(0, [-1; 5], b"", [-1; 2]), None);
}

#[test]
fn stored_filters_tell_what_is_there() {
    let mut mailbox = mailbox(0, &["alpha", "beta"]);
    let of = |pid| Filter::parse(&interested(33, [pid, 0, 0, 0, 0], b"", [9, 0])).unwrap();
    mailbox.stored = (94..=101)
        .chain([99, 100])
        .map(|pid| of(pid).stored())
        .collect();
    assert_eq!(mailbox.which(), [0b1100_0000, 0b10]);
}

#[test]
fn a_mailbox_never_holds_more_than_it_may() {
    let mut mailbox = mailbox(0, &[]);
    let (mut has, need) = (Amount::default(), Amount::one(10));
    for sent in 0.. {
        if !has.holds(need) {
            let more = promise(left(&mailbox, has), has, need, 1);
            has = has.plus(more);
        }
        if !has.holds(need) {
            assert_eq!(sent, MOST_MESSAGES);
            break;
        }
        has = has.minus(need);
        mailbox.put(message(1, "ten bytes."));
    }
    // The longest one there can be.
    let all = Amount::one(MOST_BYTES);
    let none = Amount::default();
    let empty = self::mailbox(0, &[]);
    assert!(promise(left(&empty, none), none, all, 1).holds(all));
    assert!(promise(left(&empty, Amount::one(1)), none, all, 1).is_nothing());
}

#[test]
fn what_is_carried_arrives_as_it_was() {
    let mut mailbox = mailbox(3, &["one", ""]);
    mailbox.has_seen(0);
    let line = carried::Line {
        to: Address {
            home: OTHER,
            pid: 9,
        },
        place: None,
        stream: 5,
        next: 2,
        sent: vec![message(7, "x")],
    };
    let carried = carried::Carried {
        fds: vec![(0, 77), (5, 78)],
        lines: vec![line.clone()],
        mailbox: Some(mailbox),
        ..carried::Carried::default()
    };
    let bytes = crate::wire::codec::encode(&carried);
    let there: carried::Carried = crate::wire::codec::decode(&bytes).unwrap();
    assert_eq!((there.fds, there.lines), (carried.fds, vec![line]));
    let mailbox = there.mailbox.unwrap();
    assert_eq!((mailbox.count(), mailbox.bytes()), (2, 3));
    assert_eq!(mailbox.seen.unwrap().length, 3);
}

/// Senders and a mailbox with connections that end at any moment, and senders and mailboxes that move.
#[test]
fn nothing_is_lost_doubled_or_reordered() {
    for seed in 0..40 {
        Play::new(seed, 3).run();
    }
}

/// Each hears all that was said to it before its program gets to send.
#[test]
fn senders_that_all_wait_for_room_get_their_turns() {
    for (count, len) in [(200, 5), (6, 9 << 20)] {
        let mut play = Play::new(0, count);
        (0..count).for_each(|one| play.connect(one));
        for _ in 0..40 {
            for one in 0..count {
                if play.next[one][0] == 0 {
                    play.offer(one, len, false);
                }
            }
            (0..count).for_each(|one| play.travel(one));
            while play.read() {}
        }
        assert_eq!(play.next, vec![[1, 1]; count]);
    }
}

/// The mailbox calls back room that a sender has, and then hears that this one wants more.
#[test]
fn a_wish_that_crosses_a_recall_is_fulfilled() {
    let mut play = Play::new(0, 2);
    for one in [0, 1, 0, 1] {
        play.connect(one);
        play.travel(one);
    }
    play.offer(0, 3 << 20, false);
    for len in [2 << 20, 29 << 20] {
        while play.offer(1, len, false) != Room::There {
            play.travel(1);
            play.read();
        }
        play.travel(1);
    }
    play.read();
    play.finish();
    assert_eq!(play.next, [[1, 1], [2, 2]]);
}

/// What a sender had sent by its last connection comes when the next one has begun.
#[test]
fn room_that_is_promised_in_vain_keeps_nobody_waiting() {
    let mut play = Play::new(0, 1);
    for (len, arrives) in [(1 << 20, true), (5, false)] {
        play.connect(0);
        (0..2).for_each(|_| play.travel(0));
        play.offer(0, len, false);
        if arrives {
            play.arrive(0);
        }
    }
    let [late, _] = play.under_way[0].take().unwrap();
    let last = play.ids[0];
    play.connect(0);
    play.arrive(0);
    play.hear(last, &late);
    for len in [3 << 20, MOST_BYTES as usize] {
        play.finish();
        play.offer(0, len, false);
    }
    play.finish();
    assert_eq!(play.next, [[4, 4]]);
}

struct Play {
    random: u64,
    senders: Vec<Outbox>,
    /// What is under way to the mailbox and back; `None`: there is no connection.
    under_way: Vec<Option<[Vec<u8>; 2]>>,
    /// The numbers of those connections.
    ids: Vec<u64>,
    /// The length of the message with which a program waits.
    waits: Vec<Option<usize>>,
    reception: Reception,
    /// The next number of each sender, and the next that is read of it.
    next: Vec<[u32; 2]>,
}

impl Play {
    fn new(seed: u64, count: usize) -> Play {
        let to = Address { home: HOME, pid: 7 };
        let owner = sender(HOME, 1, 1);
        let mailbox = Mailbox::new(owner, Flags::default());
        let mut reception = Reception::new(Some(mailbox), Vec::new());
        for pid in 0..count as i32 {
            let address = Address { home: HOME, pid };
            reception.introduce(pid as u64 + 1, Sender { address, ..owner });
        }
        Play {
            random: seed * 2 + 1,
            senders: (1..=count as u64)
                .map(|stream| Outbox::new(to, stream))
                .collect(),
            under_way: vec![None; count],
            ids: (0..count as u64).collect(),
            waits: vec![None; count],
            reception,
            next: vec![[0, 0]; count],
        }
    }

    fn chance(&mut self, of: u64) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        ((self.random >> 33) % of) as usize
    }

    fn run(&mut self) {
        for _ in 0..3000 {
            let one = self.chance(3);
            match self.chance(40) {
                0 => self.cut(one),
                1 => {
                    self.cut(one);
                    self.senders[one] = Outbox::of(self.senders[one].line());
                }
                2 => self.mailbox_moves(),
                3..16 => self.send(one),
                16..24 => drop(self.read()),
                24..30 => self.arrive(one),
                _ => self.travel(one),
            }
            self.connect(one);
        }
        self.finish();
        assert!(self.next.iter().any(|[sent, _]| *sent > 20));
    }

    /// Nothing fails any more: all is sent that waits, and all is read.
    fn finish(&mut self) {
        for _ in 0..200 {
            for one in 0..self.senders.len() {
                self.connect(one);
                self.travel(one);
                if let Some(len) = self.waits[one] {
                    self.offer(one, len, false);
                }
            }
            while self.read() {}
        }
        assert_eq!(self.waits, vec![None; self.senders.len()]);
        assert!(self.senders.iter().all(Outbox::is_settled));
        assert!(
            self.next.iter().all(|[sent, read]| sent == read),
            "{:?}",
            self.next
        );
    }

    fn connect(&mut self, one: usize) {
        if self.under_way[one].is_some() {
            return;
        }
        let mut out = Vec::new();
        self.senders[one].connected(&mut out);
        self.under_way[one] = Some([out, Vec::new()]);
        self.ids[one] += self.senders.len() as u64;
        self.reception.connected(self.ids[one]);
    }

    fn cut(&mut self, one: usize) {
        self.under_way[one] = None;
        self.senders[one].disconnected();
        self.reception.disconnected(self.ids[one]);
    }

    fn mailbox_moves(&mut self) {
        (0..3).for_each(|one| self.cut(one));
        let (mailbox, known) = (self.reception.mailbox.take(), self.reception.known());
        self.reception = Reception::new(mailbox, known);
    }

    fn send(&mut self, one: usize) {
        let (impatient, long) = (self.chance(2) == 0, self.chance(5) == 0);
        match self.waits[one] {
            Some(len) => self.offer(one, len, false),
            None => self.offer(one, if long { 9 << 20 } else { 5000 }, impatient),
        };
    }

    fn offer(&mut self, one: usize, len: usize, impatient: bool) -> Room {
        let Some([out, _]) = &mut self.under_way[one] else {
            return Room::Awaited;
        };
        let room = self.senders[one].room(len as u64, impatient, out);
        self.waits[one] = (room == Room::Awaited && !impatient).then_some(len);
        if room == Room::There {
            let mut text = vec![0; len];
            text[..4].copy_from_slice(&self.next[one][0].to_le_bytes());
            self.next[one][0] += 1;
            self.senders[one].send(
                Message {
                    text,
                    ..message(one as i32, "")
                },
                out,
            );
        }
        room
    }

    /// What is under way on a connection arrives, at both ends.
    fn travel(&mut self, one: usize) {
        let Some([_, back]) = &mut self.under_way[one] else {
            return;
        };
        let back = std::mem::take(back);
        self.arrive(one);
        let [there, _] = self.under_way[one].as_mut().unwrap();
        for word in back.as_chunks::<WORD_LEN>().0 {
            let word = Word::decode(word).unwrap();
            self.senders[one].hear(word, there).unwrap();
        }
    }

    /// The same at the mailbox alone.
    fn arrive(&mut self, one: usize) {
        if let Some([there, _]) = &mut self.under_way[one] {
            let there = std::mem::take(there);
            self.hear(self.ids[one], &there);
        }
    }

    fn hear(&mut self, id: u64, mut said: &[u8]) {
        while let Some((head, tail)) = said.split_first_chunk() {
            let (word, len) = Word::with_length(head).unwrap();
            self.reception.hear(id, word, tail[..len].to_vec()).unwrap();
            said = &tail[len..];
        }
        self.reception.confirm(id);
        for (id, under_way) in self.ids.iter().zip(&mut self.under_way) {
            if let Some([_, back]) = under_way {
                back.extend(self.reception.take_words(*id));
            }
        }
        let mailbox = self.reception.mailbox.as_ref().unwrap();
        assert!(mailbox.bytes() <= MOST_BYTES && mailbox.count() <= MOST_MESSAGES);
    }

    fn read(&mut self) -> bool {
        let mailbox = self.reception.mailbox.as_mut().unwrap();
        let Reading::Text(text, at) = mailbox.read(&Filter::default(), 4) else {
            return false;
        };
        let number = u32::from_le_bytes(text.try_into().unwrap());
        mailbox.has_read(at, false);
        let from = mailbox.seen.unwrap().from.pid as usize;
        assert_eq!(number, self.next[from][1]);
        self.next[from][1] += 1;
        self.reception.share();
        true
    }
}

#[test]
fn a_reader_that_promises_all_and_takes_nothing_gets_one_mailbox_full() {
    let mut outbox = Outbox::new(Address { home: HOME, pid: 7 }, 1);
    let (mut out, mut sent) = (Vec::new(), 0);
    let more = Amount {
        messages: u64::MAX,
        bytes: u64::MAX,
    };
    for _ in 0..2 * MOST_MESSAGES {
        if outbox.room(1, false, &mut out) != Room::There {
            outbox
                .hear(Word::Got { number: 0, more }, &mut out)
                .unwrap();
        } else {
            outbox.send(message(1, "x"), &mut out);
            sent += 1;
        }
    }
    assert_eq!(sent, MOST_MESSAGES);
}

#[test]
fn what_the_program_has_sent_stays_in_the_log_until_it_has_arrived() {
    let (from, mut out) = (Address { home: HOME, pid: 7 }, Vec::new());
    let got = |number| Word::Got {
        number,
        more: Amount {
            messages: 9,
            bytes: 99,
        },
    };
    let (mut outbox, mut program) = (Outbox::new(from, 1), Outbox::new(from, 1));
    let (texts, mut log) = (
        ["one", "two", "three"].map(|text| message(7, text)),
        Vec::new(),
    );
    texts
        .iter()
        .for_each(|one| program.send(one.clone(), &mut log));
    let (place, amount) = (
        0..log.len() as u64,
        Amount {
            messages: 3,
            bytes: 11,
        },
    );
    outbox.hear(got(0), &mut out).unwrap();
    outbox.has_logged(amount, place.clone());
    outbox.hear(got(1), &mut out).unwrap();
    outbox.fetch_logged(from, |_| Some(log.clone())).unwrap();
    assert_eq!(outbox.line().sent, texts[1..]);
    outbox.connected(&mut out);
    assert!(outbox.logged().eq([place.clone()]));
    outbox.hear(got(3), &mut out).unwrap();
    assert!(outbox.is_settled() && outbox.logged().next().is_none());
    // A log that has been written over.
    outbox.has_logged(amount, place);
    assert!(outbox.fetch_logged(from, |_| Some(vec![1; 99])).is_err() && outbox.is_settled());
}
