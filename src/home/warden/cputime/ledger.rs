//! Accounts of remote CPU time, in nanoseconds. This module does no I/O.

use std::collections::{HashMap, VecDeque};

use crate::image::MAX_THREADS;
use crate::sys::cpu_time::CpuTime;
use crate::wire::system_time::{self, UNREPORTED};

/// How many reaped children are remembered for a parent that is about to ask.
const REMEMBERED: usize = 64;

/// About 36 years. Values from hosts are not trusted.
const MAX_NS: u64 = 1 << 60;

/// A process that has been remote, or an ancestor of one.
#[derive(Debug, Default)]
pub struct Account {
    /// Start time, as in `/proc/PID/stat`.
    pub born: u64,
    pub parent: i32,
    /// The time of the process itself, and of the children that it has reaped.
    own: u64,
    children: u64,
    /// It is remote, or its last host has not sent the final report.
    pub away: bool,
    /// It has ended; it may be a zombie.
    pub ended: bool,
    /// Page faults of the parent's waited-for children when this process was last seen alive.
    pub faults: u64,
    /// The time of each thread that existed at the last return.
    threads: Vec<(i32, u64)>,
    settled: VecDeque<(i32, CpuTime)>,
    system: SystemTimes,
}

/// The system parts of an account's totals, in nanoseconds. They can arrive before the totals.
#[derive(Debug, Default)]
struct SystemTimes {
    own: u64,
    children: u64,
    threads: HashMap<i32, u64>,
}

impl Account {
    fn with_children(&self) -> CpuTime {
        CpuTime::new(self.own, self.system.own) + CpuTime::new(self.children, self.system.children)
    }
}

#[derive(Debug, Default)]
pub struct Ledger {
    accounts: HashMap<i32, Account>,
}

impl Ledger {
    pub fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    pub fn get(&self, pid: i32) -> Option<&Account> {
        self.accounts.get(&pid)
    }

    pub fn get_mut(&mut self, pid: i32) -> Option<&mut Account> {
        self.accounts.get_mut(&pid)
    }

    /// Opens an account, replacing that of an earlier process with this pid.
    pub fn open(&mut self, pid: i32, born: u64, parent: i32) {
        self.accounts.insert(
            pid,
            Account {
                born,
                parent,
                ..Account::default()
            },
        );
    }

    /// Records the total of `pid`. A smaller value is out of date.
    pub fn used(&mut self, pid: i32, total: u64) {
        if let Some(account) = self.accounts.get_mut(&pid) {
            account.own = account.own.max(total.min(MAX_NS));
        }
    }

    /// Adds the time of reaped children.
    pub fn used_by_children(&mut self, pid: i32, ns: u64) {
        if let Some(account) = self.accounts.get_mut(&pid) {
            account.children = account.children.saturating_add(ns).min(MAX_NS);
        }
    }

    /// Records the totals of the current threads of `pid`.
    pub fn used_by_threads(&mut self, pid: i32, mut threads: Vec<(i32, u64)>) {
        let unreported = threads.pop_if(|(tid, _)| *tid == UNREPORTED);
        threads.truncate(MAX_THREADS);
        threads.iter_mut().for_each(|(_, ns)| *ns = MAX_NS.min(*ns));
        if let Some(account) = self.accounts.get_mut(&pid) {
            let system = &mut account.system;
            system.own = system
                .own
                .saturating_add(unreported.map_or(0, |(_, ns)| ns))
                .min(MAX_NS);
            let kept = |(tid, _): &(i32, u64)| Some((*tid, *system.threads.get(tid)?));
            system.threads = threads.iter().filter_map(kept).collect();
            account.threads = threads;
        }
    }

    /// Records `ns` nanoseconds of system time that the host of `pid` has reported.
    pub fn record_system(&mut self, pid: i32, of: system_time::Account, ns: u64) {
        use system_time::Account::{Child, Children, Process, Thread};
        let account = match of {
            Child(child) => self.get_mut(child).filter(|child| child.parent == pid),
            _ => self.get_mut(pid),
        };
        let Some(Account { system, .. }) = account else {
            return;
        };
        let ns = ns.min(MAX_NS);
        match of {
            Process | Child(_) => system.own = ns,
            Children => system.children = (system.children + ns).min(MAX_NS),
            // Threads that have exited are removed only when the process returns home.
            Thread(tid)
                if system.threads.len() < 2 * MAX_THREADS || system.threads.contains_key(&tid) =>
            {
                system.threads.insert(tid, ns);
            }
            Thread(_) => {}
        }
    }

    /// Remote system time in nanoseconds.
    pub fn system(&self, pid: i32, of: system_time::Account) -> u64 {
        use system_time::Account::{Child, Children, Process, Thread};
        match (of, self.get(pid).map(|account| &account.system)) {
            (Child(child), _) => self.child_time(pid, child).system,
            (Process, Some(system)) => system.own,
            (Children, Some(system)) => system.children,
            (Thread(tid), Some(system)) => system.threads.get(&tid).copied().unwrap_or(0),
            (_, None) => 0,
        }
    }

    pub fn threads(&self, pid: i32) -> Vec<(i32, u64)> {
        let account = self.accounts.get(&pid);
        account.map_or(Vec::new(), |account| account.threads.clone())
    }

    pub fn of_thread(&self, pid: i32, tid: i32) -> u64 {
        let threads = self.accounts.get(&pid).map(|account| &account.threads);
        let mut threads = threads.into_iter().flatten();
        threads
            .find(|(thread, _)| *thread == tid)
            .map_or(0, |(_, ns)| *ns)
    }

    pub fn own(&self, pid: i32) -> u64 {
        self.accounts.get(&pid).map_or(0, |account| account.own)
    }

    pub fn children(&self, pid: i32) -> u64 {
        self.accounts
            .get(&pid)
            .map_or(0, |account| account.children)
    }

    /// The time of a child and its descendants, also just after it was reaped.
    pub fn of_child(&self, parent: i32, child: i32) -> u64 {
        self.child_time(parent, child).total()
    }

    fn child_time(&self, parent: i32, child: i32) -> CpuTime {
        if let Some(account) = self.accounts.get(&child)
            && account.parent == parent
        {
            return account.with_children();
        }
        let settled = self
            .accounts
            .get(&parent)
            .map(|account| account.settled.iter().rev());
        settled
            .into_iter()
            .flatten()
            .find(|(pid, _)| *pid == child)
            .map_or(CpuTime::default(), |(_, time)| *time)
    }

    pub fn children_of(&self, pid: i32) -> impl Iterator<Item = (i32, &Account)> {
        self.accounts
            .iter()
            .filter(move |(_, account)| account.parent == pid)
            .map(|(pid, account)| (*pid, account))
    }

    /// Whether all reports for a process and its exited descendants have arrived.
    pub fn is_told(&self, pid: i32) -> bool {
        let mut line = vec![pid];
        // A reused pid could form a cycle.
        for _ in 0..self.accounts.len() {
            let Some(at) = line.pop() else { return true };
            match self.accounts.get(&at) {
                Some(account) if account.away => return false,
                _ => line.extend(self.ended_children(at)),
            }
        }
        line.is_empty()
    }

    /// Exited children whose accounts are still open.
    pub fn ended_children(&self, pid: i32) -> impl Iterator<Item = i32> {
        self.children_of(pid)
            .filter(|(_, account)| account.ended)
            .map(|(child, _)| child)
    }

    /// Exited processes whose accounts are still open, children first.
    pub fn ended(&self) -> Vec<i32> {
        let mut ended: Vec<i32> = self
            .accounts
            .iter()
            .filter(|(_, account)| account.ended)
            .map(|(pid, _)| *pid)
            .collect();
        ended.sort_by_key(|pid| std::cmp::Reverse(self.depth(*pid)));
        ended
    }

    fn depth(&self, pid: i32) -> usize {
        // A reused pid could form a cycle.
        let line = std::iter::successors(self.accounts.get(&pid), |account| {
            self.accounts.get(&account.parent)
        });
        line.take(self.accounts.len()).count()
    }

    /// Closes an account. Its time passes to the parent if that has waited for it.
    pub fn close(&mut self, pid: i32, waited_for: bool) {
        let Some(gone) = self.accounts.remove(&pid) else {
            return;
        };
        let time = gone.with_children();
        if let Some(parent) = self.accounts.get_mut(&gone.parent)
            && waited_for
        {
            parent.children = (parent.children + time.total()).min(MAX_NS);
            parent.system.children = (parent.system.children + time.system).min(MAX_NS);
            parent.settled.push_back((pid, time));
            if parent.settled.len() > REMEMBERED {
                parent.settled.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn family() -> Ledger {
        let mut ledger = Ledger::default();
        ledger.open(1, 10, 0);
        ledger.open(2, 20, 1);
        ledger.open(3, 30, 2);
        ledger.used(2, 5);
        ledger.used(3, 7);
        ledger
    }

    #[test]
    fn time_goes_up_the_line_as_parents_wait() {
        let mut ledger = family();
        assert_eq!(
            (ledger.own(2), ledger.children(2), ledger.of_child(2, 3)),
            (5, 0, 7)
        );
        ledger.close(3, true);
        assert_eq!(
            (
                ledger.children(2),
                ledger.of_child(2, 3),
                ledger.of_child(1, 2)
            ),
            (7, 7, 12)
        );
        ledger.close(2, true);
        assert_eq!(
            (
                ledger.children(1),
                ledger.of_child(1, 2),
                ledger.of_child(1, 3)
            ),
            (12, 12, 0)
        );
    }

    #[test]
    fn system_time_passes_to_the_parent_and_stays_within_the_total() {
        use system_time::Account::{Child, Children, Process};
        let mut ledger = family();
        ledger.record_system(3, Process, 2);
        ledger.used_by_threads(3, vec![(3, 7), (UNREPORTED, 1)]);
        assert_eq!(ledger.threads(3), [(3, 7)]);
        // Only the parent may report for a child.
        ledger.record_system(1, Child(3), 6);
        ledger.close(3, true);
        assert_eq!(ledger.system(2, Child(3)), 3);
        ledger.record_system(2, Process, u64::MAX);
        ledger.close(2, true);
        assert_eq!(ledger.system(1, Children), 8);
    }

    #[test]
    fn nobodys_children_are_not_counted() {
        let mut ledger = family();
        ledger.close(3, false);
        ledger.close(2, true);
        assert_eq!(ledger.children(1), 5);
    }

    #[test]
    fn ended_children_come_before_their_parents() {
        let mut ledger = family();
        for pid in [1, 2, 3] {
            ledger.get_mut(pid).unwrap().ended = true;
        }
        assert_eq!(ledger.ended(), [3, 2, 1]);
    }

    #[test]
    fn a_grandchilds_last_word_is_missed() {
        let mut ledger = family();
        ledger.get_mut(3).unwrap().ended = true;
        assert!(ledger.is_told(1));
        ledger.get_mut(3).unwrap().away = true;
        assert!(!ledger.is_told(2) && ledger.is_told(1));
        ledger.get_mut(2).unwrap().ended = true;
        assert!(!ledger.is_told(1));
    }

    #[test]
    fn threads_are_counted_as_they_last_came() {
        let mut ledger = family();
        ledger.used_by_threads(3, vec![(3, 4), (33, u64::MAX)]);
        assert_eq!((ledger.of_thread(3, 3), ledger.of_thread(2, 3)), (4, 0));
        assert_eq!(ledger.threads(3), [(3, 4), (33, MAX_NS)]);
        ledger.used_by_threads(3, vec![(34, 1); MAX_THREADS + 1]);
        assert_eq!(ledger.of_thread(3, 3), 0);
        assert_eq!(ledger.threads(3).len(), MAX_THREADS);
    }

    #[test]
    fn old_reports_change_nothing() {
        let mut ledger = family();
        ledger.used(2, 4);
        assert_eq!(ledger.own(2), 5);
    }
}
