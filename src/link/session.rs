//! Delivers frames once and in order over a succession of carriers.
//!
//! A frame is kept until it is acknowledged. A new carrier starts with all kept frames, and the
//! receiver skips those that it has, so the two ends need not agree on when a carrier was replaced.

use std::collections::VecDeque;
use std::time::Instant;

use super::frame::{Frame, MAX_LONG_PAYLOAD, MAX_PAYLOAD, StreamId, Violation};
use super::throughput::Throughput;
use super::window::Window;

/// Fewer bytes than this are acknowledged only with the next frame.
const ACK_AFTER: usize = 32 << 10;
/// What a stream with nothing in flight may send although the window is full.
const INTERACTIVE: usize = 8 << 10;
const MAX_UNRELIABLE: usize = 256;
/// Only a peer that sends requests and acknowledges no replies causes so many.
const MAX_KEPT: usize = 1 << 20;

#[derive(Default)]
pub struct Session {
    /// Each with the time of its last transmission.
    kept: VecDeque<(Vec<u8>, Option<Instant>)>,
    kept_bytes: usize,
    /// How many of the kept frames the present carrier has taken.
    transmitted: usize,
    unreliable: VecDeque<Vec<u8>>,
    /// The last sequence number that the peer has acknowledged, and the last one from it.
    acked: u64,
    received: u64,
    bytes_to_ack: usize,
    window: Window,
    throughput: Throughput,
    has_long_records: bool,
}

impl Session {
    /// Returns the frame's sequence number.
    pub fn send(&mut self, frame: Frame<'_>) -> u64 {
        if !frame.is_reliable() {
            if self.unreliable.len() < MAX_UNRELIABLE {
                self.unreliable.push_back(frame.encode(0));
            }
            return 0;
        }
        self.keep(frame.encode(self.next_sequence()))
    }

    /// The start of a data frame, with a spare capacity of `limit` bytes for its payload.
    pub fn begin_data(&self, id: StreamId, limit: usize) -> Vec<u8> {
        let mut record = Frame::Data(id, &[]).encode(self.next_sequence());
        record.reserve_exact(limit);
        record
    }

    /// Sends a frame that has the next sequence number, and returns that.
    pub fn keep(&mut self, mut record: Vec<u8>) -> u64 {
        let sequence = self.next_sequence();
        record.shrink_to_fit();
        self.kept_bytes += record.len();
        self.kept.push_back((record, None));
        sequence
    }

    fn next_sequence(&self) -> u64 {
        self.acked + self.kept.len() as u64 + 1
    }

    /// All further carriers must take them.
    pub fn allow_long_records(&mut self) {
        self.has_long_records = true;
    }

    /// How many bytes a stream may send now, whose last frame had the sequence number `last`.
    pub fn allowance(&self, last: u64) -> usize {
        match self.kept_bytes < self.window.size() {
            // A syscall waits for the record before it, which takes long on a slow link.
            true if self.has_long_records => {
                (self.window.size() / 4).clamp(MAX_PAYLOAD, MAX_LONG_PAYLOAD)
            }
            true => MAX_PAYLOAD,
            false if last <= self.acked => INTERACTIVE,
            false => 0,
        }
    }

    /// The bytes of a stream that the peer has not acknowledged.
    pub fn unacknowledged(&self, stream: StreamId) -> usize {
        let payload = |record| match Frame::decode(record) {
            Some((_, _, Frame::Data(id, bytes))) if id == stream => bytes.len(),
            _ => 0,
        };
        self.kept.iter().map(|(record, _)| payload(record)).sum()
    }

    pub fn is_drained(&self) -> bool {
        self.kept.is_empty()
    }

    /// That of the present carrier.
    pub fn throughput(&self) -> &Throughput {
        &self.throughput
    }

    pub fn on_new_carrier(&mut self) {
        (self.transmitted, self.window) = (0, Window::default());
        self.throughput = Throughput::default();
        self.unreliable.clear();
        // The acknowledgment of a repeated frame says nothing about the round trip.
        self.kept.iter_mut().for_each(|(_, at)| *at = None);
    }

    /// Passes the next record to `write`, if there is one.
    pub fn transmit<T>(&mut self, now: Instant, write: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let mut unreliable = self.unreliable.pop_front();
        let record = match (&mut unreliable, self.kept.get_mut(self.transmitted)) {
            (Some(record), _) => record,
            (None, Some((record, at))) => {
                self.transmitted += 1;
                if record[..8] == [0; 8] {
                    *at = Some(now);
                }
                record
            }
            (none, None) if self.bytes_to_ack >= ACK_AFTER => {
                none.insert(Frame::Ping { is_busy: true }.encode(0))
            }
            _ => return None,
        };
        // Never zero, which marks a frame that was not transmitted yet.
        record[..8].copy_from_slice(&(self.received + 1).to_le_bytes());
        self.bytes_to_ack = 0;
        Some(write(record))
    }

    /// Returns the record's frame, unless an earlier carrier has delivered it.
    pub fn receive<'a>(
        &mut self,
        record: &'a [u8],
        now: Instant,
    ) -> Result<Option<Frame<'a>>, Violation> {
        let (expected, sequence, frame) = Frame::decode(record).ok_or(Violation::Malformed)?;
        self.on_ack(expected, now)?;
        if !frame.is_reliable() {
            return Ok(Some(frame));
        }
        self.bytes_to_ack += record.len();
        match sequence.saturating_sub(self.received) {
            0 => return Ok(None),
            1 => self.received = sequence,
            _ => return Err(Violation::Sequence),
        }
        Ok(Some(frame))
    }

    /// `expected` is the first sequence number that the peer lacks.
    fn on_ack(&mut self, expected: u64, now: Instant) -> Result<(), Violation> {
        let count = expected.saturating_sub(self.acked + 1) as usize;
        if count > self.kept.len() || self.kept.len() > MAX_KEPT {
            return Err(Violation::Acknowledgment);
        }
        let (before, mut sent_at) = (self.kept_bytes, None);
        for (record, at) in self.kept.drain(..count) {
            self.kept_bytes -= record.len();
            sent_at = at;
        }
        self.acked += count as u64;
        self.transmitted = self.transmitted.saturating_sub(count);
        if let Some(at) = sent_at {
            self.window
                .on_ack(before - self.kept_bytes, before, now - at);
            self.throughput.on_ack(before - self.kept_bytes, at, now);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacing_the_carrier_loses_and_repeats_nothing() {
        let now = Instant::now();
        let mut ends = [Session::default(), Session::default()];
        let mut wires = [VecDeque::<Vec<u8>>::new(), VecDeque::new()];
        let (mut sent, mut received, mut random) = ([0; 2], [0; 2], 1u64);
        for step in 0..60_000 {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let (side, is_ending) = ((random >> 63) as usize, step > 50_000);
            match (random >> 32) % 40 {
                0 if !is_ending => {
                    // The old carrier may still deliver a part of what it took.
                    wires[side].truncate(step % 3);
                    ends[side].on_new_carrier();
                }
                1..8 if !is_ending => sent[side] = ends[side].send(Frame::Fin(sent[side] + 1)),
                8 => drop(ends[side].send(Frame::Ping { is_busy: false })),
                9..24 => wires[side].extend(ends[side].transmit(now, <[u8]>::to_vec)),
                _ => {
                    if let Some(record) = wires[side].pop_front()
                        && let Some(Frame::Fin(id)) = ends[1 - side].receive(&record, now).unwrap()
                    {
                        received[side] += 1;
                        assert_eq!(id, received[side]);
                    }
                }
            }
        }
        assert!(sent == received && sent[0] > 1000);
        assert!(ends.iter().all(Session::is_drained));
    }

    #[test]
    fn a_request_passes_a_full_window() {
        let (mut session, mut last) = (Session::default(), 0);
        while let count @ 1.. = session.allowance(last) {
            last = session.send(Frame::Data(1, &vec![0; count]));
        }
        assert!(session.kept_bytes < 200 << 10);
        assert_eq!(session.allowance(0), INTERACTIVE);
    }

    #[test]
    fn invalid_records_are_rejected() {
        let error = |record: &[u8]| Session::default().receive(record, Instant::now()).err();
        let mut record = Frame::Fin(1).encode(2);
        assert!((0..record.len()).all(|len| error(&record[..len]) == Some(Violation::Malformed)));
        assert_eq!(error(&record), Some(Violation::Sequence));
        record[0] = 2;
        assert_eq!(error(&record), Some(Violation::Acknowledgment));
    }
}
