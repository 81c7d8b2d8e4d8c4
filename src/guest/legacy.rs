//! The CPU time of a child that has ended soon is a *legacy*: its parent, a guest of the same host, keeps it. To tell the warden of each would take as long
//! as a subshell lives.
//!
//! The warden is told of all at once: when they add up to something, and before anybody asks for them, or the parent leaves, executes a program or ends.

use std::sync::{Arc, Mutex, Weak};

use crate::guest::mutex::lock;
use crate::sys::cpu_time::CpuTime;
use crate::syscall::fork::{CLONE_PARENT, Fork};

/// Nanoseconds of one, and of all for which a parent has waited, before the warden hears of them. So much is lost with a parent that is killed.
const MOST: u64 = 10_000_000;
/// So many are kept of children that nobody has waited for.
const MANY: usize = 64;

/// What a parent keeps.
#[derive(Debug, Default)]
struct Kept {
    /// The warden has been told: children tell it themselves from now on.
    is_told: bool,
    /// CPU time by the number of each child that it has not waited for, and of all others together.
    ended: Vec<(i32, CpuTime)>,
    waited: CpuTime,
}

impl Kept {
    fn takes(&mut self, child: i32, time: CpuTime) -> bool {
        let takes = !self.is_told && time.total() < MOST && self.ended.len() < MANY;
        if takes {
            self.ended.push((child, time));
        }
        takes
    }

    fn has_waited_for(&mut self, child: i32) {
        let its = self.ended.extract_if(.., |(pid, _)| *pid == child);
        // Any before the last had the same number, and ended unheeded.
        if let Some((_, time)) = its.last() {
            self.waited = self.waited + time;
        }
    }
}

#[derive(Debug, Default)]
pub struct Legacies {
    of_children: Option<Arc<Mutex<Kept>>>,
    /// Where its own would be kept.
    heir: Weak<Mutex<Kept>>,
    /// It is there.
    is_left: bool,
}

impl Legacies {
    /// For a child that is made so.
    pub fn of_child(&self, asked: &Fork) -> Legacies {
        let kept = self.of_children.as_ref();
        let kept = kept.filter(|_| asked.flags & CLONE_PARENT == 0);
        Legacies {
            heir: kept.map(Arc::downgrade).unwrap_or_default(),
            ..Legacies::default()
        }
    }

    /// A `wait4` has given this.
    pub fn has_waited(&self, result: i64) {
        if let Some(kept) = &self.of_children {
            lock(kept).has_waited_for(result as i32);
        }
    }

    /// Whether it keeps those of the children that it makes now.
    pub fn are_kept(&self) -> bool {
        self.of_children.is_some()
    }

    pub fn keep(&mut self) {
        self.of_children = Some(Arc::default());
    }

    /// Whether it is time to tell the warden.
    pub fn add_up(&self) -> bool {
        let kept = self.of_children.as_ref();
        kept.is_some_and(|kept| lock(kept).waited.total() >= MOST)
    }

    /// Takes all for the warden: CPU time by the number of each child, and by 0 those of all that it has waited for.
    pub fn take(&mut self) -> Vec<(i32, CpuTime)> {
        let Some(kept) = self.of_children.take() else {
            return Vec::new();
        };
        let mut kept = lock(&kept);
        kept.is_told = true;
        let mut all = std::mem::take(&mut kept.ended);
        all.extend((kept.waited.total() > 0).then_some((0, kept.waited)));
        all
    }

    /// Process `pid` ends, having used so much: whether its parent keeps that, with what the children have used that it has waited for.
    pub fn leave(&mut self, pid: i32, time: CpuTime) -> bool {
        let Some(heir) = self.heir.upgrade() else {
            return false;
        };
        let mut own = self.of_children.as_deref().map(lock);
        let of_children = match &own {
            Some(kept) if !kept.ended.is_empty() => return false,
            Some(kept) => kept.waited,
            None => CpuTime::default(),
        };
        self.is_left = lock(&heir).takes(pid, time + of_children);
        if let Some(kept) = &mut own {
            // Children that end from now on are another one's.
            kept.is_told = self.is_left;
        }
        self.is_left
    }

    /// Whether its parent has its own.
    pub fn is_left(&self) -> bool {
        self.is_left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_little_is_kept_and_counts_once() {
        let mut kept = Kept::default();
        let ns = |total| CpuTime::new(total, 1);
        assert!(kept.takes(7, ns(1)) && kept.takes(8, ns(2)) && kept.takes(7, ns(4)));
        assert!(!kept.takes(9, ns(MOST)));
        for child in [7, 7, 9, 0] {
            kept.has_waited_for(child);
        }
        assert_eq!((kept.waited, &kept.ended[..]), (ns(4), &[(8, ns(2))][..]));
        assert_eq!(
            (10..200).filter(|pid| kept.takes(*pid, ns(1))).count(),
            MANY - 1
        );
        kept.ended.clear();
        kept.is_told = true;
        assert!(!kept.takes(7, ns(1)));
    }
}
