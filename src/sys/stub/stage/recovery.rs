//! Writes the journal, and waits for a mover when the channel is lost.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};

use super::super::layout::{ABORTED, STAGING, UNDO_LEN};
use super::journal::*;
use super::machine::syscall;
use super::request::{ACCESS_DONE, Header};

const SYS_WRITE: u64 = 1;
const SYS_OPEN: u64 = 2;
const SYS_CLOSE: u64 = 3;
const SYS_POLL: u64 = 7;
const SYS_MUNMAP: u64 = 11;
const SYS_PWRITE64: u64 = 18;
const SYS_SCHED_YIELD: u64 = 24;
const SYS_GETPID: u64 = 39;
const SYS_SOCKETPAIR: u64 = 53;
const SYS_KILL: u64 = 62;
const SYS_GETRLIMIT: u64 = 97;
const SYS_SETRLIMIT: u64 = 160;
const SYS_GETTID: u64 = 186;
const SYS_DUP3: u64 = 292;
const RLIMIT_FSIZE: u64 = 1;
const RLIMIT_NOFILE: u64 = 7;
const AF_UNIX: u64 = 1;
const SOCK_STREAM: u64 = 1;
const O_CLOEXEC: u64 = 0o2_000_000;
const POLLIN: u64 = 1;
const SIGKILL: u64 = 9;
const EINTR: i64 = 4;
const EMFILE: i64 = 24;
const EFBIG: i64 = 27;
const ENOSPC: i64 = 28;
const ENOSYS: i64 = 38;
const ECANCELED: i64 = 125;
/// The warden may be busy with the process, or be restarted.
const REPEAT_MS: u64 = 100;
const NO_FDS: &str =
    "mosrun: a process cannot be recovered: it has too many open files (ulimit -Hn)\n";

/// The address of a stub of this process.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct Base(u64);

impl Base {
    /// # Safety
    ///
    /// A running stub must be at `address`.
    pub unsafe fn new(address: u64) -> Base {
        Base(address)
    }

    fn word(self, offset: u64) -> &'static AtomicU64 {
        // SAFETY: the offsets are those of aligned words in the data page, which stays mapped.
        unsafe { AtomicU64::from_ptr((self.0 + offset) as *mut u64) }
    }

    fn first(self) -> Base {
        Base(self.word(DECISION).load(SeqCst) - DECIDED)
    }

    fn decided(self) -> &'static AtomicU32 {
        // SAFETY: as in `word`.
        unsafe { AtomicU32::from_ptr((self.first().0 + DECIDED) as *mut u32) }
    }

    /// Writes to the stub's journal, unless `other` is an fd. The error is `-errno`.
    fn write(self, other: u64, (data, len): (u64, u64), offset: u64) -> Result<(), i64> {
        let mut done = 0;
        while done < len {
            let fd = match other {
                0 => self.first().word(FD).load(SeqCst),
                fd => fd,
            };
            if fd == 0 {
                return Err(-ECANCELED);
            }
            // Another process can lower the limit, and the kernel would then raise SIGXFSZ.
            if offset + len > limit(RLIMIT_FSIZE)?[0] {
                return Err(-EFBIG);
            }
            let args = [fd, data + done, len - done, offset + done, 0, 0];
            // SAFETY: it only reads memory.
            match unsafe { syscall(SYS_PWRITE64, args) } {
                0 => return Err(-ENOSPC),
                count @ 1.. => done += count as u64,
                errno if errno == -EINTR => {}
                errno => return Err(errno),
            }
        }
        Ok(())
    }

    /// Serves `Operation::Append`.
    pub fn append(self, fd: u64, (data, len): (u64, u64), offset: u64, start: u64) -> i64 {
        if let Err(errno) = self.write(fd, (data, len), offset) {
            return errno;
        }
        if start == 0 {
            return ACCESS_DONE;
        }
        // Another thread may have begun to roll back to the departure.
        let protect = |it| matches!(it, 0 | COMMITTED | JOURNALED).then_some(JOURNALED);
        if self.decided().try_update(SeqCst, SeqCst, protect).is_err() {
            return -ECANCELED;
        }
        let first = self.first();
        if fd != 0
            && let old @ 1.. = first.word(FD).swap(fd, SeqCst)
            && old != fd
        {
            // SAFETY: it uses no memory.
            unsafe { syscall(SYS_CLOSE, [old, 0, 0, 0, 0, 0]) };
        }
        first.word(START).store(start, SeqCst);
        first.word(END).store(offset + len, SeqCst);
        first.word(POINTS).fetch_add(1, SeqCst);
        first.word(TERMINAL).store(0, SeqCst);
        first.word(APPENDED).store(0, SeqCst);
        first.word(FORKER).store(0, SeqCst);
        first.word(TASK_LOG_END).store(TASK_LOG, SeqCst);
        self.save_reply(ABORTED, 0, 0, LOGGED);
        if let list @ 1.. = first.word(UNDO).swap(0, SeqCst) {
            // SAFETY: nothing refers to the undo list any more.
            unsafe { syscall(SYS_MUNMAP, [list, UNDO_LEN, 0, 0, 0, 0]) };
        }
        ACCESS_DONE
    }

    pub extern "C" fn save_reply(self, value: i64, len: u64, output: u64, flags: u64) {
        if flags & COUNTED != 0 {
            self.first()
                .word(APPENDED)
                .fetch_add(value.max(0) as u64, SeqCst);
            return;
        }
        if flags & RECORDED != 0 {
            return self.record(value, (output, len));
        }
        let saved = self.write(0, (output, len), reply_offset(self.first().0, self.0));
        self.word(REPLY_VALUE).store(value as u64, SeqCst);
        self.word(REPLY_LEN)
            .store(saved.map_or(u64::MAX, |()| len), SeqCst);
    }

    /// Appends an entry to the task log. The host lets only one thread at a time do that.
    fn record(self, value: i64, (output, len): (u64, u64)) {
        let word = self.first().word(TASK_LOG_END);
        let start = word.load(SeqCst);
        if start == u64::MAX {
            return;
        }
        // SAFETY: the header of the current request is there.
        let args = unsafe { &*((self.0 + STAGING) as *const Header) }.args;
        let header = [args[4], args[5], value as u64, len];
        let header_len = size_of_val(&header) as u64;
        let stored = self
            .write(0, (&raw const header as u64, header_len), start)
            .and_then(|()| self.write(0, (output, len), start + header_len));
        word.store(
            stored.map_or(u64::MAX, |()| start + header_len + len),
            SeqCst,
        );
    }

    /// Removes bytes that a file has lost from [`APPENDED`], unless some precede the last point.
    pub fn uncount(self, len: u64) {
        let appended = self.first().word(APPENDED);
        let _ = appended.try_update(SeqCst, SeqCst, |it| it.checked_sub(len));
    }

    /// A child that still has its parent's journal has had no effect. It leaves a marker there and
    /// dies, so that the parent's recovery repeats the fork. Returns false for any other process.
    fn cancel_fork(self) -> bool {
        // SAFETY: it has no arguments.
        let pid = unsafe { syscall(SYS_GETPID, [0; 6]) } as i32;
        let forker = Forker(self.first().word(FORKER).load(SeqCst));
        let is_child = forker.0 != 0 && forker.pid() != pid;
        if is_child
            && self
                .write(0, (&raw const pid as u64, 4), forker.marker())
                .is_ok()
        {
            // SAFETY: it uses no memory.
            unsafe { syscall(SYS_KILL, [pid as u64, SIGKILL, 0, 0, 0, 0]) };
        }
        is_child
    }

    /// Repeats `open` under the hard limit on fds if it fails under the soft one. Threads take turns, so
    /// that none mistakes the raised limit for the program's.
    fn with_room(self, open: impl Fn() -> Result<u64, i64>) -> Result<u64, i64> {
        // SAFETY: these syscalls write no memory.
        let call = |nr, a, b| unsafe { syscall(nr, [a, b, 0, 0, 0, 0]) };
        let lock = self.first().word(LIMIT_LOCK);
        while lock.swap(1, SeqCst) != 0 {
            call(SYS_SCHED_YIELD, 0, 0);
        }
        let result = open().or_else(|_| {
            let own @ [_, hard] = limit(RLIMIT_NOFILE)?;
            let raised = [hard, hard];
            call(SYS_SETRLIMIT, RLIMIT_NOFILE, &raw const raised as u64);
            let result = open();
            call(SYS_SETRLIMIT, RLIMIT_NOFILE, &raw const own as u64);
            result
        });
        lock.store(0, SeqCst);
        result
    }

    /// Replaces the channel, which cuts off the old host, and waits for the first request of a mover.
    /// Returns false if the process must die. All signals must be blocked.
    #[cfg_attr(test, allow(dead_code))]
    pub extern "C" fn await_mover(self, channel: u64) -> bool {
        if self.cancel_fork() {
            return false;
        }
        // SAFETY: these syscalls write only to `poll`.
        let call = |nr, a, b, c, d| unsafe { syscall(nr, [a, b, c, d, 0, 0]) };
        self.word(WAITER)
            .store(call(SYS_GETTID, 0, 0, 0, 0) as u64, SeqCst);
        match self.with_room(|| replace_channel(channel)) {
            Ok(peer) => self.word(PEER).store(peer + 1, SeqCst),
            Err(errno) => {
                let decided = self.decided();
                let is_first = decided
                    .compare_exchange(JOURNALED, COMMITTED, SeqCst, SeqCst)
                    .is_ok();
                if is_first && errno == -EMFILE {
                    call(SYS_WRITE, 2, NO_FDS.as_ptr() as u64, NO_FDS.len() as u64, 0);
                }
                return false;
            }
        }
        let path = c"/proc/self/mosrecover".as_ptr() as u64;
        while self.decided().load(SeqCst) == JOURNALED && call(SYS_OPEN, path, 0, 0, 0) != -ENOSYS {
            let mut poll = channel | POLLIN << 32;
            if call(SYS_POLL, &raw mut poll as u64, 1, REPEAT_MS, 0) > 0 {
                return true;
            }
        }
        false
    }
}

/// The soft and hard limit, or `-errno`.
fn limit(resource: u64) -> Result<[u64; 2], i64> {
    let mut limit = [0; 2];
    // SAFETY: it writes only `limit`.
    match unsafe { syscall(SYS_GETRLIMIT, [resource, &raw mut limit as u64, 0, 0, 0, 0]) } {
        0 => Ok(limit),
        errno => Err(errno),
    }
}

/// Makes `channel` one end of a new socket pair. Returns the other end, or `-errno`.
fn replace_channel(channel: u64) -> Result<u64, i64> {
    // SAFETY: these syscalls write only to `pair`.
    let call = |nr, a, b, c, d| unsafe { syscall(nr, [a, b, c, d, 0, 0]) };
    let (mut pair, kind) = ([0u32; 2], SOCK_STREAM | O_CLOEXEC);
    if let errno @ ..0 = call(SYS_SOCKETPAIR, AF_UNIX, kind, 0, &raw mut pair as u64) {
        return Err(errno);
    }
    let result = call(SYS_DUP3, pair[0].into(), channel, O_CLOEXEC, 0);
    call(SYS_CLOSE, pair[0].into(), 0, 0, 0);
    if result < 0 {
        call(SYS_CLOSE, pair[1].into(), 0, 0, 0);
        return Err(result);
    }
    Ok(pair[1].into())
}
