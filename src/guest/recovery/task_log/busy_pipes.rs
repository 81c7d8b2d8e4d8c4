//! Finds the inherited pipes that a process uses too often for a point each time. No I/O.
//!
//! An entry costs less than a point, but its data must be reproducible. Points therefore come first, for
//! as long as the process pays for them itself.

use std::collections::HashSet;

use crate::sys::ids::Fd;

/// The seconds that a burst may borrow for its points.
const MAX_BORROWED: f64 = 0.03;

#[derive(Default)]
pub(super) struct BusyPipes {
    /// The seconds that the process had borrowed when the burst began.
    borrowed_before: Option<f64>,
    fds: HashSet<Fd>,
}

impl BusyPipes {
    pub fn has(&self, fd: Fd) -> bool {
        self.fds.contains(&fd)
    }

    /// A transfer on `fd` gets a point. `borrowed` is the process's total, in seconds.
    pub fn on_point(&mut self, fd: Fd, borrowed: f64) {
        if borrowed > *self.borrowed_before.get_or_insert(borrowed) + MAX_BORROWED {
            self.fds.insert(fd);
        }
    }

    pub fn end_burst(&mut self) {
        *self = BusyPipes::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_is_busy_only_while_its_burst_lives_on_loans() {
        let (mut pipes, fd) = (BusyPipes::default(), Fd(1));
        let mut is_busy_at = |borrowed, is_new| {
            if is_new {
                pipes.end_burst();
            }
            pipes.on_point(fd, borrowed);
            pipes.has(fd)
        };
        assert!(!is_busy_at(1.0, true) && !is_busy_at(1.02, false));
        assert!(is_busy_at(1.04, false));
        assert!(!is_busy_at(1.04, true));
    }
}
