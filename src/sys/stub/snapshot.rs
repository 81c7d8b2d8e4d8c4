//! The state of a running stub, read from another process.

use std::mem::offset_of;
use std::{array, io};

use super::data::{Page, QUEUE, QUEUED_LEN};
use super::layout::DATA;
use crate::sys::mem::{self, word32, word64};

const FIRST_REALTIME: usize = 32;
const HEADER_LEN: u32 = 16;
/// What encryption adds to each record.
const RECORD_OVERHEAD: u32 = 22;
/// A longer reply may take an unknown number of records.
const SHORT_REPLY: u32 = 4096;

pub(crate) struct Snapshot(Vec<u8>);

impl Snapshot {
    pub(crate) fn read(pid: i32, base: u64) -> io::Result<Snapshot> {
        let mut page = vec![0; size_of::<Page>()];
        mem::read_exact(pid, base + DATA, &mut page)?;
        Ok(Snapshot(page))
    }

    pub(crate) fn channel(&self) -> i32 {
        word32(&self.0, offset_of!(Page, channel)) as i32
    }

    /// The program's signal actions, which a rollback restores.
    pub(crate) fn saved_actions(&self) -> [[u64; 4]; 64] {
        let word = |index| word64(&self.0, offset_of!(Page, saved) + 8 * index);
        array::from_fn(|signal| array::from_fn(|field| word(4 * signal + field)))
    }

    /// How many signals it has caught, modulo 2¹⁶.
    pub(crate) fn signal_count(&self) -> u16 {
        word32(&self.0, offset_of!(Page, tail)) as u16
    }

    /// The `siginfo_t` of each signal caught after the first `count`, unless one was overwritten that
    /// would not have merged with a later one.
    pub(crate) fn signals_since(&self, count: u16) -> Option<Vec<Vec<u8>>> {
        let tail = self.signal_count();
        let (first, len) = (usize::from(count), usize::from(tail.wrapping_sub(count)));
        let info = |index: usize| {
            let slot = &self.0[offset_of!(Page, queue) + index % QUEUE * QUEUED_LEN..];
            slot[HEADER_LEN as usize..QUEUED_LEN].to_vec()
        };
        let is_lost = |signo: usize| {
            let last = word32(&self.0, offset_of!(Page, last_caught) + 4 * (signo - 1));
            let age = usize::from(tail.wrapping_sub(last as u16));
            last != 0 && age < len && (age >= QUEUE || signo >= FIRST_REALTIME)
        };
        let kept = first + len.saturating_sub(QUEUE)..first + len;
        (len <= QUEUE || !(1..=64).any(is_lost)).then(|| kept.map(info).collect())
    }

    /// The caught signals that have not reached the host, given that the last `unacknowledged`
    /// bytes of the channel have not. Those bytes are signals and at most one reply.
    pub(crate) fn undelivered_signals(&self, unacknowledged: u32, encrypted: bool) -> Vec<i32> {
        let word = |offset| word32(&self.0, offset);
        let (head, tail) = (word(offset_of!(Page, head)), word(offset_of!(Page, tail)));
        let reply = offset_of!(Page, answer);
        let (head_at_reply, reply_len) = (word(reply) >> 16, word(reply + 4));
        let overhead = if encrypted { RECORD_OVERHEAD } else { 0 };
        let frames = |bytes: u32| bytes / (QUEUED_LEN as u32 + overhead);
        let mut sent = frames(unacknowledged).min(head.wrapping_sub(head_at_reply) & 0xffff);
        if reply_len <= SHORT_REPLY {
            let others = unacknowledged.saturating_sub(HEADER_LEN + reply_len + overhead);
            sent = sent.max(frames(others));
        }
        let count = tail.wrapping_sub(head).saturating_add(sent);
        let signal = |back| {
            let slot = tail.wrapping_sub(back) as usize % QUEUE;
            word(offset_of!(Page, queue) + slot * QUEUED_LEN + HEADER_LEN as usize) as i32
        };
        (1..=count.min(QUEUE as u32)).map(signal).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_not_mistaken_for_signals() {
        // Signals 1 and 2, a reply of 1000 bytes and signal 3 were sent. Signal 4 is queued.
        let mut page = vec![0; size_of::<Page>()];
        let mut put = |at: usize, word: u32| page[at..at + 4].copy_from_slice(&word.to_le_bytes());
        put(offset_of!(Page, head), 3);
        put(offset_of!(Page, tail), 4);
        put(offset_of!(Page, answer), 2 << 16);
        put(offset_of!(Page, answer) + 4, 1000);
        for slot in 0..4 {
            put(
                offset_of!(Page, queue) + slot * QUEUED_LEN + 16,
                slot as u32 + 1,
            );
        }
        let stub = Snapshot(page);
        assert_eq!(stub.undelivered_signals(0, false), [4]);
        assert_eq!(stub.undelivered_signals(144, false), [4, 3]);
        assert_eq!(stub.undelivered_signals(144 + 1016, false), [4, 3]);
        assert_eq!(stub.undelivered_signals(2 * 144 + 1016, false), [4, 3, 2]);
        assert_eq!(stub.undelivered_signals(2 * 166 + 1038, true), [4, 3, 2]);
    }
}
