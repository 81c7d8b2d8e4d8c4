//! Senders and a mailbox, whose words arrive in any order that connections allow.

use super::*;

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
