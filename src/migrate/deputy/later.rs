//! Calls for whose results nobody waits: they are made before the next one, and by the same request if that can be. Behind them, home closes what it has
//! opened in vain.

use std::time::{Duration, Instant};

use crate::sys::abi;

/// They are made after this time even if there is no other.
const PATIENCE: Duration = Duration::from_millis(10);
/// More are not kept.
const MANY: usize = 64;

/// What is still to be made.
#[derive(Debug, Default)]
pub(super) struct Later {
    calls: Vec<(u64, [u64; 6])>,
    /// Descriptors that the program does not know of.
    spares: Vec<i32>,
    /// Of the first of them.
    due: Option<Instant>,
}

impl Later {
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty() && self.spares.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.calls.len() + self.spares.len()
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
        let at = self.spares.iter().position(|other| *other == number);
        let was_spare = at.map(|at| self.spares.remove(at)).is_some();
        if spare == number {
            return;
        }
        if was_spare {
            self.calls.push(closing(number as u64));
        }
        let args = [spare as u64, number as u64, cloexec, 0, 0, 0];
        self.calls.push((abi::SYS_DUP3, args));
    }

    /// The program closes a descriptor. If it has just been given that, there is nothing to be done.
    pub(super) fn close(&mut self, fd: u64) -> bool {
        let given = |(nr, args): &(u64, [u64; 6])| *nr == abi::SYS_DUP3 && args[1] == fd;
        match self.calls.last().is_some_and(given) {
            true => self.calls.pop().is_some(),
            false => {
                let (nr, args) = closing(fd);
                self.add(nr, args)
            }
        }
    }

    /// Adds one; false: there are many now.
    pub(super) fn add(&mut self, nr: u64, args: [u64; 6]) -> bool {
        self.begin();
        self.calls.push((nr, args));
        self.calls.len() < MANY
    }

    fn begin(&mut self) {
        if self.is_empty() {
            self.due = Some(Instant::now() + PATIENCE);
        }
    }

    /// When they are to be made at last.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| !self.is_empty())
    }

    /// Takes them, for a longer list.
    pub(super) fn take(&mut self) -> Vec<(u64, [u64; 6])> {
        let mut calls = std::mem::take(&mut self.calls);
        calls.extend(self.spares.drain(..).map(|fd| closing(fd as u64)));
        calls
    }
}

fn closing(fd: u64) -> (u64, [u64; 6]) {
    (abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0])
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
}
