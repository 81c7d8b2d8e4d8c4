//! Read-ahead for one open file. The kernel's own is limited to 128 KiB, too little for a network.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use super::Result;
use super::rpc::Pending;
use crate::mrc::protocol::HEAD;

/// The size of one request, in bytes.
const SEGMENT: u64 = 128 << 10;
/// The most data to request in advance, in bytes. OpenSSH's own window is no larger.
const MAX_WINDOW: u64 = 2 << 20;
/// Sequential reads are handled by several threads, and may be out of order by this many bytes.
const REORDER: u64 = 2 * SEGMENT;

#[derive(Clone)]
struct Segment {
    range: Range<u64>,
    reply: Pending,
    requested: Instant,
}

pub struct ReadAhead {
    /// Contiguous and ascending.
    segments: VecDeque<Segment>,
    /// Bytes read since the last seek or change. The window grows with it.
    streak: u64,
}

/// A read whose data has been requested.
pub struct Read {
    range: Range<u64>,
    segments: Vec<Segment>,
}

impl ReadAhead {
    pub fn new(head: Option<Pending>, requested: Instant) -> ReadAhead {
        let range = 0..HEAD.into();
        let head = head.map(|reply| Segment {
            range,
            reply,
            requested,
        });
        ReadAhead {
            segments: head.into_iter().collect(),
            streak: 0,
        }
    }

    pub fn discard_before(&mut self, changed: Option<Instant>) {
        if (self.segments.front()).is_some_and(|oldest| Some(oldest.requested) < changed) {
            self.segments.clear();
        }
    }

    /// Requests what is missing of `range`, and more if reading is sequential. `size` is a hint.
    pub fn start(
        &mut self,
        range: Range<u64>,
        size: u64,
        fetch: &dyn Fn(u64, u32) -> Pending,
    ) -> Read {
        let gap = self.streak.min(REORDER);
        let mut next = match (self.segments.front(), self.segments.back()) {
            (Some(first), Some(last))
                if (first.range.start..=last.range.end + gap).contains(&range.start) =>
            {
                last.range.end
            }
            _ => {
                self.segments.clear();
                self.streak = 0;
                range.start
            }
        };
        let window = (2 * self.streak).min(MAX_WINDOW);
        let end = (range.end + window)
            .min(size.next_multiple_of(SEGMENT))
            .max(range.end);
        self.streak += range.end - range.start;
        while next < range.end || next < end.min(size) {
            let len = SEGMENT.min(end - next);
            self.segments.push_back(Segment {
                range: next..next + len,
                requested: Instant::now(),
                reply: fetch(next, len as u32),
            });
            next += len;
        }
        self.segments
            .retain(|it| it.range.end + REORDER > range.start);
        let overlaps = |it: &&Segment| it.range.start < range.end && range.start < it.range.end;
        let segments = self.segments.iter().filter(overlaps).cloned().collect();
        Read { range, segments }
    }
}

impl Read {
    /// Waits for the data. It is short only at the end of the file.
    pub fn finish(self) -> Result<Vec<u8>> {
        let mut data = Vec::with_capacity((self.range.end - self.range.start) as usize);
        for Segment { range, reply, .. } in &self.segments {
            let bytes = reply.data()?;
            let index = |offset: u64| bytes.len().min(offset.saturating_sub(range.start) as usize);
            data.extend_from_slice(&bytes[index(self.range.start)..index(self.range.end)]);
            if range.start + (bytes.len() as u64) < range.end {
                break;
            }
        }
        Ok(data)
    }
}
