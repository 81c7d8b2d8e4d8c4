//! The CPU time of short-lived children, which their parent reports in batches.
//!
//! Reporting each would take as long as a subshell lives. A batch is sent when it is large enough,
//! before anyone asks for it, and before the parent migrates, calls exec or exits.

use std::sync::{Arc, Mutex, Weak};

use crate::guest::host::lock;
use crate::sys::cpu_time::CpuTime;
use crate::sys::ids::Pid;
use crate::syscall::fork::{CLONE_PARENT, Fork};

/// Bounds one child's time and a batch, and so what is lost if the parent is killed.
const MAX_NS: u64 = 10_000_000;
const MAX_ZOMBIES: usize = 64;

/// What one or more processes have used.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Used {
    pub time: CpuTime,
    /// The largest resident size of any of them, in KiB.
    pub peak_kb: u64,
}

impl std::ops::Add for Used {
    type Output = Used;

    fn add(self, other: Used) -> Used {
        Used {
            time: self.time + other.time,
            peak_kb: self.peak_kb.max(other.peak_kb),
        }
    }
}

#[derive(Debug, Default)]
struct Batch {
    /// Further children must report for themselves.
    is_closed: bool,
    zombies: Vec<(Pid, Used)>,
    reaped: Used,
}

impl Batch {
    fn accepts(&mut self, child: Pid, used: Used) -> bool {
        let accepts =
            !self.is_closed && used.time.total() < MAX_NS && self.zombies.len() < MAX_ZOMBIES;
        if accepts {
            self.zombies.push((child, used));
        }
        accepts
    }

    fn reap(&mut self, child: Pid) {
        let its = self.zombies.extract_if(.., |(pid, _)| *pid == child);
        if let Some((_, used)) = its.last() {
            self.reaped = self.reaped + used;
        }
    }
}

#[derive(Debug, Default)]
pub struct ChildTimes {
    of_children: Option<Arc<Mutex<Batch>>>,
    parent: Weak<Mutex<Batch>>,
    is_left_with_parent: bool,
}

impl ChildTimes {
    pub fn on_fork(&self, fork: &Fork) -> ChildTimes {
        let batch = self.of_children.as_ref();
        let batch = batch.filter(|_| fork.flags & CLONE_PARENT == 0);
        ChildTimes {
            parent: batch.map(Arc::downgrade).unwrap_or_default(),
            ..ChildTimes::default()
        }
    }

    pub fn on_wait(&self, result: i64) {
        if let Some(batch) = &self.of_children {
            lock(batch).reap(Pid(result as i32));
        }
    }

    pub fn is_collecting(&self) -> bool {
        self.of_children.is_some()
    }

    pub fn start_collecting(&mut self) {
        self.of_children = Some(Arc::default());
    }

    pub fn is_report_due(&self) -> bool {
        let batch = self.of_children.as_ref();
        batch.is_some_and(|batch| lock(batch).reaped.time.total() >= MAX_NS)
    }

    /// Closes the batch. Pid 0 stands for all reaped children.
    pub fn take(&mut self) -> Vec<(Pid, Used)> {
        let Some(batch) = self.of_children.take() else {
            return Vec::new();
        };
        let mut batch = lock(&batch);
        batch.is_closed = true;
        let mut all = std::mem::take(&mut batch.zombies);
        all.extend((batch.reaped.time.total() > 0).then_some((Pid(0), batch.reaped)));
        all
    }

    /// Adds an exiting process and its reaped children to the parent's batch, if that accepts them.
    pub fn leave_with_parent(&mut self, pid: Pid, used: Used) -> bool {
        let Some(parent) = self.parent.upgrade() else {
            return false;
        };
        let mut own = self.of_children.as_deref().map(lock);
        let of_children = match &own {
            Some(batch) if !batch.zombies.is_empty() => return false,
            Some(batch) => batch.reaped,
            None => Used::default(),
        };
        self.is_left_with_parent = lock(&parent).accepts(pid, used + of_children);
        if let Some(batch) = &mut own {
            batch.is_closed = self.is_left_with_parent;
        }
        self.is_left_with_parent
    }

    pub fn is_left_with_parent(&self) -> bool {
        self.is_left_with_parent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_bounded_and_count_each_child_once() {
        let mut batch = Batch::default();
        let ns = |total| Used {
            time: CpuTime::new(total, 1),
            peak_kb: total,
        };
        assert!(
            batch.accepts(Pid(7), ns(1))
                && batch.accepts(Pid(8), ns(2))
                && batch.accepts(Pid(7), ns(4))
        );
        assert!(!batch.accepts(Pid(9), ns(MAX_NS)));
        for child in [7, 7, 9, 0].map(Pid) {
            batch.reap(child);
        }
        assert_eq!(
            (batch.reaped, &batch.zombies[..]),
            (ns(4), &[(Pid(8), ns(2))][..])
        );
        assert_eq!(
            (10..200)
                .map(Pid)
                .filter(|pid| batch.accepts(*pid, ns(1)))
                .count(),
            MAX_ZOMBIES - 1
        );
        batch.zombies.clear();
        batch.is_closed = true;
        assert!(!batch.accepts(Pid(7), ns(1)));
    }
}
