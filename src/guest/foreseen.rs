//! Files that a program is likely to open next, as the one before of its name did: home opens them with the one that it asks for, and tells of them.
//!
//! Nobody can tell. What home has told holds for calls that follow each other, for as long as home keeps these files open. Who opens one of them gets the
//! very file by the number that home would have given it; home follows with its next request.

use std::time::{Duration, Instant};

use crate::migrate::deputy::listed::Done;

/// How many there are at most, and how much of their beginnings is read.
pub const MOST: usize = 16;
pub const MOST_BYTES: u64 = 192 << 10;
/// How long they are of use.
const SOON: Duration = Duration::from_millis(10);
/// How often home opens them in vain before it is not asked any more.
const CHANCES: u32 = 2;

/// One of them.
#[derive(Debug)]
pub struct File {
    pub path: Vec<u8>,
    /// What home has for it.
    pub fd: i32,
    /// What the calls that have opened and read it have given.
    pub done: Vec<Done>,
    /// How many bytes were asked for.
    pub first: u64,
}

/// Those that home has opened last.
#[derive(Debug, Default)]
pub struct Foreseen {
    files: Vec<File>,
    /// The lowest numbers that the program has free, in ascending order, as far as they are known.
    free: Vec<i32>,
    flags: u64,
    /// When that was, and how many requests home had had then.
    at: Option<(Instant, u64)>,
    in_vain: u32,
    was_used: bool,
}

impl Foreseen {
    /// How many home is to open.
    pub fn wanted(&self) -> usize {
        if self.in_vain < CHANCES { MOST } else { 0 }
    }

    /// Home has opened these with `flags`, and all numbers in `free` for them.
    pub fn come(&mut self, files: Vec<File>, (free, flags): (Vec<i32>, u64), requests: u64) {
        let in_vain = match self.was_used {
            true => 0,
            false => self.in_vain + u32::from(!self.files.is_empty()),
        };
        *self = Foreseen {
            files,
            free,
            flags,
            at: Some((Instant::now(), requests)),
            in_vain,
            was_used: false,
        };
    }

    /// Something has happened of which the program may learn.
    pub fn disturb(&mut self) {
        self.at = None;
    }

    fn holds(&self, requests: u64) -> bool {
        let fresh = |(at, sent): (Instant, u64)| sent == requests && at.elapsed() < SOON;
        self.at.is_some_and(fresh)
    }

    /// The file that the program opens, and its number; `kept`: whether home has a descriptor open still.
    pub fn take(
        &mut self,
        path: &[u8],
        (flags, requests): (u64, u64),
        kept: impl Fn(i32) -> bool,
    ) -> Option<(File, i32)> {
        let wanted = |file: &File| file.path == path && kept(file.fd);
        let holds = self.holds(requests) && flags == self.flags && !self.free.is_empty();
        let at = self.files.iter().position(wanted).filter(|_| holds)?;
        self.was_used = true;
        Some((self.files.remove(at), self.free.remove(0)))
    }

    /// The program has closed a descriptor.
    pub fn closed(&mut self, fd: i32, requests: u64) {
        if self.holds(requests) {
            let at = self.free.partition_point(|free| *free < fd);
            self.free.insert(at, fd);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &[u8], fd: i32) -> File {
        File {
            path: path.to_vec(),
            fd,
            done: Vec::new(),
            first: 0,
        }
    }

    #[test]
    fn numbers_are_those_that_home_would_give() {
        let mut foreseen = Foreseen::default();
        let files = [(b"a", 5), (b"b", 6), (b"c", 8)].map(|(path, fd)| file(path, fd));
        foreseen.come(files.into(), (vec![5, 6, 8], 0), 7);
        let take = |foreseen: &mut Foreseen, path: &[u8]| {
            let taken = foreseen.take(path, (0, 7), |fd| fd != 8);
            taken.map(|(file, number)| (file.fd, number))
        };
        // The one that had been asked for has been closed meanwhile.
        foreseen.closed(4, 7);
        assert_eq!(take(&mut foreseen, b"b"), Some((6, 4)));
        assert_eq!(take(&mut foreseen, b"b"), None);
        assert_eq!(take(&mut foreseen, b"c"), None, "closed at home");
        assert_eq!(take(&mut foreseen, b"a"), Some((5, 5)));
        foreseen.come(vec![file(b"a", 5)], (vec![5], 0), 8);
        assert!(
            foreseen.take(b"a", (0, 9), |_| true).is_none(),
            "asked since"
        );
        assert!(foreseen.take(b"a", (1, 8), |_| true).is_none(), "otherwise");
        foreseen.disturb();
        assert!(foreseen.take(b"a", (0, 8), |_| true).is_none());
    }

    #[test]
    fn what_is_of_no_use_is_not_done_for_ever() {
        let mut foreseen = Foreseen::default();
        for round in 0..5 {
            assert_eq!(foreseen.wanted() > 0, round < 3);
            foreseen.come(vec![file(b"a", 5)], (vec![5], 0), round);
        }
        foreseen.take(b"a", (0, 4), |_| true).unwrap();
        foreseen.come(Vec::new(), (Vec::new(), 0), 5);
        assert!(foreseen.wanted() > 0);
        for round in 6..10 {
            foreseen.come(vec![file(b"a", 5)], (vec![5], 0), round);
        }
        for round in 10..15 {
            foreseen.come(Vec::new(), (Vec::new(), 0), round);
            assert_eq!(foreseen.wanted(), 0);
        }
    }
}
