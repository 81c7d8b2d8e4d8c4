//! Keeps leases alive when a warden dies: the supervisor holds a second fd of each file. A message to the
//! supervisor has three words: lease ID, pid and start time. With an fd attached it adds the lease; without
//! one it removes it.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::rc::Rc;

use crate::sys::{lease, socket};
use crate::wire::control::{FileName, ToMosd};

const MESSAGE: usize = 24;

fn message(number: u64, pid: i32, born: u64) -> [u8; MESSAGE] {
    let mut bytes = [0; MESSAGE];
    for (place, word) in bytes.chunks_exact_mut(8).zip([number, pid as u64, born]) {
        place.copy_from_slice(&word.to_le_bytes());
    }
    bytes
}

/// A leased file, for a process.
pub struct LeasedFile {
    pub pid: i32,
    /// Its start time, as in `/proc/PID/stat`.
    pub born: u64,
    pub file: File,
}

/// The supervisor's leases, by ID.
#[derive(Default)]
pub struct LeaseKeeper(HashMap<u64, LeasedFile>);

impl LeaseKeeper {
    /// Serves a warden until it exits.
    pub fn serve(&mut self, warden: &UnixStream) {
        let mut bytes = [0; MESSAGE];
        loop {
            match socket::recv_with_fd(warden, &mut bytes) {
                Ok((MESSAGE, file)) => self.take(bytes, file.map(File::from)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(_) | Err(_) => return,
            }
        }
    }

    fn take(&mut self, bytes: [u8; MESSAGE], file: Option<File>) {
        let word = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight"));
        let (number, pid, born) = (word(0), word(8) as i32, word(16));
        match file {
            Some(file) => self.0.insert(number, LeasedFile { pid, born, file }),
            None => self.0.remove(&number),
        };
    }
}

/// Changes not yet reported to mosd.
type News = Rc<RefCell<Vec<ToMosd>>>;

/// The warden's end.
pub struct Lender {
    supervisor: Rc<UnixStream>,
    news: News,
    /// The leases of previous wardens.
    kept: LeaseKeeper,
    next: u64,
}

impl Lender {
    /// `kept` is the supervisor's table, inherited by fork(2).
    pub fn new(supervisor: UnixStream, kept: LeaseKeeper) -> Lender {
        let next = kept.0.keys().max().map_or(0, |last| last + 1);
        Lender {
            supervisor: Rc::new(supervisor),
            news: News::default(),
            kept,
            next,
        }
    }

    /// Registers a lease that has just been taken.
    pub fn keep(&mut self, kept: LeasedFile) -> Lease {
        let lease = self.lease(self.next, kept.file);
        self.next += 1;
        let words = message(lease.number, kept.pid, kept.born);
        lease.tell(&words, true);
        lease
    }

    /// Takes over the leases of previous wardens, and their break signals.
    pub fn inherit(&mut self) -> Vec<(i32, u64, Lease)> {
        let kept = std::mem::take(&mut self.kept.0).into_iter();
        let known = kept.map(|(number, kept)| {
            if let Err(error) = lease::hear(&kept.file) {
                log::warn!("file lease for {}: {error}", kept.pid);
            }
            (kept.pid, kept.born, self.lease(number, kept.file))
        });
        known.collect()
    }

    /// Takes the unreported changes.
    pub fn news(&self) -> Vec<ToMosd> {
        self.news.take()
    }

    fn lease(&self, number: u64, file: File) -> Lease {
        let lease = Lease {
            wanted: false,
            file,
            number,
            supervisor: Rc::clone(&self.supervisor),
            news: Rc::clone(&self.news),
        };
        self.news.borrow_mut().push(lease.is_lent());
        lease
    }
}

/// A lease that the supervisor also holds. Dropping it releases it.
pub struct Lease {
    /// mosd has blocked an open of the file.
    wanted: bool,
    file: File,
    number: u64,
    supervisor: Rc<UnixStream>,
    news: News,
}

impl Lease {
    /// Whether a writer is waiting.
    pub fn is_wanted(&self) -> bool {
        self.wanted || lease::is_wanted(&self.file)
    }

    /// Records that a writer waits for `wanted`.
    pub fn hear(&mut self, wanted: FileName) {
        self.wanted |= self.name().is_ok_and(|name| name == wanted);
    }

    /// The message that reports this lease to mosd.
    pub fn is_lent(&self) -> ToMosd {
        let fd = self.file.as_raw_fd();
        ToMosd::Lends { fd }
    }

    fn name(&self) -> io::Result<FileName> {
        let facts = self.file.metadata()?;
        Ok((facts.dev(), facts.ino()))
    }

    fn tell(&self, words: &[u8; MESSAGE], file: bool) {
        let file = file.then(|| self.file.as_fd());
        if let Err(error) = socket::send_with_fd(&*self.supervisor, words, file) {
            log::debug!("no supervisor keeps leases: {error}");
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // Release explicitly, so that writers need not wait for the supervisor.
        if let Err(error) = lease::give_back(&self.file) {
            log::debug!("a lease was taken away: {error}");
        }
        if let Ok(file) = self.name() {
            self.news.borrow_mut().push(ToMosd::HasBack { file });
        }
        self.tell(&message(self.number, 0, 0), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some_file() -> File {
        File::open("/proc/self/exe").unwrap()
    }

    #[test]
    fn a_supervisor_keeps_what_is_not_given_back() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut lender = Lender::new(theirs, LeaseKeeper::default());
        let kept = |pid: i32| LeasedFile {
            pid,
            born: 70,
            file: some_file(),
        };
        let (first, second) = (lender.keep(kept(7)), lender.keep(kept(8)));
        drop(first);
        // Simulate a killed warden, which releases nothing.
        lender
            .supervisor
            .shutdown(std::net::Shutdown::Both)
            .unwrap();
        drop((lender, second));
        let mut keeper = LeaseKeeper::default();
        keeper.serve(&ours);
        assert_eq!(keeper.0.len(), 1);

        let (ours, theirs) = UnixStream::pair().unwrap();
        let numbers: Vec<u64> = keeper.0.keys().copied().collect();
        let mut lender = Lender::new(theirs, keeper);
        let mut inherited = lender.inherit();
        let (pid, born, lease) = inherited.pop().unwrap();
        assert!((pid, born) == (8, 70) && inherited.is_empty());
        let third = lender.keep(kept(9));
        assert!(!numbers.contains(&third.number));
        let mut keeper = LeaseKeeper(HashMap::from([(lease.number, kept(8))]));
        drop((lease, third, lender));
        keeper.serve(&ours);
        assert!(keeper.0.is_empty());
    }
}
