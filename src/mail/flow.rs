//! One end of a *shortcut*: the bytes of a pipe or a connection go from host to host, and not through home.
//!
//! It begins when home has none of them, which both hosts see to by their promises. From then on the writer's host keeps each byte until it is read,
//! and the reader's has it, too. So either can end the shortcut with its own deputy, whatever the other's is at: both stop, and one puts home what
//! is unread. That always fits, as no more is ever unread than home has room for.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use super::words::Nonsense;
use crate::wire::shortcut::{MOST_ROOM, Promise, REMARK_LEN, Remark};

/// The writer is told at once when this part of its room has become free.
const PART: u64 = 4;

#[derive(Debug, Default)]
pub struct Flow {
    /// If both offer to put bytes home, this one does.
    has_invited: bool,
    own: Promise,
    other: Promise,
    room: u64,
    other_room: u64,
    /// Written here and not known to be read, behind so many that are.
    sent: VecDeque<u8>,
    read_there: u64,
    /// Received and not read, behind so many that are; the writer knows of `told`.
    come: VecDeque<u8>,
    read: u64,
    told: u64,
    /// When the other was asked and has not answered; and when it was last asked and has.
    asked_at: Option<Instant>,
    known_at: Option<Instant>,
    /// The other has asked this side.
    is_asked: bool,
    /// Who has stopped, and whether he offers to put bytes home.
    stop: Option<bool>,
    other_stop: Option<bool>,
    /// The other's `Over` or `Gone`.
    last_remark: Option<Remark>,
    /// What is to be said.
    pub out: Vec<u8>,
}

/// How far both ends have got, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Counts {
    /// What was read here, and what the other knows of that; it is told again after so many.
    pub read: u64,
    pub told: u64,
    pub every: u64,
    pub read_there: u64,
    /// A write of so many finds room if the other reads on.
    pub awaits: u64,
}

/// What a host has to put home at the end.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Unread {
    /// For the other process, and for its own.
    pub outgoing: Vec<u8>,
    pub incoming: Vec<u8>,
    /// The other was killed while it put them home: the first of `incoming` may be there.
    pub is_begun: bool,
}

impl Flow {
    pub fn new(has_invited: bool, room: u64) -> Flow {
        Flow {
            has_invited,
            room: room.min(MOST_ROOM),
            ..Flow::default()
        }
    }

    pub fn promised(&self) -> Promise {
        self.own
    }

    /// What this host may promise now.
    pub fn next_promise(&self) -> Option<Promise> {
        let may = self.other >= self.own && !self.is_ending();
        self.own.next().filter(|_| may)
    }

    pub fn promise(&mut self, what: Promise) {
        self.own = what;
        let room = self.room;
        Remark::Promises { what, room }.encode(&mut self.out);
    }

    /// Whether bytes go by it.
    pub fn is_open(&self) -> bool {
        self.own.min(self.other) == Promise::Drained && !self.is_ending()
    }

    pub fn is_ending(&self) -> bool {
        self.stop.is_some() || self.last_remark.is_some()
    }

    /// Whether the other says nothing more.
    pub fn is_over(&self) -> bool {
        self.last_remark.is_some()
    }

    /// Whether the other's process has been killed.
    pub fn is_gone(&self) -> bool {
        self.last_remark == Some(Remark::Gone)
    }

    /// What has come cannot be put home from here. The writer's host does that, as with bytes that were lost.
    pub fn forget_unread(&mut self) {
        self.come.clear();
    }

    /// How many bytes it has carried.
    pub fn carried(&self) -> u64 {
        self.read + self.read_there
    }

    /// Grows with each step of the handshake, and with each byte carried.
    pub(crate) fn progress(&self) -> u64 {
        self.own as u64 + self.other as u64 + self.carried()
    }

    /// How many bytes have come.
    pub fn received(&self) -> u64 {
        self.read + self.come.len() as u64
    }

    /// How many bytes can be written now.
    pub fn free(&self) -> u64 {
        self.room.saturating_sub(self.sent.len() as u64)
    }

    /// Sends so many bytes, for which there is room, and which `fill` puts in their place.
    ///
    /// # Errors
    ///
    /// That of `fill`; nothing is sent then.
    pub fn write<E>(
        &mut self,
        len: u64,
        fill: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (before, read) = (self.out.len(), self.read);
        Remark::Text { len, read }.encode(&mut self.out);
        let at = self.out.len();
        self.out.resize(at + len as usize, 0);
        fill(&mut self.out[at..]).inspect_err(|_| self.out.truncate(before))?;
        self.sent.extend(&self.out[at..]);
        self.told = read;
        Ok(())
    }

    /// The first of the bytes that can be read now.
    pub fn readable(&mut self, most: usize) -> &[u8] {
        let len = most.min(self.come.len());
        if self.come.as_slices().0.len() < len {
            self.come.make_contiguous();
        }
        &self.come.as_slices().0[..len]
    }

    /// So many of them have been read.
    pub fn has_read(&mut self, len: usize) {
        self.come.drain(..len);
        self.read += len as u64;
        if (self.read - self.told) * PART >= self.other_room {
            self.tell_read();
        }
    }

    /// From where the program goes on, if it may send and read by itself. Not where the other side asks, which nobody would answer meanwhile, unless the
    /// program `spins` and so finds that at once.
    pub fn left_to_program(&self, spins: bool) -> Option<Counts> {
        (self.is_open() && (spins || !self.is_asked)).then_some(Counts {
            read: self.read,
            told: self.told,
            every: self.other_room.div_ceil(PART).max(1),
            read_there: self.read_there,
            // With the part that the reader does not tell of, a longer one might never find room.
            awaits: self.room / 2,
        })
    }

    /// It has read so many bytes, and has heard how many were `read` there. The remarks that it has sent, with their texts, are at a `place` of a `log`.
    ///
    /// # Errors
    ///
    /// When that cannot be.
    pub fn program_has(
        &mut self,
        (len, read): (u64, u64),
        mut place: Range<u64>,
        log: impl Fn(Range<u64>) -> Option<Vec<u8>>,
    ) -> Result<(), Nonsense> {
        const PAGE: u64 = 4096;
        let length = |head: &[u8]| Some(Remark::decode(head.first_chunk()?)?.1);
        self.read += len;
        self.has_read(0);
        self.is_read_there(read.min(self.read_there + self.sent.len() as u64))?;
        // Most of a long stream has been read, and need not be fetched.
        let (mut page, mut at) = (Vec::new(), 0);
        while self.read_there < read && !place.is_empty() {
            if at + REMARK_LEN > page.len() {
                (page, at) = (
                    log(place.start..place.end.min(place.start + PAGE)).ok_or(Nonsense)?,
                    0,
                );
            }
            let len = length(&page[at..]).ok_or(Nonsense)?;
            if self.read_there + len as u64 > read {
                break;
            }
            self.read_there += len as u64;
            at += REMARK_LEN + len;
            place.start = place.end.min(place.start + (REMARK_LEN + len) as u64);
        }
        let frames = log(place).ok_or(Nonsense)?;
        let mut rest = &frames[..];
        while !rest.is_empty() {
            let end = REMARK_LEN + length(rest).ok_or(Nonsense)?;
            self.sent.extend(rest.get(REMARK_LEN..end).ok_or(Nonsense)?);
            rest = &rest[end..];
        }
        self.is_read_there(read)
    }

    /// Whether the writer does not know of all that was read.
    pub fn has_untold(&self) -> bool {
        self.told < self.read && !self.is_ending()
    }

    pub fn tell_read(&mut self) {
        self.told = self.read;
        Remark::Read(self.read).encode(&mut self.out);
    }

    /// Whether all is known here that the other process had done by `since`. If not, the other host is asked.
    pub fn is_known(&mut self, since: Instant, now: Instant) -> bool {
        let is_known = self.known_at.is_some_and(|at| at >= since);
        if !is_known && self.asked_at.is_none() {
            self.asked_at = Some(now);
            Remark::Asks.encode(&mut self.out);
        }
        is_known
    }

    /// # Errors
    ///
    /// When the other host says what cannot be.
    pub fn hear(&mut self, remark: Remark, text: &[u8]) -> Result<(), Nonsense> {
        match remark {
            _ if self.is_over() => {}
            Remark::Greets(_) => return Err(Nonsense),
            Remark::Promises { what, room } => (self.other, self.other_room) = (what, room),
            Remark::Text { read, .. } => {
                let unread = (self.come.len() + text.len()) as u64;
                if self.own < Promise::Drained || unread > self.other_room.min(MOST_ROOM) {
                    return Err(Nonsense);
                }
                self.is_read_there(read)?;
                self.come.extend(text);
            }
            Remark::Read(read) => self.is_read_there(read)?,
            Remark::Asks if self.is_ending() => {}
            Remark::Asks => {
                self.is_asked = true;
                self.told = self.read;
                Remark::Answers { read: self.read }.encode(&mut self.out);
            }
            Remark::Answers { read } => {
                self.is_read_there(read)?;
                self.known_at = self.asked_at.take();
            }
            Remark::Stops { read, returns } => {
                self.is_read_there(read)?;
                self.other_stop = Some(returns);
                self.stops(false);
            }
            Remark::Over { .. } | Remark::Gone => self.last_remark = Some(remark),
        }
        Ok(())
    }

    fn is_read_there(&mut self, read: u64) -> Result<(), Nonsense> {
        let more = read.checked_sub(self.read_there);
        let more = more.filter(|more| *more <= self.sent.len() as u64);
        self.sent.drain(..more.ok_or(Nonsense)? as usize);
        self.read_there = read;
        Ok(())
    }

    /// This host ends it, and its deputy is free for that.
    pub fn end(&mut self) {
        self.stops(true);
    }

    fn stops(&mut self, returns: bool) {
        if !self.is_ending() {
            self.stop = Some(returns);
            if let Some(remark) = self.stopped() {
                remark.encode(&mut self.out);
            }
        }
    }

    /// What was said when it stopped, to be said again by way of home.
    pub fn stopped(&self) -> Option<Remark> {
        let (read, returns) = (self.read, self.stop.filter(|_| !self.is_over())?);
        Some(Remark::Stops { read, returns })
    }

    /// What this host is to put home now; `None` as long as it has to wait for the other.
    pub fn rest(&self) -> Option<Unread> {
        let bytes = |kept: &VecDeque<u8>| <[&[u8]; 2]>::from(kept.as_slices()).concat();
        let mut rest = Unread::default();
        match (self.last_remark, self.stop, self.other_stop) {
            (Some(Remark::Over { received }), ..) => {
                let arrived = received.saturating_sub(self.read_there);
                let lost = self.sent.iter().skip(arrived as usize);
                rest.outgoing = lost.copied().collect();
            }
            (Some(_), _, other) => {
                (rest.incoming, rest.is_begun) = (bytes(&self.come), other == Some(true));
            }
            // Nothing can have been sent either way.
            (None, Some(true), _) if self.own < Promise::Drained => {}
            (None, Some(true), Some(other)) if !other || self.has_invited => {
                (rest.outgoing, rest.incoming) = (bytes(&self.sent), bytes(&self.come));
            }
            _ => return None,
        }
        Some(rest)
    }

    /// The last remark, when the rest is at home; none if the other has had that.
    pub fn over(&self) -> Option<Remark> {
        let received = self.received();
        (!self.is_over()).then_some(Remark::Over { received })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    /// Lets `to` hear up to so many remarks of `from`.
    fn pass(from: &mut Flow, to: &mut Flow, words: usize) {
        for _ in 0..words {
            let Some(head) = from.out.first_chunk() else {
                return;
            };
            let (remark, len) = Remark::decode(head).unwrap();
            let said: Vec<u8> = from.out.drain(..REMARK_LEN + len).collect();
            to.hear(remark, &said[REMARK_LEN..]).unwrap();
        }
    }

    fn write(flow: &mut Flow, text: &[u8]) {
        assert_eq!(flow.write(9, |_| Err(Nonsense)), Err(Nonsense));
        let fill = |room: &mut [u8]| (&text[..]).read_exact(room);
        flow.write(text.len() as u64, fill).unwrap();
    }

    fn open(room: u64) -> [Flow; 2] {
        let [mut a, mut b] = [true, false].map(|invites| Flow::new(invites, room));
        while !a.is_open() || !b.is_open() {
            for flow in [&mut a, &mut b] {
                flow.next_promise().inspect(|next| flow.promise(*next));
            }
            pass(&mut a, &mut b, usize::MAX);
            pass(&mut b, &mut a, usize::MAX);
        }
        [a, b]
    }

    #[test]
    fn nobody_promises_two_things_more_than_the_other() {
        let mut flow = Flow::new(true, 10);
        flow.promise(flow.next_promise().unwrap());
        assert_eq!(flow.next_promise(), None);
        flow.end();
        assert_eq!(flow.rest(), Some(Unread::default()));
    }

    #[test]
    fn nothing_is_said_to_be_missing_that_was_written_before() {
        let [mut a, mut b] = open(10);
        write(&mut a, b"abc");
        let now = Instant::now();
        assert!(!b.is_known(now, now));
        pass(&mut b, &mut a, usize::MAX);
        pass(&mut a, &mut b, usize::MAX);
        assert!(b.is_known(now, now) && b.readable(9) == b"abc");
    }

    #[test]
    fn more_than_there_is_room_for_is_nonsense() {
        let [_, mut b] = open(10);
        let text = |len| Remark::Text { len, read: 0 };
        assert_eq!(b.hear(text(11), &[0; 11]), Err(Nonsense));
        assert_eq!(b.hear(Remark::Read(1), &[]), Err(Nonsense));
        assert_eq!(b.hear(text(10), &[0; 10]), Ok(()));
    }

    #[test]
    fn of_what_the_program_has_sent_only_the_unread_part_is_kept() {
        for read in 0..=10 {
            let ([mut a, _], [mut program, _]) = (open(9), open(9));
            write(&mut a, b"01");
            for text in [&b"234"[..], b"5", b"678"] {
                write(&mut program, text);
            }
            let log = |at: Range<u64>| {
                Some(
                    program
                        .out
                        .get(at.start as usize..at.end as usize)?
                        .to_vec(),
                )
            };
            let has = a.program_has((0, read), 0..program.out.len() as u64, log);
            let kept = has.ok().map(|()| Vec::from(a.sent));
            assert_eq!(kept.as_deref(), b"012345678".get(read as usize..));
        }
    }

    /// Both write and read at random, either or both end it at any moment, and the link may break with remarks on it.
    #[test]
    fn each_byte_is_read_or_put_home_once_and_in_order() {
        let mut seed = 1u64;
        let mut random = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % below
        };
        for _ in 0..3000 {
            let mut flows = open(40);
            let (mut written, mut got) = ([vec![], vec![]], [vec![], vec![]]);
            let (mut home, mut done, mut broken) = ([vec![], vec![]], [false; 2], false);
            while done != [true; 2] {
                let me = random(2) as usize;
                let [a, b] = &mut flows;
                let (own, other) = if me == 0 { (a, b) } else { (b, a) };
                match random(40) {
                    0 if !done[me] => own.end(),
                    1 if random(3) == 0 => broken = true,
                    2..10 if own.is_open() && !broken => {
                        let len = random(own.free() + 1);
                        let text: Vec<u8> = (0..len).map(|_| random(256) as u8).collect();
                        write(own, &text);
                        written[me].extend(text);
                    }
                    10..18 if own.is_open() => {
                        let text = own.readable(random(30) as usize).to_vec();
                        own.has_read(text.len());
                        got[1 - me].extend(text);
                    }
                    18..32 if !broken => pass(own, other, 1),
                    18..32 => {
                        let remark = if done[me] { own.over() } else { own.stopped() };
                        remark.inspect(|remark| other.hear(*remark, &[]).unwrap());
                    }
                    32.. if !done[me] => {
                        let Some(rest) = own.rest() else { continue };
                        home[me].extend(rest.outgoing);
                        home[1 - me].extend(rest.incoming);
                        own.over().inspect(|remark| remark.encode(&mut own.out));
                        done[me] = true;
                    }
                    _ => {}
                }
            }
            for way in 0..2 {
                assert!(home[way].len() <= 40);
                assert_eq!([&got[way][..], &home[way]].concat(), written[way]);
            }
        }
    }
}
