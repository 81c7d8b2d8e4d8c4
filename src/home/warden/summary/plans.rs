//! The tasks that a job's pools have yet to finish, as the Python hook reports them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::sys::tracked;

/// Of all pools of one process.
#[derive(Default)]
struct Plan {
    /// The tasks that were given, less the results. It is meaningless while a pool is open.
    balance: i64,
    /// The pools that do not know their number of tasks.
    open_pools: i64,
    end: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Remaining {
    pub tasks: u64,
    /// `None` until the pools have an estimate, and once that has passed.
    pub seconds: Option<f64>,
}

#[derive(Default)]
pub struct Plans(HashMap<Pid, Plan>);

impl Plans {
    pub fn add_tasks(&mut self, pid: Pid, change: i64) {
        self.update(pid, |it| it.balance = it.balance.saturating_add(change));
    }

    pub fn add_open_pools(&mut self, pid: Pid, change: i64) {
        self.update(pid, |it| {
            it.open_pools = it.open_pools.saturating_add(change)
        });
    }

    /// 0 withdraws the estimate.
    pub fn set_time_left(&mut self, pid: Pid, seconds: u32) {
        let end = (seconds > 0).then(|| Instant::now() + Duration::from_secs(seconds.into()));
        self.update(pid, |it| it.end = end);
    }

    fn update(&mut self, pid: Pid, change: impl FnOnce(&mut Plan)) {
        // This bounds the table, at a constant cost for each process.
        if self.0.len() == self.0.capacity() && !self.0.contains_key(&pid) {
            self.0.retain(|pid, _| tracked::alive(pid.0));
        }
        change(self.0.entry(pid).or_default());
    }

    /// `None` if no task is left, or if any pool does not know its number.
    pub fn remaining(&self) -> Option<Remaining> {
        let (now, mut tasks, mut seconds) = (Instant::now(), 0u64, Some(0.0f64));
        let is_busy = |it: &Plan| it.balance != 0 || it.open_pools != 0;
        for (_, plan) in (self.0.iter()).filter(|(pid, it)| is_busy(it) && tracked::alive(pid.0)) {
            // The hook of an earlier release reports only results.
            let left = u64::try_from(plan.balance).ok();
            tasks = tasks.saturating_add(left.filter(|_| plan.open_pools == 0)?);
            let time = plan.end.and_then(|it| it.checked_duration_since(now));
            seconds = seconds.zip(time).map(|(a, b)| a.max(b.as_secs_f64()));
        }
        (tasks > 0).then_some(Remaining { tasks, seconds })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_needs_that_of_every_live_pool() {
        let (own, parent) = (std::process::id(), std::os::unix::process::parent_id());
        let (own, parent, gone) = (Pid(own as i32), Pid(parent as i32), Pid(i32::MAX));
        let mut plans = Plans::default();
        let left = |it: &Plans| it.remaining().map(|it| (it.tasks, it.seconds.is_some()));
        assert_eq!(left(&plans), None);
        plans.add_tasks(own, 10);
        plans.add_open_pools(gone, 1);
        plans.set_time_left(own, 1000);
        assert_eq!(left(&plans), Some((10, true)));
        plans.add_tasks(parent, -3);
        assert_eq!(left(&plans), None);
        plans.add_open_pools(parent, 1);
        plans.add_tasks(parent, 8);
        assert_eq!(left(&plans), None);
        plans.add_open_pools(parent, -1);
        assert_eq!(left(&plans), Some((15, false)));
    }
}
