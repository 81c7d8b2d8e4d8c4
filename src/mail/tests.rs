mod play;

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
