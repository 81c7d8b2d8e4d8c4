//! What the board says of how far the code has got. A guest can put anything there.

use super::record::{self as at, Frames, HEAD_LEN, LONGEST, Terms, record};
use crate::sys::abi::{ERESTARTSYS, MSG_DONTWAIT};
use crate::sys::bypass::CALL_LEN;
use crate::sys::mem::word64;
use crate::sys::regs::{NO_CALL, Regs};

/// Where in the code a thread is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spot {
    Outside,
    /// It has changed nothing yet.
    Saves,
    /// It has not noted yet what its call has moved.
    Called,
    /// The program's call is over.
    Done,
    /// Anywhere else in it.
    Within,
}

/// What has happened on a lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// What is in the log, and has gone but for so many bytes.
    pub sent: Frames,
    pub unsent: u32,
    /// The result of the `write` of the last of these, if the program has not had that.
    pub written: Option<u64>,
    /// How many frames the program has had to their end, and how many bytes of texts.
    pub frames: u64,
    pub text: u64,
    /// The length of the text of the last such frame, and the third word of its head.
    pub last: Option<(u64, u64)>,
    /// What must be in front of what the socket has: a head or a part of one, then so many bytes that the guest has at this address.
    pub head: Vec<u8>,
    pub taken: (u64, usize),
    /// What the socket still has of the last frame that the program has had.
    pub left_behind: usize,
    /// How much the other end is known to have read, and what the last receipt for that end lacks.
    pub heard: u64,
    pub untold: Vec<u8>,
}

/// The board up to the end of some record.
pub struct Snapshot(pub Vec<u8>);

impl Snapshot {
    fn word(&self, at: usize) -> u64 {
        word64(&self.0, at)
    }

    fn of_lane(&self, lane: usize, at: usize) -> u64 {
        self.word(record(lane) as usize + at)
    }

    /// A count that grows with each wait.
    pub fn waits(&self) -> u64 {
        self.word(at::WAITS)
    }

    /// How many bytes a lane has moved. This and the waits alone can be asked while the guest runs.
    pub fn moved(&self, lane: usize) -> u64 {
        let [gone, taken] = [at::GONE, at::TAKEN].map(|at| self.of_lane(lane, at));
        gone.wrapping_add(taken)
    }

    /// `None` if it cannot be, by these terms.
    pub fn tally(&self, lane: usize, terms: &Terms) -> Option<Tally> {
        let mut tally = self.received(lane, terms)?;
        let Frames { count, bytes } = Frames::of(self.of_lane(lane, at::SENT));
        let gone = u32::try_from(self.of_lane(lane, at::GONE)).ok()?;
        tally.sent = Frames { count, bytes };
        tally.heard = self.of_lane(lane, at::HEARD);
        if let told @ 1.. = self.of_lane(lane, at::TOLD) as usize % HEAD_LEN {
            tally.untold = self.0[record(lane) as usize + at::RECEIPT..][told..HEAD_LEN].to_vec();
        }
        if gone != bytes {
            // The other side has a part of a frame, so that the call must succeed.
            let len = u32::try_from(self.word(at::COUNT)).ok()?;
            tally.sent.count = count.checked_add(1)?;
            tally.sent.bytes = bytes.checked_add(len)?.checked_add(HEAD_LEN as u32)?;
            tally.unsent = tally.sent.bytes.checked_sub(gone)?;
            tally.written = Some(len.into());
        }
        let fits = tally.sent.count <= terms.sends.count && tally.sent.bytes <= terms.sends.bytes;
        fits.then_some(tally)
    }

    fn received(&self, lane: usize, terms: &Terms) -> Option<Tally> {
        const HEAD: u64 = HEAD_LEN as u64;
        let word = |at| self.of_lane(lane, at);
        let before = Frames::of(word(at::RECEIVED));
        let given = word(at::GIVEN).checked_sub(before.bytes.into())?;
        let taken = word(at::TAKEN).checked_sub(before.bytes.into())?;
        let len = word(at::HEAD + terms.len_at);
        let (had, unread) = (
            given.saturating_sub(HEAD),
            taken.saturating_sub(given.max(HEAD)),
        );
        let mut tally = Tally {
            frames: before.count.into(),
            text: before.text() + had.min(LONGEST),
            last: (before.count > 0).then(|| (word(at::LAST_LEN), word(at::LAST_NOTE))),
            head: self.0[record(lane) as usize + at::HEAD..][..taken.min(HEAD) as usize].to_vec(),
            left_behind: given.saturating_sub(taken) as usize,
            taken: (self.word(at::TEXT), unread as usize),
            ..Tally::default()
        };
        if had > 0 && had == len {
            tally.head.clear();
            (tally.frames, tally.last) = (tally.frames + 1, Some((len, word(at::HEAD + 16))));
        } else if had > 0 {
            // What is left of the frame is one of its own.
            let place = tally.head.get_mut(terms.len_at..terms.len_at + 8)?;
            place.copy_from_slice(&len.checked_sub(had)?.to_le_bytes());
        }
        let fits = unread <= LONGEST && tally.left_behind <= at::SHORT_FRAME;
        (fits && tally.frames <= terms.receives.count.into()).then_some(tally)
    }

    /// Puts a thread that has stopped at a spot where it would be without a lane: in front of its call, in it, or behind it. What it has not noted yet
    /// is noted here, in the record of its lane. True: it waits in its call.
    pub fn put_aside(&mut self, regs: &mut Regs, spot: Spot, board: u64) -> bool {
        match spot {
            Spot::Outside => return false,
            Spot::Saves => {
                regs.rip = regs.r11;
                return false;
            }
            _ => {}
        }
        let (nr, value) = (self.word(at::RAX), regs.rax as i64);
        let mut lanes = (0..).take_while(|lane| record(lane + 1) <= self.0.len() as u64);
        let lane = lanes.find(|lane| board + record(*lane) == regs.r9);
        [regs.rdi, regs.rsi, regs.rdx] = [at::RDI, at::RSI, at::RDX].map(|at| self.word(at));
        [regs.r8, regs.r9, regs.r10] = [at::R8, at::R9, at::R10].map(|at| self.word(at));
        (regs.rip, regs.rax, regs.orig_rax) = (self.word(at::CALL), nr, NO_CALL);
        if spot == Spot::Done {
            self.end_call(regs, self.word(at::RESULT));
        }
        let Some(lane) = lane.filter(|_| spot == Spot::Called) else {
            return false;
        };
        let way = match self.word(at::WAY) as usize {
            way @ (at::TAKEN | at::TOLD | at::PEEKED) => way,
            _ => at::GONE,
        };
        let reads = way == at::TAKEN;
        let moved = self.of_lane(lane, way).wrapping_add(value.max(0) as u64);
        self.0[record(lane) as usize + way..][..8].copy_from_slice(&moved.to_le_bytes());
        let is_patient = self.of_lane(lane, at::FLAGS) & MSG_DONTWAIT == 0;
        let waits =
            reads && is_patient && value == -ERESTARTSYS && moved == self.of_lane(lane, at::GIVEN);
        if waits {
            regs.rip = regs.rip.wrapping_add(CALL_LEN);
            (regs.rax, regs.orig_rax) = (value as u64, nr);
        }
        waits
    }

    /// The last call that has come to the code is over, and its thread is not in the code.
    pub fn end_call(&self, regs: &mut Regs, result: u64) {
        regs.rip = self.word(at::CALL).wrapping_add(CALL_LEN);
        (regs.rax, regs.orig_rax) = (result, NO_CALL);
    }
}
