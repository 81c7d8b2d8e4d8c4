//! Files that programs open, read from the beginning and close, as compilers do with headers, and loaders with libraries. Where guests of this host have
//! done so before, home opens such a file, tells of it and reads it by one request, and closes it with the next one.
//!
//! Nobody can tell, as with read-ahead: what home has told holds for calls that follow each other.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::guest::files::FileFacts;
use crate::guest::mutex::lock;
use crate::sys::abi;

/// How long answers are of use.
const SOON: Duration = Duration::from_millis(20);
/// Names that are remembered.
const MANY: usize = 4096;
/// Longer beginnings are read when they are asked for.
const LONGEST: u64 = 64 << 10;
/// Beginnings are whole pieces of this size: the loader reads 832 bytes of the C library, and then 16 more.
const PIECE: u64 = 1 << 10;

/// Names of regular files that guests have opened to read, and how many bytes of each they wanted first.
#[derive(Default)]
pub struct Openings(Mutex<HashMap<Vec<u8>, u64>>);

impl Openings {
    pub fn first(&self, path: &[u8]) -> Option<u64> {
        lock(&self.0).get(path).copied()
    }

    /// What was known of a name is not so any more.
    pub fn forget(&self, path: &[u8]) {
        lock(&self.0).remove(path);
    }

    fn learn(&self, path: Vec<u8>, first: u64) {
        let mut all = lock(&self.0);
        if all.len() == MANY {
            all.clear();
        }
        all.insert(path, first.next_multiple_of(PIECE));
    }
}

/// The file that a guest has opened last.
#[derive(Debug)]
pub struct LastOpened {
    pub fd: i32,
    path: Vec<u8>,
    is_regular: bool,
    /// How much of it the program wanted first.
    first: Option<u64>,
    /// What `fstat` gives, when that was, and how many requests home had had then.
    told: Option<(Vec<u8>, Instant, u64)>,
}

impl LastOpened {
    /// Of an open that has succeeded. What looks like a file, but is none, is left out by its name.
    pub fn new(fd: i32, path: &[u8]) -> Option<LastOpened> {
        let others = [&b"/proc"[..], b"/sys", b"/dev"];
        let is_one = path.starts_with(b"/") && !others.iter().any(|dir| path.starts_with(dir));
        is_one.then(|| LastOpened {
            fd,
            path: path.to_vec(),
            is_regular: false,
            first: None,
            told: None,
        })
    }

    pub fn is_regular(&self) -> bool {
        self.is_regular
    }

    /// Home has told of it.
    pub fn hears(&mut self, stat: &[u8], requests: Option<u64>) {
        self.is_regular = FileFacts::of(stat).regular;
        self.told = requests.map(|requests| (stat.to_vec(), Instant::now(), requests));
    }

    /// The answer to `fstat`, if home has given it already.
    pub fn stat(&self, requests: u64) -> Option<&[u8]> {
        let (stat, since, then) = self.told.as_ref()?;
        (*then == requests && since.elapsed() < SOON).then_some(stat)
    }

    /// The program has read so many bytes of those that it wanted. One more is wanted where the file has ended.
    pub fn is_read(&mut self, wanted: u64, got: u64) {
        self.first.get_or_insert(got + u64::from(got < wanted));
    }

    /// Something has happened of which the program may learn.
    pub fn disturb(&mut self) {
        self.told = None;
    }

    /// It is closed, or another one is opened.
    pub fn remember(self, openings: &Openings) {
        if self.is_regular {
            let first = self.first.filter(|first| *first <= LONGEST);
            openings.learn(self.path, first.unwrap_or_default());
        }
    }
}

/// Pointer to the name, and flags, of a call that opens a file by its name alone.
pub fn opens(nr: u64, args: &[u64; 6]) -> Option<(u64, u64)> {
    match nr {
        abi::SYS_OPEN => Some((args[0], args[1])),
        abi::SYS_OPENAT if args[0] as i32 == abi::AT_FDCWD => Some((args[1], args[2])),
        _ => None,
    }
}

/// Pointer to the name of what a call opens or executes, if there is to be such a file.
pub fn finds(nr: u64, args: &[u64; 6]) -> Option<u64> {
    match nr {
        abi::SYS_EXECVE => Some(args[0]),
        _ => opens(nr, args).and_then(|(path, flags)| (!makes(flags)).then_some(path)),
    }
}

/// Whether an open with these flags makes the file if there is none.
fn makes(flags: u64) -> bool {
    flags & (abi::O_CREAT | abi::O_TMPFILE) != 0
}

/// Where a call wants to be told what is behind its descriptor, if it asks that.
pub fn asks_what_is_open(nr: u64, args: &[u64; 6]) -> Option<u64> {
    match nr {
        abi::SYS_FSTAT => Some(args[1]),
        abi::SYS_NEWFSTATAT if args[3] == abi::AT_EMPTY_PATH => Some(args[2]),
        _ => None,
    }
}

/// Whether an open with these flags only reads what is there.
pub fn only_reads(flags: u64) -> bool {
    flags & !(abi::O_CLOEXEC | abi::O_NOCTTY | abi::O_LARGEFILE) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(mode: u32) -> Vec<u8> {
        let mut stat = vec![0; FileFacts::STAT];
        stat[24..28].copy_from_slice(&mode.to_le_bytes());
        stat
    }

    #[test]
    fn what_was_read_first_is_expected_again() {
        let openings = Openings::default();
        let open = |path: &[u8], mode, read: Option<(u64, u64)>| {
            let mut opened = LastOpened::new(3, path).unwrap();
            opened.hears(&stat(mode), None);
            if let Some((wanted, got)) = read {
                opened.is_read(wanted, got);
                opened.is_read(wanted, 0);
            }
            opened.remember(&openings);
            openings.first(path)
        };
        assert_eq!(
            open(b"/lib/a.so\0", 0o100_644, Some((832, 832))),
            Some(1024)
        );
        // Its end is to be seen, too.
        assert_eq!(open(b"/etc/b\0", 0o100_644, Some((4096, 1024))), Some(2048));
        assert_eq!(open(b"/map\0", 0o100_644, None), Some(0));
        assert_eq!(
            open(b"/long\0", 0o100_644, Some((1 << 20, 1 << 20))),
            Some(0)
        );
        assert_eq!(open(b"/fifo\0", 0o010_644, Some((9, 9))), None);
        openings.forget(b"/etc/b\0");
        assert_eq!(openings.first(b"/etc/b\0"), None);
        assert!(
            LastOpened::new(3, b"b\0").is_none() && LastOpened::new(3, b"/proc/stat\0").is_none()
        );
    }

    #[test]
    fn what_home_has_told_holds_until_it_is_asked_again() {
        let mut opened = LastOpened::new(3, b"/a\0").unwrap();
        let stat = stat(0o100_644);
        opened.hears(&stat, Some(7));
        assert_eq!(opened.stat(7), Some(&stat[..]));
        assert_eq!(opened.stat(8), None);
        opened.disturb();
        assert_eq!(opened.stat(7), None);
    }

    #[test]
    fn an_open_that_makes_or_waits_is_none() {
        assert!(only_reads(0) && only_reads(abi::O_CLOEXEC));
        assert!(!only_reads(abi::O_NONBLOCK) && !only_reads(abi::O_CREAT) && !only_reads(1));
    }
}
