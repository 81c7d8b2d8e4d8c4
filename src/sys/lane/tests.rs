//! A child is stopped at each instruction of the code. Wherever that is, it must be known what has gone and come.

mod windows;

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;

use super::*;
use crate::sys::abi::{self, PAGE};
use crate::sys::backing::Backing;
use crate::sys::ptrace::{Running, Stopped, wait_for};
use crate::sys::regs::{NO_CALL, Regs};
use crate::sys::{mem, process, trial};

/// Free in a test process. The program has its call behind the host's page, and its text behind that.
const STUB: u64 = 0x2e00_0000_0000;
const AT: u64 = STUB + PAGE;
const TEXT: u64 = STUB + 2 * PAGE;
const PARTS: u64 = STUB + 15 * PAGE;
const MESSAGE: u64 = PARTS + 64;
const LOCATION: u64 = 77;

struct Trial {
    child: Stopped,
    board: File,
    /// The child's end and the other one.
    own: UnixStream,
    other: UnixStream,
}

/// What has become of a call.
struct Outcome {
    spot: Spot,
    /// `None`: the thread is in front of it.
    result: Option<u64>,
    tally: Tally,
}

fn head(kind: u64, number: u64, len: usize) -> Vec<u8> {
    let words = [kind, number, LOCATION, len as u64];
    words.map(u64::to_le_bytes).concat()
}

fn terms(kind: Carriage) -> Terms {
    Terms {
        kind,
        model: head(2, 40, 0).try_into().unwrap(),
        len_at: 24,
        impatient: false,
        sends: Frames::up_to(2, 1 << 16),
        log: LOG.start,
        receives: Frames::up_to(2, 1 << 16),
        window: None,
    }
}

/// All that waits at a socket.
fn drained(mut socket: &UnixStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    socket.set_nonblocking(true).unwrap();
    socket.read_to_end(&mut bytes).unwrap_err();
    socket.set_nonblocking(false).unwrap();
    bytes
}

impl Trial {
    fn new() -> Trial {
        let mut backing = Backing::new().unwrap();
        backing.extend(BOARD_LEN).unwrap();
        let board = backing.file().unwrap();
        let (own, mut other) = UnixStream::pair().unwrap();
        let pid = trial::child(|| {
            let map = |args| trial::call(abi::SYS_MMAP, args);
            let fresh = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_FIXED;
            map([STUB, 16 * PAGE, 7, fresh, u64::MAX, 0]);
            let (shared, fd) = (abi::MAP_SHARED | abi::MAP_FIXED, board.as_raw_fd() as u64);
            map([STUB + BOARD, BOARD_LEN, 3, shared, fd, 0]);
            (&own).write_all(&[0]).unwrap();
            loop {
                std::hint::spin_loop();
            }
        });
        other.read_exact(&mut [0]).unwrap();
        let child = Running::seize(pid, 0).unwrap().stop_past_signals();
        mem::write_all(pid, STUB + CODE, code()).unwrap();
        Trial {
            child: child.unwrap().unwrap(),
            board,
            own,
            other,
        }
    }

    fn open(&self, terms: &Terms) {
        let record_of = terms.record(self.own.as_raw_fd(), Some(self.board.as_raw_fd()));
        // What calls before have left means nothing.
        let before = [0xee; record(0) as usize];
        self.board
            .write_all_at(&[&before[..], &record_of].concat(), 0)
            .unwrap();
    }

    /// The program's bytes.
    fn text(&self, len: usize) -> Vec<u8> {
        mem::read_vec(self.child.pid(), TEXT, len).unwrap()
    }

    /// Has it make a call with these flags, if it is a vector's with three parts, and stops it after so many instructions.
    fn call(&self, (nr, count, flags): (u64, usize, u64), terms: &Terms, steps: usize) -> Outcome {
        let (fd, count) = (self.own.as_raw_fd() as u64, count as u64);
        let args = match nr {
            abi::SYS_READV | abi::SYS_WRITEV | abi::SYS_SENDMSG => {
                let parts = [TEXT, 1, 0, 0, TEXT + 1, count - 1].map(u64::to_le_bytes);
                mem::write_all(self.child.pid(), PARTS, parts.as_flattened()).unwrap();
                let message = [0, 0, PARTS, 3, 0, 0, 0].map(u64::to_le_bytes);
                mem::write_all(self.child.pid(), MESSAGE, message.as_flattened()).unwrap();
                match nr {
                    abi::SYS_SENDMSG => [fd, MESSAGE, flags, 9],
                    _ => [fd, PARTS, 3, flags],
                }
            }
            _ => [fd, TEXT, count, flags],
        };
        self.make(nr, args, terms, steps)
    }

    fn make(&self, nr: u64, args: [u64; 4], terms: &Terms, steps: usize) -> Outcome {
        let mut before = self.child.regs().unwrap();
        [before.rdi, before.rsi, before.rdx, before.r10] = args;
        (before.rax, before.r8, before.r9) = (nr, 0, 9);
        (before.rip, before.orig_rax) = (STUB + CODE, NO_CALL);
        (before.rcx, before.r11) = (STUB + BOARD + record(0), AT);
        self.child.set_regs(&before).unwrap();
        let (mut regs, mut left) = (before, steps);
        while left > 0 && regs.rip < AT {
            left -= 1;
            Stopped::known(self.child.pid()).step().unwrap();
            wait_for(self.child.pid()).unwrap();
            regs = self.child.regs().unwrap();
        }
        let mut snapshot = Snapshot(vec![0; record(1) as usize]);
        self.board.read_exact_at(&mut snapshot.0, 0).unwrap();
        let spot = spot(STUB, regs.rip);
        assert!(!snapshot.put_aside(&mut regs, spot, STUB + BOARD));
        let result = (regs.rip == AT + CALL_LEN).then_some(regs.rax);
        assert!(result.is_some() || (regs.rip, regs.rax) == (AT, nr));
        let kept = |regs: Regs| Regs {
            rax: 0,
            rcx: 0,
            r11: 0,
            rip: 0,
            eflags: 0,
            ..regs
        };
        assert_eq!(kept(regs), kept(before), "after {steps}");
        let tally = snapshot.tally(0, terms).unwrap();
        Outcome {
            spot,
            result,
            tally,
        }
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        process::kill(self.child.pid(), libc::SIGKILL).unwrap();
        wait_for(self.child.pid()).unwrap();
    }
}

#[test]
fn what_was_sent_is_known_at_each_instruction() {
    let (trial, terms) = (Trial::new(), terms(Carriage::Socket));
    mem::write_all(trial.child.pid(), TEXT, b"hello").unwrap();
    let frames = [40, 41].map(|number| [&head(2, number, 5)[..], b"hello"].concat());
    let mut begun = 0;
    for nr in [abi::SYS_SENDTO, abi::SYS_WRITEV, abi::SYS_SENDMSG] {
        for steps in 0.. {
            trial.open(&terms);
            trial.call((abi::SYS_WRITE, 5, 10), &terms, usize::MAX);
            let send = (nr, 5, abi::MSG_NOSIGNAL);
            let Outcome {
                spot,
                result,
                tally,
            } = trial.call(send, &terms, steps);
            let mut logged = vec![0; tally.sent.bytes as usize];
            trial.board.read_exact_at(&mut logged, LOG.start).unwrap();
            assert_eq!(logged, frames[..tally.sent.count as usize].concat());
            assert_eq!((drained(&trial.other), tally.unsent), (logged, 0));
            assert!(result.is_none() || tally.written.is_none());
            assert_eq!(
                result.or(tally.written),
                (tally.sent.count == 2).then_some(5)
            );
            begun += usize::from(tally.written.is_some());
            if spot == Spot::Outside {
                assert_eq!(result, Some(5));
                break;
            }
        }
    }
    assert!(begun > 0);
}

#[test]
fn a_long_text_is_sent_from_the_log() {
    let (trial, terms) = (Trial::new(), terms(Carriage::Messages));
    let text: Vec<u8> = (0..LONG_FRAME).map(|at| (at % 251) as u8).collect();
    mem::write_all(trial.child.pid(), TEXT, &text).unwrap();
    trial.open(&terms);
    let outcome = trial.call((abi::SYS_WRITE, text.len(), 0), &terms, usize::MAX);
    assert_eq!(outcome.result, Some(LONG_FRAME));
    // The socket has the log's own pages.
    let last = LOG.start + HEAD_LEN as u64 + LONG_FRAME - 1;
    trial.board.write_all_at(&[text[0]], last).unwrap();
    let frame = [
        &head(2, 40, text.len()),
        &text[..text.len() - 1],
        &text[..1],
    ]
    .concat();
    assert!(drained(&trial.other) == frame);
}

/// The texts of frames.
fn texts(mut frames: &[u8]) -> Vec<u8> {
    let mut texts = Vec::new();
    while let Some((head, rest)) = frames.split_first_chunk::<HEAD_LEN>() {
        let (text, rest) = rest.split_at(mem::word64(head, 24) as usize);
        texts.extend(text);
        frames = rest;
    }
    assert!(frames.is_empty());
    texts
}

/// Of a stream, the reads begin a frame, go on with it, end it, and begin the next.
#[test]
fn what_has_come_is_known_at_each_instruction() {
    let mut trial = Trial::new();
    let come = [&head(2, 1, 5)[..], b"hello", &head(2, 2, 3), b"you"].concat();
    for (kind, nr, count, reads) in [
        (Carriage::Messages, abi::SYS_READ, 9, 2),
        (Carriage::Pipe, abi::SYS_READ, 2, 4),
        (Carriage::Socket, abi::SYS_READV, 3, 2),
    ] {
        let terms = terms(kind);
        for before in 0..reads {
            for steps in 0.. {
                trial.other.write_all(&come).unwrap();
                trial.open(&terms);
                let mut had = Vec::new();
                let mut read = |steps| {
                    let outcome = trial.call((nr, count, 0), &terms, steps);
                    had.extend(trial.text(outcome.result.unwrap_or(0) as usize));
                    outcome
                };
                (0..before).for_each(|_| assert!(read(usize::MAX).result.is_some()));
                let Outcome {
                    spot,
                    result,
                    tally,
                } = read(steps);
                let (at, len) = tally.taken;
                let taken = mem::read_vec(trial.child.pid(), at, len).unwrap_or_default();
                let rest = [tally.head, taken, drained(&trial.own)];
                assert_eq!([&had[..], &texts(&rest.concat())].concat(), b"helloyou");
                assert_eq!(tally.text, had.len() as u64);
                let (frames, last) = match had.len() {
                    ..5 => (0, None),
                    5..8 => (1, Some((5, LOCATION))),
                    _ => (2, Some((3, LOCATION))),
                };
                assert_eq!((tally.frames, tally.last), (frames, last));
                if spot == Spot::Outside {
                    assert!(result.is_some());
                    break;
                }
            }
        }
    }
}

#[test]
fn a_wait_finds_a_text_and_takes_its_head_at_most() {
    const DATA: u64 = 0x1122_3344_5566_7788;
    let (mut trial, terms) = (Trial::new(), terms(Carriage::Socket));
    let (pid, lane) = (trial.child.pid(), STUB + BOARD + record(0));
    let polled = [1 << 32 | 50, 1 << 32 | 60];
    let bytes = |words: [u64; 2]| words.map(u64::to_le_bytes).concat();
    let come = [&head(2, 1, 5)[..], b"hello"].concat();
    for (nr, args, entries, found) in [
        (
            abi::SYS_POLL,
            [TEXT, 2, 0, 9],
            [(polled[0], 0), (polled[1], lane)],
            bytes([polled[0], polled[1] | 1 << 48]),
        ),
        (
            abi::SYS_EPOLL_WAIT,
            [7, TEXT, 2, 0],
            [(0, 0), (DATA, lane)],
            [&[1, 0, 0, 0][..], &DATA.to_le_bytes()].concat(),
        ),
    ] {
        let described = wait(nr, 7, &entries).unwrap();
        trial.board.write_all_at(&described, WAIT as u64).unwrap();
        let waits = |trial: &Trial, args, steps| {
            mem::write_all(pid, TEXT, &bytes(polled.map(|word| word | 4 << 48))).unwrap();
            trial.make(nr, args, &terms, steps)
        };
        for steps in 0.. {
            trial.open(&terms);
            assert_eq!(waits(&trial, args, usize::MAX).result, Some(0));
            trial.other.write_all(&come).unwrap();
            let Outcome {
                spot,
                result,
                tally,
            } = waits(&trial, args, steps);
            assert!(result.is_none() || result == Some(1) && trial.text(found.len()) == found);
            if spot == Spot::Outside {
                assert_eq!(
                    [result, waits(&trial, args, usize::MAX).result],
                    [Some(1); 2]
                );
                let read = trial.call((abi::SYS_READ, 9, 0), &terms, usize::MAX);
                assert_eq!((read.result, trial.text(5)), (Some(5), b"hello".to_vec()));
                assert_eq!(read.tally.left_behind, drained(&trial.own).len());
                break;
            }
            assert_eq!([tally.head, drained(&trial.own)].concat(), come);
        }
        // With any other argument it is another wait.
        for (at, other) in [[TEXT + 8, 1, 1], [8, 1, 1]][usize::from(nr != abi::SYS_POLL)]
            .into_iter()
            .enumerate()
        {
            let mut args = args;
            args[at + usize::from(at > 0 && nr != abi::SYS_POLL)] = other;
            trial.open(&terms);
            assert_eq!(waits(&trial, args, usize::MAX).result, None);
        }
    }
}

/// A short frame, one that is read in two parts, and a long one; waits and reads take turns.
#[test]
fn what_a_wait_has_seen_is_known_at_each_instruction() {
    // Single-stepping is slow, so the cases run in parallel.
    std::thread::scope(|scope| {
        for first in [0, 2, 4, 6] {
            scope.spawn(move || step_through_waits(first..first + 2));
        }
    });
}

fn step_through_waits(earlier_calls: std::ops::Range<usize>) {
    let (mut trial, mut terms) = (Trial::new(), terms(Carriage::Socket));
    terms.receives.count = 9;
    let all: Vec<u8> = (0..1100).map(|at| at as u8).collect();
    let frame = |text: &[u8]| [&head(2, 1, text.len())[..], text].concat();
    let come = [&all[..5], &all[5..20], &all[20..]].map(frame).concat();
    let described = wait(abi::SYS_EPOLL_WAIT, 7, &[(1, STUB + BOARD + record(0))]).unwrap();
    trial.board.write_all_at(&described, WAIT as u64).unwrap();
    for before in earlier_calls {
        for steps in 0.. {
            trial.other.write_all(&come).unwrap();
            trial.open(&terms);
            let mut had = Vec::new();
            let mut turn = |turn: usize, steps| {
                if turn == 2 {
                    let next = trial.make(abi::SYS_EPOLL_WAIT, [7, TEXT, 1, 0], &terms, usize::MAX);
                    assert_eq!(next.result, Some(0));
                }
                if turn.is_multiple_of(2) {
                    let outcome = trial.make(abi::SYS_EPOLL_WAIT, [7, TEXT, 1, 0], &terms, steps);
                    assert_ne!(outcome.result, Some(0));
                    return outcome;
                }
                let outcome = trial.call((abi::SYS_READV, 9, 0), &terms, steps);
                had.extend(trial.text(outcome.result.unwrap_or(0) as usize));
                outcome
            };
            (0..before).for_each(|at| assert!(turn(at, usize::MAX).result.is_some()));
            let Outcome { spot, tally, .. } = turn(before, steps);
            let (at, len) = tally.taken;
            let taken = mem::read_vec(trial.child.pid(), at, len).unwrap_or_default();
            let rest = [
                tally.head,
                taken,
                drained(&trial.own).split_off(tally.left_behind),
            ];
            assert!([&had[..], &texts(&rest.concat())].concat() == all);
            assert_eq!(tally.text, had.len() as u64);
            if spot == Spot::Outside {
                assert_eq!(tally.left_behind > 0, before == 1);
                break;
            }
        }
    }
}

/// Nobody renews terms here.
#[test]
fn all_else_is_left_to_the_host() {
    let (mut trial, plain) = (Trial::new(), terms(Carriage::Messages));
    let (read, write) = (abi::SYS_READ, abi::SYS_WRITE);
    // Another word, an empty message, one that does not fit.
    for head in [head(4, 0, 1), head(2, 1, 0), head(2, 1, 10)] {
        trial.other.write_all(&head).unwrap();
        trial.open(&plain);
        let outcome = trial.call((read, 9, 0), &plain, usize::MAX);
        assert_eq!((outcome.result, outcome.tally.head), (None, head));
    }
    let (sends, receives) = (Frames::up_to(0, 1 << 16), Frames::up_to(2, 0));
    let closed = Terms {
        sends,
        receives,
        ..plain
    };
    for (call, terms) in [
        ((read, 9, 0), closed),
        ((write, 9, 0), closed),
        ((read, 0, 0), plain),
        ((read, usize::MAX, 0), plain),
        ((write, 0, 0), plain),
        ((write, (1 << 16) - HEAD_LEN + 1, 0), plain),
        ((abi::SYS_LSEEK, 1, 0), terms(Carriage::Socket)),
        ((abi::SYS_SENDTO, 1, 0), terms(Carriage::Pipe)),
        ((abi::SYS_SENDMSG, 2, 0), terms(Carriage::Pipe)),
        (
            (abi::SYS_SENDMSG, 2, libc::MSG_OOB as u64),
            terms(Carriage::Socket),
        ),
        (
            (abi::SYS_RECVFROM, 1, libc::MSG_PEEK as u64),
            terms(Carriage::Socket),
        ),
    ] {
        trial.open(&terms);
        let Outcome { result, tally, .. } = trial.call(call, &terms, usize::MAX);
        assert_eq!((result, tally.sent.count, tally.head.len()), (None, 0, 0));
    }
    // With an address, or with control data.
    for message in [[TEXT, 16, PARTS, 3, 0, 0], [0, 0, PARTS, 3, TEXT, 24]] {
        let (message, terms) = (message.map(u64::to_le_bytes), terms(Carriage::Socket));
        mem::write_all(trial.child.pid(), MESSAGE, message.as_flattened()).unwrap();
        trial.open(&terms);
        let outcome = trial.make(abi::SYS_SENDMSG, [0, MESSAGE, 0, 0], &terms, usize::MAX);
        assert_eq!(outcome.result, None);
    }
    assert!(drained(&trial.other).is_empty());
}

#[test]
fn a_board_of_nonsense_harms_nobody() {
    let (terms, mut seed) = (terms(Carriage::Pipe), 1u64);
    for _ in 0..20_000 {
        let word = |_| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let words = [
                0,
                0,
                0,
                seed >> 58,
                1 << 32 | seed >> 58,
                seed >> 32,
                seed,
                !0,
            ];
            words[(seed >> 20) as usize % words.len()].to_le_bytes()
        };
        let mut snapshot = Snapshot((0..record(1) / 8).flat_map(word).collect());
        let mut regs = Regs {
            r9: record(0),
            ..Regs::default()
        };
        snapshot.put_aside(&mut regs, Spot::Called, 0);
        if let Some(tally) = snapshot.tally(0, &terms) {
            assert!(tally.unsent <= tally.sent.bytes && tally.sent.bytes <= terms.sends.bytes);
            assert!(tally.taken.1 as u64 <= LONGEST && tally.frames <= 2);
        }
    }
}
