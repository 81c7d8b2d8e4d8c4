//! Read-ahead: a guest that reads a file from front to back gets with one answer of its home what its next reads will ask for.
//!
//! Nobody can tell. What was read ahead is for reads that follow each other: any other call of the process, and any signal, throws it away. So
//! a program that learns of a change to the file reads that change. And `read` takes ahead only from what no other process has open by the same
//! descriptor, and so by the same position: what was opened here, or what the warden has looked at. `pread64` has no position.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::sys::abi;
use crate::sys::seccomp::Notification;

/// As much is read ahead as the program takes in this time, going by what it has taken until now. After twice that it is thrown away.
const SOON: Duration = Duration::from_millis(10);
/// The most that one request reads.
const MOST: u64 = 1 << 20;
/// How many reads have followed each other before any is made ahead: at first; and at most, where the program did not go on so.
pub const FEWEST: u32 = 4;
pub const PATIENCE: u32 = 1024;

/// A read of a file, as the program asks for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    pub nr: u64,
    pub fd: u64,
    pub to: u64,
    pub len: u64,
    /// Where in the file, for `pread64`; otherwise 0.
    pub offset: u64,
}

impl Read {
    pub fn of(notification: &Notification) -> Option<Read> {
        let nr = notification.nr as u64;
        let [fd, to, len, offset, ..] = notification.args;
        let offset = match nr {
            abi::SYS_READ => 0,
            abi::SYS_PREAD64 => offset,
            _ => return None,
        };
        let read = Read {
            nr,
            fd,
            to,
            len,
            offset,
        };
        (1..=MOST / 2).contains(&len).then_some(read)
    }

    /// Whether it begins where another one has ended that got all it wanted.
    pub fn follows(&self, last: &Read) -> bool {
        let offset = match last.nr {
            abi::SYS_PREAD64 => last.offset.wrapping_add(last.len),
            _ => 0,
        };
        (self.nr, self.fd, self.offset) == (last.nr, last.fd, offset)
    }
}

/// Reads that follow each other.
#[derive(Debug)]
pub struct Streak {
    pub last: Read,
    pub reads: u32,
    /// How many requests the deputy had been sent with the last one that read.
    pub requests: u64,
    /// When that one was made, and how many reads it was good for.
    pub since: Instant,
    pub served: u32,
}

impl Streak {
    pub fn new(last: Read, requests: u64) -> Streak {
        Streak {
            last,
            reads: 0,
            requests,
            since: Instant::now(),
            served: 0,
        }
    }
}

/// What was read ahead.
#[derive(Debug)]
pub struct Window {
    pub read: Read,
    pub answer: Vec<u8>,
    /// Where in the answer the rest of it is, and how long that was at first.
    pub rest: Range<usize>,
    pub whole: usize,
    /// The file ended there.
    pub ends: bool,
    /// It came with the open of the file.
    pub is_first: bool,
    pub came: Instant,
}

/// What is known of how a guest reads.
#[derive(Debug)]
pub struct Readahead {
    pub run: Option<Streak>,
    pub window: Option<Window>,
    /// How many reads have to follow each other before any is made ahead.
    pub patience: u32,
}

impl Default for Readahead {
    fn default() -> Readahead {
        Readahead {
            run: None,
            window: None,
            patience: FEWEST,
        }
    }
}

impl Readahead {
    /// Something has happened that the program may learn of: its next read is to see the file as it is then.
    pub fn disturb(&mut self) {
        self.run = None;
    }

    /// Takes the answer in which the window lies, if that has come just now; gives back any other one.
    pub fn keep(&mut self, answer: Vec<u8>) -> Option<Vec<u8>> {
        match &mut self.window {
            Some(window) if window.answer.is_empty() => {
                window.answer = answer;
                None
            }
            _ => Some(answer),
        }
    }

    /// The window and its run, if home has had no other request since, and it is not too old.
    fn fresh(&self, requests: u64) -> Option<(&Streak, &Window)> {
        let (run, window) = (self.run.as_ref()?, self.window.as_ref()?);
        (run.requests == requests && window.came.elapsed() < 2 * SOON).then_some((run, window))
    }

    /// What of the window answers a read, if it follows: a range of the window's answer.
    pub fn serves(&self, read: &Read, requests: u64) -> Option<Range<usize>> {
        let (run, window) = self.fresh(requests)?;
        let rest = &window.rest;
        let enough = rest.len() as u64 >= read.len || window.ends && !rest.is_empty();
        let end = rest.end.min(rest.start + read.len as usize);
        (enough && read.follows(&run.last)).then_some(rest.start..end)
    }

    /// The part of a file's beginning that a `pread64` asks for, if it came with the open: loaders read their headers twice.
    pub fn serves_again(&self, read: &Read, requests: u64) -> Option<&[u8]> {
        let (_, window) = self.fresh(requests)?;
        let meant = window.is_first && (read.nr, read.fd) == (abi::SYS_PREAD64, window.read.fd);
        let rest = window.answer.get(read.offset as usize..)?;
        rest.get(..read.len as usize).filter(|_| meant)
    }

    /// It has answered this read with so many bytes.
    pub fn served(&mut self, read: Read, bytes: usize) {
        if let (Some(run), Some(window)) = (&mut self.run, &mut self.window) {
            window.rest.start += bytes;
            run.last = read;
            run.reads += 1;
            run.served += 1;
        }
    }

    /// How many bytes more than it asks for a read takes along that follows the last one: as many reads as the program makes soon, and as
    /// it has made at most.
    pub fn more(&self, read: &Read) -> u64 {
        let Some(run) = self.run.as_ref().filter(|run| run.reads >= self.patience) else {
            return 0;
        };
        let pace = run.since.elapsed() / run.served.max(1);
        let soon = SOON.as_nanos() / pace.as_nanos().max(1);
        let reads = u64::try_from(soon)
            .unwrap_or(u64::MAX)
            .min(run.reads.into());
        read.len * reads.min(MOST / read.len).saturating_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pread(offset: u64, len: u64) -> Read {
        Read {
            nr: abi::SYS_PREAD64,
            fd: 3,
            to: 0x1000,
            len,
            offset,
        }
    }

    /// After so many reads of 100 bytes, each of which took so long, and with a window of so many bytes behind the last one.
    fn readahead(reads: u32, pace: Duration, window: usize, ends: bool) -> Readahead {
        let run = Streak {
            reads,
            since: Instant::now() - pace,
            served: 1,
            ..Streak::new(pread(900, 100), 7)
        };
        let window = Window {
            read: run.last,
            answer: vec![0; 64 + window],
            whole: window,
            rest: 64..64 + window,
            ends,
            is_first: false,
            came: Instant::now(),
        };
        Readahead {
            run: Some(run),
            window: Some(window),
            ..Readahead::default()
        }
    }

    #[test]
    fn as_much_is_read_ahead_as_is_taken_soon() {
        let more = |reads, pace| readahead(reads, pace, 0, false).more(&pread(1000, 100));
        assert_eq!(more(FEWEST - 1, Duration::ZERO), 0);
        // As many as there were, of which the program asks for one.
        assert_eq!(more(FEWEST, Duration::ZERO), 300);
        let most = more(u32::MAX, Duration::from_nanos(1));
        assert!(most < MOST && most.is_multiple_of(100), "{most}");
        assert!(more(1000, SOON / 5) <= 400);
        assert_eq!(more(1000, SOON), 0);
    }

    #[test]
    fn only_what_follows_is_served() {
        let mut known = readahead(9, Duration::ZERO, 250, false);
        let next = pread(1000, 100);
        assert_eq!(known.serves(&next, 7), Some(64..164));
        // Another request went home since; another place, file or call.
        assert_eq!(known.serves(&next, 8), None);
        assert_eq!(known.serves(&pread(1100, 100), 7), None);
        assert_eq!(known.serves(&Read { fd: 4, ..next }, 7), None);
        let read = Read {
            nr: abi::SYS_READ,
            ..next
        };
        assert_eq!(known.serves(&read, 7), None);
        known.served(next, 100);
        assert_eq!(known.serves(&pread(1100, 100), 7), Some(164..264));
        known.served(pread(1100, 100), 100);
        // A read gets less than it wants only where the file ends.
        assert_eq!(known.serves(&pread(1200, 100), 7), None);
        known.window.as_mut().unwrap().ends = true;
        assert_eq!(known.serves(&pread(1200, 100), 7), Some(264..314));
        known.disturb();
        assert_eq!(known.serves(&pread(1200, 100), 7), None);
    }
}
