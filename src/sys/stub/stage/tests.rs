//! The second stage as ordinary code, with glibc's semaphores. `stub::tests` runs the compiled one.

use std::cell::Cell;
use std::io::{PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::file_format::FileState;
use super::list::{END, Failure, REQUIRED};
use super::machine::{Fault, Machine, syscall};
use super::request::{ACCESS_DONE, Header, Operation, Status, Transfer, WordUpdate};
use super::serve::{run_list, serve};
use super::{files, queue};
use crate::sys::stub::layout::{ABORTED, LISTED_LEN};

const MESSAGE: &[u8] = b"\0\0\0\x05hello";

/// Stores to address 0 fault.
#[derive(Default)]
struct Native {
    /// How many abortable syscalls precede a signal.
    signal_after: Cell<Option<u32>>,
    channel: Option<UnixStream>,
}

impl Machine for Native {
    fn abortable(&self, nr: u64, args: [u64; 6]) -> i64 {
        let left = self.signal_after.get();
        self.signal_after.set(left.and_then(|it| it.checked_sub(1)));
        match left {
            Some(0) => ABORTED,
            // SAFETY: the tests pass their own buffers.
            _ => unsafe { syscall(nr, args) },
        }
    }

    fn copy(&self, to: u64, from: u64, len: u64) -> Result<(), Fault> {
        // SAFETY: the tests pass their own buffers.
        let copy = || unsafe { std::ptr::copy(from as *const u8, to as *mut u8, len as usize) };
        (to != 0).then(copy).ok_or(Fault)
    }

    fn compare_exchange(&self, address: u64, expected: u64, new: u64) -> Result<u64, Fault> {
        // SAFETY: the tests pass their own aligned words.
        let word = unsafe { AtomicU64::from_ptr(address as *mut u64) };
        let (Ok(old) | Err(old)) = word.compare_exchange(expected, new, SeqCst, SeqCst);
        Ok(old)
    }

    fn channel_fd(&self) -> i32 {
        self.channel.as_ref().map_or(-1, AsRawFd::as_raw_fd)
    }
}

struct Queue {
    reader: PipeReader,
    writer: PipeWriter,
    lock: Box<[AtomicU64; 4]>,
}

impl Queue {
    fn with(contents: &[u8]) -> Queue {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(contents).unwrap();
        let queue = Queue {
            reader,
            writer,
            lock: Box::default(),
        };
        // SAFETY: the lock has the size and alignment of a `sem_t`.
        unsafe { libc::sem_init(queue.lock.as_ptr() as *mut _, 1, 1) };
        queue
    }

    fn transfer(&self, kind: u64) -> Transfer {
        Transfer {
            kind,
            fd: match kind {
                Transfer::READ => self.reader.as_raw_fd() as u64,
                _ => self.writer.as_raw_fd() as u64,
            },
            lock: self.lock.as_ptr() as u64,
            timeout_ns: u64::MAX,
            capacity: MESSAGE.len() as u64,
            ..Transfer::default()
        }
    }

    fn lock_word(&self) -> u64 {
        self.lock[0].load(SeqCst)
    }
}

/// Asserts the status of the last transfer, and returns what was read.
#[track_caller]
fn run(machine: &Native, transfers: &mut [Transfer], status: Status) -> Vec<u8> {
    let mut buffer = [0u8; 64];
    let start = &raw mut buffer as u64;
    let end = queue::run(machine, transfers, MESSAGE.as_ptr() as u64, start);
    assert_eq!(transfers.last().unwrap().status, status as u64);
    buffer[..(end - start) as usize].to_vec()
}

#[test]
fn a_write_and_a_read_move_one_message_each() {
    let (mut queue, slots) = (Queue::with(b"\0\0\0\x01x"), Queue::with(b""));
    let mut both = [Transfer::WRITE, Transfer::READ].map(|kind| queue.transfer(kind));
    both[1].slots = slots.lock.as_ptr() as u64;
    assert_eq!(
        run(&Native::default(), &mut both, Status::Complete),
        b"\0\0\0\x01x"
    );
    assert_eq!((queue.lock_word(), slots.lock_word()), (1, 2));
    assert_eq!(queue.reader.read(&mut [0; 64]).unwrap(), MESSAGE.len());
}

#[test]
fn a_signal_leaves_the_lock_held_only_within_a_message() {
    for (syscalls, remaining) in [(0, 0), (1, 0), (2, 5)] {
        let (queue, machine) = (Queue::with(MESSAGE), Native::default());
        machine.signal_after.set(Some(syscalls));
        let mut read = [queue.transfer(Transfer::READ)];
        let mut data = run(&machine, &mut read, Status::Aborted);
        assert_eq!(queue.lock_word(), u64::from(remaining == 0));
        (read[0].remaining, read[0].done) = (remaining, 0);
        data.extend(run(&machine, &mut read, Status::Complete));
        assert_eq!((&data[..], queue.lock_word()), (MESSAGE, 1));
    }
}

#[test]
fn no_read_follows_an_incomplete_write() {
    let (results, tasks) = (Queue::with(b""), Queue::with(MESSAGE));
    let mut both = [
        results.transfer(Transfer::WRITE),
        tasks.transfer(Transfer::READ),
    ];
    both[0].capacity = 6;
    assert_eq!(run(&Native::default(), &mut both, Status::Incomplete), b"");
    assert_eq!(
        (both[0].done, both[0].is_locked, results.lock_word()),
        (6, 1, 0)
    );
}

#[test]
fn a_timeout_leaves_the_semaphore_as_it_was() {
    for value in [0, 1] {
        let queue = Queue::with(b"");
        queue.lock[0].store(value, SeqCst);
        let mut read = [queue.transfer(Transfer::READ)];
        read[0].timeout_ns = 1000;
        run(&Native::default(), &mut read, Status::TimedOut);
        assert_eq!((queue.lock_word(), read[0].is_locked), (value, 0));
    }
}

#[test]
fn nothing_is_read_for_a_lost_process_or_under_an_unknown_lock() {
    let queue = Queue::with(MESSAGE);
    let (channel, _peer) = UnixStream::pair().unwrap();
    channel.shutdown(std::net::Shutdown::Read).unwrap();
    let lost = Native {
        channel: Some(channel),
        ..Native::default()
    };
    let read = queue.transfer(Transfer::READ);
    assert_eq!(run(&lost, &mut [read], Status::Incomplete), b"");
    queue.lock[1].store(0, SeqCst);
    assert_eq!(run(&Native::default(), &mut [read], Status::Failed), b"");
    assert_eq!(queue.lock_word(), 1);
}

#[test]
fn glibc_and_the_stage_wake_each_other() {
    let queue = Queue::with(MESSAGE);
    let await_waiter = || {
        while queue.lock_word() >> 32 == 0 {
            std::thread::yield_now();
        }
    };
    let mut read = queue.transfer(Transfer::READ);
    let lock = read.lock;
    queue.lock[0].store(0, SeqCst);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            run(
                &Native::default(),
                &mut [queue.transfer(Transfer::ACQUIRE)],
                Status::Complete,
            );
            await_waiter();
            read.is_locked = 1;
            run(&Native::default(), &mut [read], Status::Complete);
        });
        await_waiter();
        // SAFETY: the semaphore is initialized and outlives the call.
        unsafe { libc::sem_post(lock as *mut _) };
        while queue.lock_word() != 0 {
            std::thread::yield_now();
        }
        // SAFETY: likewise.
        assert_eq!(unsafe { libc::sem_wait(lock as *mut _) }, 0);
    });
    assert_eq!(queue.lock_word(), 0);
}

/// Returns the answer and the first word of the output.
fn answer(operation: Operation) -> (i64, u64) {
    let mut output = 0;
    let header = Header {
        out_ptr: &raw mut output as u64,
        ..operation.encode()
    };
    // SAFETY: the tests pass their own buffers.
    (unsafe { serve(&Native::default(), &header) }.value, output)
}

#[test]
fn an_update_changes_only_its_bits_and_only_if_they_are_as_expected() {
    let word = AtomicU64::new(0x11ff22);
    let update = WordUpdate {
        changed: 0xff00,
        compared: 0xff00,
        expected: 0xff00,
        and: !0,
        xor: 0,
        add: 0x200,
    };
    let address = word.as_ptr() as u64;
    for old in [0x11ff22, 0x110122, 0x110122] {
        assert_eq!(
            answer(Operation::Update { address, update }),
            (ACCESS_DONE, old)
        );
    }
}

#[test]
fn stores_are_made_in_order_up_to_a_fault() {
    let mut target = *b"....";
    let at = &raw mut target as u64;
    let extents = [[at + 1, 2], [at, 2], [0, 1], [at + 3, 1]];
    let (value, _) = answer(Operation::Scatter {
        extents: extents.as_ptr() as u64,
        count: 4,
        data: b"abcdef".as_ptr() as u64,
    });
    assert_eq!((value, &target), (-i64::from(libc::EFAULT), b"cdb."));
}

#[test]
fn a_list_continues_after_an_error() {
    let mut list = [[-1; LISTED_LEN / 8]; 3];
    (list[0][0], list[1][0]) = (libc::SYS_close, libc::SYS_getpid);
    // SAFETY: the third entry ends the list.
    unsafe { run_list(list.as_mut_ptr().cast()) };
    let results = list.map(|entry| entry[7] as i32);
    assert_eq!(results, [-libc::EBADF, std::process::id() as i32, -1]);
}

#[test]
fn nothing_follows_a_required_syscall_that_fails() {
    let (mut reader, writer) = std::io::pipe().unwrap();
    let (fd, counted) = (writer.as_raw_fd(), Cell::new(0));
    let args = [
        fd as u64,
        b"\x02\0\0\0ab\x01\0\0\0c".as_ptr() as u64,
        3,
        0,
        0,
        0,
    ];
    let [write, seek] = [libc::SYS_write, libc::SYS_lseek].map(|nr| nr as u64);
    let mut list = [write, seek, write, END].map(|nr| {
        let mut entry = [nr | REQUIRED; LISTED_LEN / 8];
        entry[1..7].copy_from_slice(&args);
        entry
    });
    // SAFETY: the list has an end, and the buffer two records.
    let value = unsafe {
        files::write_records(write, args, |len| counted.set(10 * counted.get() + len));
        run_list(list.as_mut_ptr().cast())
    };
    let failure = Failure::decode(value).map(|it| (it.fd, i32::from(it.errno)));
    assert_eq!((failure, counted.get()), (Some((fd, libc::ESPIPE)), 21));
    drop(writer);
    let mut written = Vec::new();
    reader.read_to_end(&mut written).unwrap();
    assert_eq!(written, b"abcabc");
}

#[test]
fn bytes_beyond_the_end_of_a_file_were_dropped() {
    let mut file = crate::sys::nameless::create(&std::env::temp_dir()).unwrap();
    file.write_all(b"abcdef").unwrap();
    let dropped = [9, 6, 2].map(|size| {
        file.set_len(size).unwrap();
        files::dropped_bytes(file.as_raw_fd() as u64)
    });
    assert_eq!(dropped, [0, 0, 4]);
}

#[test]
fn the_cached_status_agrees_with_the_whole_one() {
    let file = std::fs::File::open("/etc/passwd").unwrap();
    let [whole, cached] = [true, false].map(|is_new| {
        let mut state = FileState::decode(&[0xff; FileState::LEN]);
        files::describe(file.as_raw_fd() as u64, is_new, &mut state);
        assert!(state.is_regular() && state.statfs[0] != 0 && state.offset == 0);
        [1, 3, 4, 6].map(|word| state.stat[word])
    });
    assert_eq!(whole, cached);
}
