//! Calls for whose results nobody waits: they are made before the next one, and by the same request if that can be. Behind them, home closes what it has
//! opened in vain.

use std::time::{Duration, Instant};

use crate::sys::abi;

/// They are made after this time even if there is no other.
const PATIENCE: Duration = Duration::from_millis(10);
/// The same for those that others may be waiting for.
const LAG: Duration = Duration::from_millis(2);
/// More are not kept.
const MANY: usize = 384;

/// A call that is still to be made.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Left {
    pub nr: u64,
    pub args: [u64; 6],
    /// An argument, and the bytes to which it is to point.
    pub input: Option<(usize, Vec<u8>)>,
}

impl Left {
    pub(super) fn plain(nr: u64, args: [u64; 6]) -> Left {
        let input = None;
        Left { nr, args, input }
    }

    /// The descriptor whose position it sets, whatever that was.
    fn seeks(&self) -> Option<u64> {
        (self.nr == abi::SYS_LSEEK && self.args[2] == abi::SEEK_SET).then_some(self.args[0])
    }
}

/// What is still to be made.
#[derive(Debug, Default)]
pub(super) struct Later {
    calls: Vec<Left>,
    /// Descriptors that the program does not know of.
    spares: Vec<i32>,
    /// Of the first of them.
    due: Option<Instant>,
    /// `PATIENCE` starts no earlier than this.
    pub(super) held_until: Option<Instant>,
}

impl Later {
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty() && self.spares.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.calls.len() + self.spares.len()
    }

    pub(super) fn has_mapping(&self) -> bool {
        self.calls.iter().any(|call| call.nr == abi::SYS_MMAP)
    }

    /// Home has opened these.
    pub(super) fn spare(&mut self, fds: Vec<i32>) {
        self.begin();
        self.spares = fds;
    }

    /// Whether a descriptor is one of them still.
    pub(super) fn has_spare(&self, fd: i32) -> bool {
        self.spares.contains(&fd)
    }

    /// The program has what is behind one of them by this number, which may be another one's.
    pub(super) fn give(&mut self, spare: i32, number: i32, cloexec: u64) {
        self.begin();
        let at = self.spares.iter().position(|other| *other == number);
        let was_spare = at.map(|at| self.spares.remove(at)).is_some();
        if spare == number {
            return;
        }
        if was_spare {
            self.calls.push(closing(number as u64));
        }
        let args = [spare as u64, number as u64, cloexec, 0, 0, 0];
        self.calls.push(Left::plain(abi::SYS_DUP3, args));
    }

    /// The program closes a descriptor. If it has just been given that, there is nothing to be done.
    pub(super) fn close(&mut self, fd: u64) -> bool {
        let given = |call: &Left| call.nr == abi::SYS_DUP3 && call.args[1] == fd;
        match self.calls.last().is_some_and(given) {
            true => self.calls.pop().is_some(),
            false => self.add(closing(fd)),
        }
    }

    /// Adds an open that yields `fd`, of the first of two paths that works. `fd` and `next` must be the
    /// lowest free numbers, and closing the file must have no effect.
    pub(super) fn open(&mut self, paths: [Vec<u8>; 2], flags: u64, [fd, next]: [u64; 2]) -> bool {
        self.begin();
        // The second path may lead to a FIFO by now.
        let extras = [0, abi::O_NONBLOCK | abi::O_NOCTTY];
        for (mut path, extra) in paths.into_iter().zip(extras) {
            path.push(0);
            self.calls.push(Left {
                nr: abi::SYS_OPEN,
                args: [0, flags | extra, 0, 0, 0, fd],
                input: Some((0, path)),
            });
        }
        self.calls.push(closing(next));
        // If both have failed, this keeps a later open from taking the number. Its use fails with `EBADF`.
        self.calls.push(Left {
            nr: abi::SYS_OPEN,
            args: [0, abi::O_PATH | flags & libc::O_CLOEXEC as u64, 0, 0, 0, 0],
            input: Some((0, b"/\0".to_vec())),
        });
        self.calls.push(closing(next));
        self.push(Left::plain(
            abi::SYS_FCNTL,
            [fd, abi::F_SETFL, flags, 0, 0, 0],
        ))
    }

    /// Withdraws the [`Later::open`] of `fd` if nothing but a seek has followed it.
    pub(super) fn cancel_open(&mut self, fd: u64) -> bool {
        const CALLS: usize = 6;
        let seeks = self.calls.last().and_then(Left::seeks) == Some(fd);
        let is_it = |call: &Left| (call.nr, call.args[5]) == (abi::SYS_OPEN, fd);
        let start = self.calls.len().checked_sub(CALLS + usize::from(seeks));
        let start = start.filter(|it| self.calls[*it..][..2].iter().all(is_it));
        start.map(|it| self.calls.truncate(it)).is_some()
    }

    /// Adds one; false: there are many now.
    pub(super) fn add(&mut self, call: Left) -> bool {
        self.begin();
        self.push(call)
    }

    /// The same for one that others may be waiting for, and that may use any number of a descriptor.
    pub(super) fn add_soon(&mut self, call: Left) -> bool {
        self.begin();
        self.close_spares();
        self.due = self.due.min(Some(Instant::now() + LAG));
        self.push(call)
    }

    pub(super) fn cancel_seek(&mut self, fd: u64) -> bool {
        let index = self.calls.iter().rposition(|call| call.seeks() == Some(fd));
        index.map(|index| self.calls.remove(index)).is_some()
    }

    fn push(&mut self, call: Left) -> bool {
        if call.seeks().is_some() && self.calls.last().and_then(Left::seeks) == call.seeks() {
            self.calls.pop();
        }
        self.calls.push(call);
        self.calls.len() < MANY
    }

    fn close_spares(&mut self) {
        let spares = self.spares.drain(..);
        self.calls.extend(spares.map(|fd| closing(fd as u64)));
    }

    fn begin(&mut self) {
        if self.is_empty() {
            self.due = self
                .held_until
                .max(Some(Instant::now()))
                .map(|start| start + PATIENCE);
        }
    }

    /// When they are to be made at last.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| !self.is_empty())
    }

    /// Takes them, for a longer list.
    pub(super) fn take(&mut self) -> Vec<Left> {
        self.close_spares();
        self.held_until = None;
        std::mem::take(&mut self.calls)
    }
}

fn closing(fd: u64) -> Left {
    Left::plain(abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_due_when_nothing_is_left() {
        let mut later = Later::default();
        later.spare(vec![5]);
        assert!(later.due().is_some());
        later.give(5, 5, 0);
        assert!(later.is_empty() && later.due().is_none());
        later.spare(vec![6]);
        later.give(6, 4, 0);
        assert!(later.close(4));
        assert_eq!(later.take(), [closing(6)]);
        assert!(later.due().is_none());
    }

    #[test]
    fn a_syscall_for_which_others_may_wait_is_not_held() {
        let mut later = Later {
            held_until: Some(Instant::now() + Duration::from_secs(3600)),
            ..Later::default()
        };
        later.spare(vec![5]);
        assert!(later.due() > later.held_until);
        later.add_soon(closing(3));
        assert!(later.due() < later.held_until);
    }

    #[test]
    fn a_number_is_free_before_the_program_takes_it() {
        let copy = || Left::plain(abi::SYS_DUP2, [3, 5, 0, 0, 0, 0]);
        let seek = |fd, to| Left::plain(abi::SYS_LSEEK, [fd, to, 0, 0, 0, 0]);
        let mut later = Later::default();
        later.spare(vec![5]);
        for call in [copy(), seek(3, 1), seek(4, 2), seek(4, 3)] {
            assert!(later.add_soon(call));
        }
        assert!(!later.has_spare(5));
        assert_eq!(later.take(), [closing(5), copy(), seek(3, 1), seek(4, 3)]);
    }
}
