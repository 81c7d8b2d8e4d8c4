//! Which pages of another process are written: its kernel notes it, without stopping the writer.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::errno::check;
use super::regs::Regs;

/// The call by which a process makes the descriptor of a watch of its own memory: number and flags.
pub const OPEN: (u64, u64) = (
    libc::SYS_userfaultfd as u64,
    USER_MODE_ONLY | libc::O_CLOEXEC as u64,
);

/// Code that makes the call, another one in which its tracer may stop it to take the descriptor, which is in [`fd_of`] then, and one
/// that closes the descriptor. A last one makes room for descriptor `widest` in the process's table, and opens nothing: where threads share
/// the table, that takes the kernel some 10 ms, for which its tracer need not stop others. Then it goes on from the signal frame at
/// `frame`. Whenever the tracer ends, it comes to this end by itself.
pub fn code(frame: u64, widest: i32) -> Vec<u8> {
    let (nr, flags) = OPEN;
    let call = |nr: i64| [&[0xb8][..], &(nr as u32).to_le_bytes(), &[0x0f, 0x05]].concat();
    let frame = (frame + RETURN_ADDRESS).to_le_bytes();
    [
        // mov edi, flags
        [&[0xbf][..], &(flags as u32).to_le_bytes()].concat(),
        call(nr as i64),
        // mov r12, rax
        vec![0x49, 0x89, 0xc4],
        call(libc::SYS_getpid),
        // mov edi, r12d
        vec![0x44, 0x89, 0xe7],
        call(libc::SYS_close),
        // mov edi, -1: the kernel looks for what is to be duplicated when it has made the room.
        [&[0xbf][..], &(-1i32).to_le_bytes()].concat(),
        // mov esi, widest
        [&[0xbe][..], &widest.to_le_bytes()].concat(),
        // xor edx, edx
        vec![0x31, 0xd2],
        call(libc::SYS_dup3),
        // mov rsp, frame
        [&[0x48, 0xbc][..], &frame].concat(),
        call(libc::SYS_rt_sigreturn),
    ]
    .concat()
}

/// Stops at calls (entry and return) up to the one in which the descriptor is taken, from there to the one behind its closing, and to the one
/// behind the last call.
pub const STOPS: [usize; 3] = [3, 3, 2];

/// The descriptor that [`code`] has made, if it could.
pub fn fd_of(regs: &Regs) -> Option<i32> {
    i32::try_from(regs.r12 as i64).ok().filter(|fd| *fd >= 0)
}

/// A frame begins with the address that its handler would have returned to.
const RETURN_ADDRESS: u64 = 8;
/// The call by which a process makes one that holds back its kernel, and others, too. It takes a privilege, or `vm.unprivileged_userfaultfd`.
pub const OPEN_FOR_ALL: (u64, u64) = (
    libc::SYS_userfaultfd as u64,
    (libc::O_CLOEXEC | libc::O_NONBLOCK) as u64,
);

/// Without it, unprivileged users get no such descriptor.
const USER_MODE_ONLY: u64 = 1;
const API: u64 = 0xaa;
const FEATURE_EVENT_REMOVE: u64 = 1 << 3;
const FEATURE_EVENT_UNMAP: u64 = 1 << 6;
const FEATURE_THREAD_ID: u64 = 1 << 8;
const FEATURE_WP_UNPOPULATED: u64 = 1 << 13;
const FEATURE_WP_ASYNC: u64 = 1 << 15;
const MODE_MISSING: u64 = 1 << 0;
const MODE_WP: u64 = 1 << 1;
const UFFDIO_API: u64 = 0xc018_aa3f;
const UFFDIO_REGISTER: u64 = 0xc020_aa00;
const UFFDIO_UNREGISTER: u64 = 0x8010_aa01;
const UFFDIO_WRITEPROTECT: u64 = 0xc018_aa06;

/// A watch of a process's memory. When it is closed, nothing of it is left in that process.
#[derive(Debug)]
pub struct WriteWatch {
    fd: OwnedFd,
    /// By [`WriteWatch::add_anew`].
    added: Mutex<Vec<(u64, u64)>>,
}

impl WriteWatch {
    /// Takes a descriptor that the process has made by [`OPEN`].
    ///
    /// # Errors
    ///
    /// Where the kernel cannot note writes without stopping the writer (Linux before 6.7).
    pub fn new(fd: OwnedFd) -> io::Result<WriteWatch> {
        WriteWatch::with(fd, 0)
    }

    /// The same with a descriptor by which memory can be filled late, too: the process waits until what it drops or unmaps has been
    /// read as an event. (What it moves must not be watched.)
    ///
    /// # Errors
    ///
    /// As for `new`.
    pub fn with_events(fd: OwnedFd) -> io::Result<WriteWatch> {
        WriteWatch::with(fd, FEATURE_EVENT_REMOVE | FEATURE_EVENT_UNMAP)
    }

    /// Takes a descriptor by which no writes are noted, but who touches what is not there ([`WriteWatch::toucher`]).
    ///
    /// # Errors
    ///
    /// Those of the kernel.
    pub fn of_touchers(fd: OwnedFd) -> io::Result<WriteWatch> {
        WriteWatch::with_features(fd, FEATURE_THREAD_ID)
    }

    fn with(fd: OwnedFd, more: u64) -> io::Result<WriteWatch> {
        WriteWatch::with_features(fd, FEATURE_WP_ASYNC | FEATURE_WP_UNPOPULATED | more)
    }

    fn with_features(fd: OwnedFd, features: u64) -> io::Result<WriteWatch> {
        // `struct uffdio_api`: version, features, requests.
        let mut api = [API, features, 0];
        // SAFETY: the request reads and writes one such structure, which is live.
        let result = unsafe { libc::ioctl(fd.as_raw_fd(), UFFDIO_API, api.as_mut_ptr()) };
        check(i64::from(result))?;
        let added = Mutex::default();
        Ok(WriteWatch { fd, added })
    }

    /// Watches all memory between two addresses; what was watched already stays so.
    ///
    /// # Errors
    ///
    /// When nothing is mapped there, or the program watches it itself.
    pub fn add(&self, start: u64, end: u64) -> io::Result<()> {
        self.register(start, end, MODE_WP)
    }

    /// The same with memory that may have been watched before. What the kernel says of its writes counts only when it has been taken
    /// ([`WriteWatch::take_added`]) and [unmarked](WriteWatch::unmark).
    ///
    /// # Errors
    ///
    /// As for `add`.
    pub fn add_anew(&self, start: u64, end: u64) -> io::Result<()> {
        let mut added = self.added();
        // The kernel may have done a part before it fails.
        added.push((start, end));
        self.add(start, end)
    }

    /// What has been added anew since this was last asked.
    pub fn take_added(&self) -> Vec<(u64, u64)> {
        std::mem::take(&mut self.added())
    }

    fn added(&self) -> MutexGuard<'_, Vec<(u64, u64)>> {
        self.added.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All pages between two addresses count as written. In an area that was just added they need not do so by themselves: when a page is
    /// moved to where it becomes one with a watched area, the kernel ends the watch of all that area, but leaves its pages marked as not
    /// written. Watched again, they would stay so for ever, whoever writes them.
    ///
    /// # Errors
    ///
    /// When not all of it is watched.
    pub fn unmark(&self, start: u64, end: u64) -> io::Result<()> {
        // `struct uffdio_writeprotect`: start, length, mode.
        let mut range = [start, end - start, 0];
        let fd = self.fd.as_raw_fd();
        // SAFETY: the request reads one such structure, which is live.
        let result = unsafe { libc::ioctl(fd, UFFDIO_WRITEPROTECT, range.as_mut_ptr()) };
        check(i64::from(result)).map(drop)
    }

    /// From now on, who touches a page that is not there between two addresses waits until it is filled.
    ///
    /// # Errors
    ///
    /// As for `add`.
    pub fn add_missing(&self, start: u64, end: u64) -> io::Result<()> {
        self.register(start, end, MODE_WP | MODE_MISSING)
    }

    /// The same without a note of writes: of memory that maps a file in memory and is private, who touches a hole of the file waits.
    ///
    /// # Errors
    ///
    /// As for `add`.
    pub fn add_holes(&self, start: u64, end: u64) -> io::Result<()> {
        self.register(start, end, MODE_MISSING)
    }

    fn register(&self, start: u64, end: u64, mode: u64) -> io::Result<()> {
        // `struct uffdio_register`: start, length, mode, requests.
        let mut register = [start, end - start, mode, 0];
        let fd = self.fd.as_raw_fd();
        // SAFETY: the request reads and writes one such structure, which is live.
        let result = unsafe { libc::ioctl(fd, UFFDIO_REGISTER, register.as_mut_ptr()) };
        check(i64::from(result)).map(drop)
    }

    /// Watches what lies between two addresses no longer.
    ///
    /// # Errors
    ///
    /// When nothing is mapped there.
    pub fn remove(&self, start: u64, end: u64) -> io::Result<()> {
        // `struct uffdio_range`: start, length.
        let mut range = [start, end - start];
        let fd = self.fd.as_raw_fd();
        // SAFETY: the request reads one such structure, which is live.
        let result = unsafe { libc::ioctl(fd, UFFDIO_UNREGISTER, range.as_mut_ptr()) };
        check(i64::from(result)).map(drop)
    }
}

impl AsRawFd for WriteWatch {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::pagemap::{PAGE, Pagemap, Want};
    use crate::sys::{mem, trial};

    /// MREMAP_MAYMOVE | MREMAP_FIXED
    const MAYMOVE_FIXED: u64 = 3;

    #[test]
    fn writes_are_noted() {
        trial::own_files();
        let (nr, flags) = OPEN;
        let fd = trial::call(nr, [flags, 0, 0, 0, 0, 0]);
        let Ok(watch) = WriteWatch::new(trial::own(fd as i32)) else {
            panic!("this kernel cannot note writes ({fd})");
        };
        let base = trial::map(16 * PAGE, 3);
        let pid = std::process::id() as i32;
        let write = |page: u64| mem::write_all(pid, base + page * PAGE, &[1]).unwrap();
        let map = Pagemap::open(pid).unwrap();
        let (start, end) = (base, base + 16 * PAGE);
        let written = || map.take_written(start, end).unwrap();
        let range = |from: u64, to: u64| (base + from * PAGE, base + to * PAGE);
        assert_eq!(written(), None);
        write(3);
        watch.add(start, end).unwrap();
        assert_eq!(written(), Some(vec![range(3, 4)]));
        assert_eq!(written(), Some(vec![]));
        for page in [3, 4, 9] {
            write(page);
        }
        mem::read_exact(pid, base + 12 * PAGE, &mut [0]).unwrap();
        assert_eq!(written(), Some(vec![range(3, 5), range(9, 10)]));
        let all = map.ranges(start, end, Want::Contents).unwrap();
        assert_eq!(all, [range(3, 5), range(9, 10)]);
        write(4);
        // Both at once, as often as one likes.
        for _ in 0..2 {
            let both = (vec![range(4, 5)], all.clone());
            assert_eq!(map.written_and_present(start, end).unwrap(), Some(both));
        }
        assert_eq!(written(), Some(vec![range(4, 5)]));
        watch.remove(start, start + PAGE).unwrap();
        assert_eq!(written(), None);
        assert_eq!(map.written_and_present(start, end).unwrap(), None);
        assert_eq!(map.take_written(start + PAGE, end).unwrap(), Some(vec![]));
        drop(watch);
        assert_eq!(map.take_written(start + PAGE, end).unwrap(), None);
    }

    #[test]
    fn several_look_at_much_memory_and_find_the_same() {
        trial::own_files();
        let (nr, flags) = OPEN;
        let fd = trial::call(nr, [flags, 0, 0, 0, 0, 0]);
        let watch = WriteWatch::new(trial::own(fd as i32)).unwrap();
        let len = 2 << 30;
        let base = trial::map(len, 3);
        let pid = std::process::id() as i32;
        let map = Pagemap::open(pid).unwrap();
        let around = |at: u64| (base + at - PAGE, base + at + PAGE);
        // Where the shares of two and of four meet.
        let found = [len / 4, len / 2, len / 4 * 3].map(around).to_vec();
        for (start, end) in &found {
            mem::write_all(pid, *start, &vec![1; (end - start) as usize]).unwrap();
        }
        watch.add(base, base + len).unwrap();
        let both = Some((found.clone(), found));
        assert_eq!(map.written_and_present(base, base + len).unwrap(), both);
        watch.remove(base, base + len / 4).unwrap();
        assert_eq!(map.written_and_present(base, base + len).unwrap(), None);
    }

    #[test]
    fn writes_are_noted_where_a_page_has_come_back() {
        trial::own_files();
        let (nr, flags) = OPEN;
        let fd = trial::call(nr, [flags, 0, 0, 0, 0, 0]);
        let watch = WriteWatch::new(trial::own(fd as i32)).unwrap();
        let (base, aside) = (trial::map(16 * PAGE, 3), trial::map(3 * PAGE, 0) + PAGE);
        let end = base + 16 * PAGE;
        let pid = std::process::id() as i32;
        let write = |page: u64| mem::write_all(pid, base + page * PAGE, &[1]).unwrap();
        let map = Pagemap::open(pid).unwrap();
        let moved = |from: u64, to: u64| {
            let args = [from, PAGE, PAGE, MAYMOVE_FIXED, to, 0];
            assert_eq!(trial::call(libc::SYS_mremap as u64, args) as u64, to);
        };
        (0..16).for_each(write);
        watch.add(base, end).unwrap();
        assert_eq!(
            map.take_written(base, end).unwrap(),
            Some(vec![(base, end)])
        );
        moved(base + 5 * PAGE, aside);
        watch.add(aside, aside + PAGE).unwrap();
        moved(aside, base + 5 * PAGE);
        assert_eq!(map.take_written(base, end).unwrap(), None);
        watch.add(base, end).unwrap();
        watch.unmark(base, end).unwrap();
        assert_eq!(
            map.take_written(base, end).unwrap(),
            Some(vec![(base, end)])
        );
        write(9);
        let ninth = (base + 9 * PAGE, base + 10 * PAGE);
        assert_eq!(map.take_written(base, end).unwrap(), Some(vec![ninth]));
    }
}
