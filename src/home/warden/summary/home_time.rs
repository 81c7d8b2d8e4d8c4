//! The CPU time that a job has used on its home node.
//!
//! The kernel adds the time of a child to the parent that waits for it. For other processes, such
//! as orphans, the last sample counts. An account lasts until its process has been reaped, although
//! the warden's table may drop a zombie and add it again.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use crate::sys::ids::Pid;
use crate::sys::{procfs, tracked};

#[derive(Clone, Copy)]
pub struct Reading {
    pub pid: Pid,
    start_time: u64,
    pub parent: Pid,
    pub is_runnable: bool,
    is_zombie: bool,
    /// It is a zombie, and died of `SIGKILL`.
    pub is_killed: bool,
    pub threads: u32,
    pub own_ns: u64,
    /// Of the children that it has waited for.
    waited_ns: u64,
}

impl Reading {
    pub fn of(pid: Pid) -> Option<Reading> {
        let stat = procfs::stat(pid.0).ok()?;
        Some(Reading {
            pid,
            start_time: stat.start_time,
            parent: Pid(stat.ppid),
            is_runnable: stat.state == b'R',
            is_zombie: stat.is_over(),
            is_killed: stat.is_over() && stat.exit_status == libc::SIGKILL,
            threads: stat.threads,
            own_ns: tracked::cpu_ns(pid)?,
            waited_ns: stat.child_utime_ns + stat.child_stime_ns,
        })
    }

    /// A later reading of the same process, or `None` once that has been reaped.
    fn renewed(self) -> Option<Reading> {
        let exists = || tracked::exists_with(self.pid.0, |it| it.start_time == self.start_time);
        match Reading::of(self.pid) {
            Some(now) => (now.start_time == self.start_time).then_some(now),
            // The warden may lack an fd.
            None => exists().then_some(self),
        }
    }

    pub fn total_ns(&self) -> u64 {
        self.own_ns + self.waited_ns
    }
}

struct Account {
    last: Reading,
    /// The last samples of its descendants that have exited.
    exited_ns: u64,
}

impl Account {
    fn total_ns(&self) -> u64 {
        self.last.own_ns + self.last.waited_ns.max(self.exited_ns)
    }
}

pub struct HomeTime {
    accounts: HashMap<Pid, Account>,
    /// Of processes that have exited and left no ancestor in the job.
    orphans_ns: u64,
    /// What the first process had used before it became the job.
    before_ns: u64,
}

impl HomeTime {
    pub fn new(root: Option<Reading>) -> HomeTime {
        let root = root.map(|last| Account {
            last,
            exited_ns: last.waited_ns,
        });
        HomeTime {
            before_ns: root.as_ref().map_or(0, Account::total_ns),
            accounts: root.into_iter().map(|it| (it.last.pid, it)).collect(),
            orphans_ns: 0,
        }
    }

    /// Takes the readings of the processes in the warden's table. Returns whether a process has exited.
    pub fn sample(&mut self, listed: &[Reading]) -> bool {
        let pids = HashSet::<_>::from_iter(listed.iter().map(|it| it.pid));
        let mut others = Vec::from_iter(self.accounts.values().map(|it| it.last));
        others.retain(|it| !pids.contains(&it.pid));
        // A child that is read before its parent could be counted in both.
        others.sort_unstable_by_key(|it| (it.start_time, it.pid));
        let (mut all, mut has_exit) = (listed.to_vec(), false);
        for (before, now) in others.into_iter().flat_map(|it| Some((it, it.renewed()?))) {
            has_exit |= now.is_zombie && !before.is_zombie;
            all.push(now);
        }
        self.update(&all) || has_exit
    }

    /// Takes the readings of all processes. Returns whether one has been reaped.
    fn update(&mut self, readings: &[Reading]) -> bool {
        let waited = |it: &HomeTime| {
            it.accounts
                .values()
                .map(|it| it.last.waited_ns)
                .sum::<u64>()
        };
        let waited_before = waited(self);
        let mut gone = std::mem::take(&mut self.accounts);
        for &last in readings {
            let is_same = gone
                .get(&last.pid)
                .is_some_and(|it| it.last.start_time == last.start_time);
            let known = is_same.then(|| gone.remove(&last.pid)).flatten();
            let exited_ns = known.map_or(0, |it| it.exited_ns);
            self.accounts.insert(last.pid, Account { last, exited_ns });
        }
        for account in gone.values() {
            // A reused pid could form a cycle.
            let lineage = std::iter::successors(Some(account), |it| gone.get(&it.last.parent));
            let oldest = lineage.take(gone.len()).last().unwrap_or(account);
            match self.accounts.get_mut(&oldest.last.parent) {
                Some(ancestor) => ancestor.exited_ns += account.total_ns(),
                None => self.orphans_ns += account.total_ns(),
            }
        }
        !gone.is_empty() || waited(self) > waited_before
    }

    pub fn total(&self) -> Duration {
        let live: u64 = self.accounts.values().map(Account::total_ns).sum();
        Duration::from_nanos((live + self.orphans_ns).saturating_sub(self.before_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(&(pid, parent, own_ns, waited_ns): &(i32, i32, u64, u64)) -> Reading {
        let (pid, parent) = (Pid(pid), Pid(parent));
        Reading {
            pid,
            start_time: 0,
            parent,
            is_runnable: false,
            is_zombie: false,
            is_killed: false,
            threads: 1,
            own_ns,
            waited_ns,
        }
    }

    #[test]
    fn each_process_counts_once_whether_or_not_it_is_waited_for() {
        let mut time = HomeTime::new(Some(reading(&(2, 1, 1, 100))));
        let mut total = |all: &[_]| {
            time.update(&Vec::from_iter(all.iter().map(reading)));
            time.total().as_nanos()
        };
        assert_eq!(
            total(&[(2, 1, 2, 100), (3, 2, 10, 0), (4, 3, 20, 0), (5, 1, 40, 0)]),
            71
        );
        assert_eq!(total(&[(2, 1, 2, 100)]), 71);
        assert_eq!(total(&[(2, 1, 2, 135)]), 76);
        assert_eq!(total(&[]), 76);
    }

    #[test]
    fn a_zombie_counts_once_however_often_it_is_listed() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = Pid(child.id() as i32);
        let zombie = loop {
            match Reading::of(pid).filter(|it| it.is_zombie) {
                Some(reading) => break reading,
                None => std::thread::yield_now(),
            }
        };
        let mut time = HomeTime::new(None);
        time.sample(&[zombie]);
        for _ in 0..10 {
            assert!(!time.sample(&[]) && !time.sample(&[zombie]));
        }
        child.wait().unwrap();
        assert!(time.sample(&[]));
        assert!(time.total().as_nanos() < u128::from(2 * zombie.total_ns()));
    }
}
