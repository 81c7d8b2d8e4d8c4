//! Accounts of remote CPU time, in nanoseconds. This module does no I/O.

use std::collections::{HashMap, VecDeque};

use crate::image::MAX_THREADS;
use crate::sys::cpu_time::CpuTime;
use crate::sys::ids::Pid;
use crate::wire::system_time::{self, UNREPORTED};

/// How many reaped children are remembered for a parent that is about to ask.
const MAX_REAPED: usize = 64;

/// About 36 years. Values from hosts are not trusted.
const MAX_NS: u64 = 1 << 60;
const MAX_KB: u64 = 1 << 47;

/// A process that has been remote, or an ancestor of one.
#[derive(Debug)]
pub struct Account {
    /// Start time, as in `/proc/PID/stat`.
    pub start_time: u64,
    pub parent: Pid,
    /// The time of the process itself, and of the children that it has reaped.
    own: u64,
    children: u64,
    /// It is remote, or its last host has not sent the final report.
    pub awaits_report: bool,
    /// It has exited; it may be a zombie.
    pub exited: bool,
    /// Page faults of the parent's waited-for children when this process was last seen alive.
    pub parent_child_faults: u64,
    /// The time of each thread that existed at the last return.
    threads: Vec<(Pid, u64)>,
    /// The peak resident sizes on remote nodes, in KiB.
    own_peak: u64,
    children_peak: u64,
    /// With their time and peak.
    reaped: VecDeque<(Pid, CpuTime, u64)>,
    system: SystemTimes,
}

/// The system parts of an account's totals, in nanoseconds. They can arrive before the totals.
#[derive(Debug, Default)]
struct SystemTimes {
    own: u64,
    children: u64,
    threads: HashMap<Pid, u64>,
}

impl Default for Account {
    fn default() -> Account {
        Account {
            start_time: 0,
            parent: Pid(0),
            own: 0,
            children: 0,
            awaits_report: false,
            exited: false,
            parent_child_faults: 0,
            threads: Vec::new(),
            own_peak: 0,
            children_peak: 0,
            reaped: VecDeque::new(),
            system: SystemTimes::default(),
        }
    }
}

impl Account {
    /// The time and the peak.
    fn with_children(&self) -> (CpuTime, u64) {
        let children = CpuTime::new(self.children, self.system.children);
        let peak = self.own_peak.max(self.children_peak);
        (CpuTime::new(self.own, self.system.own) + children, peak)
    }
}

#[derive(Debug, Default)]
pub struct Ledger {
    accounts: HashMap<Pid, Account>,
}

impl Ledger {
    pub fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    pub fn get(&self, pid: impl Into<Pid>) -> Option<&Account> {
        self.accounts.get(&pid.into())
    }

    pub fn get_mut(&mut self, pid: impl Into<Pid>) -> Option<&mut Account> {
        self.accounts.get_mut(&pid.into())
    }

    /// Opens an account, replacing that of an earlier process with this pid.
    pub fn open(&mut self, pid: impl Into<Pid>, start_time: u64, parent: impl Into<Pid>) {
        let account = Account {
            start_time,
            parent: parent.into(),
            ..Account::default()
        };
        self.accounts.insert(pid.into(), account);
    }

    /// Records the total of `pid`. A smaller value is out of date.
    pub fn record(&mut self, pid: Pid, total: u64) {
        if let Some(account) = self.accounts.get_mut(&pid) {
            account.own = account.own.max(total.min(MAX_NS));
        }
    }

    /// Adds the time of reaped children.
    pub fn add_children(&mut self, pid: Pid, ns: u64) {
        if let Some(account) = self.accounts.get_mut(&pid) {
            account.children = account.children.saturating_add(ns).min(MAX_NS);
        }
    }

    /// Records peak resident sizes in KiB: of `pid`, and of the children that it has reaped.
    pub(crate) fn record_peaks(&mut self, pid: Pid, own: u64, children: u64) {
        if let Some(account) = self.accounts.get_mut(&pid) {
            account.own_peak = account.own_peak.max(own.min(MAX_KB));
            account.children_peak = account.children_peak.max(children.min(MAX_KB));
        }
    }

    /// The peaks of `pid`, and of the children that it has reaped.
    pub(crate) fn peaks(&self, pid: Pid) -> (u64, u64) {
        self.get(pid)
            .map_or((0, 0), |it| (it.own_peak, it.children_peak))
    }

    /// Records the totals of the current threads of `pid`.
    pub fn record_threads(&mut self, pid: Pid, mut threads: Vec<(Pid, u64)>) {
        let unreported = threads.pop_if(|(tid, _)| tid.0 == UNREPORTED);
        threads.truncate(MAX_THREADS);
        threads.iter_mut().for_each(|(_, ns)| *ns = MAX_NS.min(*ns));
        if let Some(account) = self.accounts.get_mut(&pid) {
            let system = &mut account.system;
            system.own = system
                .own
                .saturating_add(unreported.map_or(0, |(_, ns)| ns))
                .min(MAX_NS);
            let entry = |(tid, _): &(Pid, u64)| Some((*tid, *system.threads.get(tid)?));
            system.threads = threads.iter().filter_map(entry).collect();
            account.threads = threads;
        }
    }

    /// Records `ns` nanoseconds of system time that the host of `pid` has reported.
    pub fn record_system(&mut self, pid: Pid, of: system_time::Account, ns: u64) {
        use system_time::Account::{Child, Children, Process, Thread};
        let account = match of {
            Child(child) => self.get_mut(Pid(child)).filter(|child| child.parent == pid),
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
                if system.threads.len() < 2 * MAX_THREADS
                    || system.threads.contains_key(&Pid(tid)) =>
            {
                system.threads.insert(Pid(tid), ns);
            }
            Thread(_) => {}
        }
    }

    /// Remote system time in nanoseconds.
    pub fn system(&self, pid: Pid, of: system_time::Account) -> u64 {
        use system_time::Account::{Child, Children, Process, Thread};
        match (of, self.get(pid).map(|account| &account.system)) {
            (Child(child), _) => self.child_usage(pid, Pid(child)).0.system,
            (Process, Some(system)) => system.own,
            (Children, Some(system)) => system.children,
            (Thread(tid), Some(system)) => system.threads.get(&Pid(tid)).copied().unwrap_or(0),
            (_, None) => 0,
        }
    }

    pub fn threads<P: Into<Pid> + From<Pid>>(&self, pid: P) -> Vec<(P, u64)> {
        let threads = self
            .get(pid)
            .into_iter()
            .flat_map(|account| &account.threads);
        threads.map(|&(tid, ns)| (tid.into(), ns)).collect()
    }

    pub fn of_thread(&self, pid: impl Into<Pid>, tid: impl Into<Pid>) -> u64 {
        let tid = tid.into();
        let threads = self
            .accounts
            .get(&pid.into())
            .map(|account| &account.threads);
        let mut threads = threads.into_iter().flatten();
        threads
            .find(|(thread, _)| *thread == tid)
            .map_or(0, |(_, ns)| *ns)
    }

    pub fn own(&self, pid: impl Into<Pid>) -> u64 {
        self.accounts
            .get(&pid.into())
            .map_or(0, |account| account.own)
    }

    pub fn children(&self, pid: impl Into<Pid>) -> u64 {
        self.accounts
            .get(&pid.into())
            .map_or(0, |account| account.children)
    }

    /// The time of a child and its descendants, also just after it was reaped.
    pub fn of_child(&self, parent: impl Into<Pid>, child: impl Into<Pid>) -> u64 {
        let parent = parent.into();
        let child = child.into();
        self.child_usage(parent, child).0.total()
    }

    /// The same with its peak.
    pub(crate) fn child_usage(&self, parent: Pid, child: Pid) -> (CpuTime, u64) {
        if let Some(account) = self.accounts.get(&child)
            && account.parent == parent
        {
            return account.with_children();
        }
        let reaped = self
            .accounts
            .get(&parent)
            .map(|account| account.reaped.iter().rev());
        reaped
            .into_iter()
            .flatten()
            .find(|(pid, ..)| *pid == child)
            .map_or(Default::default(), |(_, time, peak)| (*time, *peak))
    }

    pub fn children_of<P: Into<Pid> + From<Pid>>(
        &self,
        pid: P,
    ) -> impl Iterator<Item = (P, &Account)> {
        let pid: Pid = pid.into();
        self.accounts
            .iter()
            .filter(move |(_, account)| account.parent == pid)
            .map(|(pid, account)| (P::from(*pid), account))
    }

    /// Whether all reports for a process and its exited descendants have arrived.
    pub fn has_all_reports(&self, pid: Pid) -> bool {
        let mut unvisited = vec![pid];
        // A reused pid could form a cycle.
        for _ in 0..self.accounts.len() {
            let Some(at) = unvisited.pop() else {
                return true;
            };
            match self.accounts.get(&at) {
                Some(account) if account.awaits_report => return false,
                _ => unvisited.extend(self.exited_children(at)),
            }
        }
        unvisited.is_empty()
    }

    /// Exited children whose accounts are still open.
    pub fn exited_children(&self, pid: Pid) -> impl Iterator<Item = Pid> {
        self.children_of(pid)
            .filter(|(_, account)| account.exited)
            .map(|(child, _)| child)
    }

    /// Exited processes whose accounts are still open, children first.
    pub fn exited(&self) -> Vec<Pid> {
        let mut exited: Vec<Pid> = self
            .accounts
            .iter()
            .filter(|(_, account)| account.exited)
            .map(|(pid, _)| *pid)
            .collect();
        exited.sort_by_key(|pid| std::cmp::Reverse(self.depth(*pid)));
        exited
    }

    fn depth(&self, pid: Pid) -> usize {
        // A reused pid could form a cycle.
        let ancestors = std::iter::successors(self.accounts.get(&pid), |account| {
            self.accounts.get(&account.parent)
        });
        ancestors.take(self.accounts.len()).count()
    }

    /// Closes an account. Its time passes to the parent if that has waited for it.
    pub fn close(&mut self, pid: impl Into<Pid>, waited_for: bool) {
        let pid = pid.into();
        let Some(closed) = self.accounts.remove(&pid) else {
            return;
        };
        let (time, peak) = closed.with_children();
        if let Some(parent) = self.accounts.get_mut(&closed.parent)
            && waited_for
        {
            parent.children = (parent.children + time.total()).min(MAX_NS);
            parent.system.children = (parent.system.children + time.system).min(MAX_NS);
            parent.children_peak = parent.children_peak.max(peak);
            parent.reaped.push_back((pid, time, peak));
            if parent.reaped.len() > MAX_REAPED {
                parent.reaped.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn family() -> Ledger {
        let mut ledger = Ledger::default();
        ledger.open(Pid(1), 10, Pid(0));
        ledger.open(Pid(2), 20, Pid(1));
        ledger.open(Pid(3), 30, Pid(2));
        ledger.record(Pid(2), 5);
        ledger.record(Pid(3), 7);
        ledger
    }

    #[test]
    fn time_passes_to_parents_that_wait() {
        let mut ledger = family();
        assert_eq!(
            (
                ledger.own(Pid(2)),
                ledger.children(Pid(2)),
                ledger.of_child(Pid(2), Pid(3))
            ),
            (5, 0, 7)
        );
        ledger.close(Pid(3), true);
        assert_eq!(
            (
                ledger.children(Pid(2)),
                ledger.of_child(Pid(2), Pid(3)),
                ledger.of_child(Pid(1), Pid(2))
            ),
            (7, 7, 12)
        );
        ledger.close(Pid(2), true);
        assert_eq!(
            (
                ledger.children(Pid(1)),
                ledger.of_child(Pid(1), Pid(2)),
                ledger.of_child(Pid(1), Pid(3))
            ),
            (12, 12, 0)
        );
    }

    #[test]
    fn system_time_passes_to_the_parent_and_stays_within_the_total() {
        use system_time::Account::{Child, Children, Process};
        let mut ledger = family();
        ledger.record_system(Pid(3), Process, 2);
        ledger.record_threads(Pid(3), vec![(Pid(3), 7), (Pid(UNREPORTED), 1)]);
        assert_eq!(ledger.threads(Pid(3)), [(Pid(3), 7)]);
        // Only the parent may report for a child.
        ledger.record_system(Pid(1), Child(3), 6);
        ledger.close(Pid(3), true);
        assert_eq!(ledger.system(Pid(2), Child(3)), 3);
        ledger.record_system(Pid(2), Process, u64::MAX);
        ledger.close(Pid(2), true);
        assert_eq!(ledger.system(Pid(1), Children), 8);
    }

    #[test]
    fn automatically_reaped_children_are_not_counted() {
        let mut ledger = family();
        ledger.close(Pid(3), false);
        ledger.close(Pid(2), true);
        assert_eq!(ledger.children(Pid(1)), 5);
    }

    #[test]
    fn exited_children_come_before_their_parents() {
        let mut ledger = family();
        for pid in [1, 2, 3].map(Pid) {
            ledger.get_mut(pid).unwrap().exited = true;
        }
        assert_eq!(ledger.exited(), [3, 2, 1].map(Pid));
    }

    #[test]
    fn reports_of_exited_descendants_are_awaited() {
        let mut ledger = family();
        ledger.get_mut(Pid(3)).unwrap().exited = true;
        assert!(ledger.has_all_reports(Pid(1)));
        ledger.get_mut(Pid(3)).unwrap().awaits_report = true;
        assert!(!ledger.has_all_reports(Pid(2)) && ledger.has_all_reports(Pid(1)));
        ledger.get_mut(Pid(2)).unwrap().exited = true;
        assert!(!ledger.has_all_reports(Pid(1)));
    }

    #[test]
    fn thread_times_are_replaced_and_bounded() {
        let mut ledger = family();
        ledger.record_threads(Pid(3), vec![(Pid(3), 4), (Pid(33), u64::MAX)]);
        assert_eq!(
            (
                ledger.of_thread(Pid(3), Pid(3)),
                ledger.of_thread(Pid(2), Pid(3))
            ),
            (4, 0)
        );
        assert_eq!(ledger.threads(Pid(3)), [(Pid(3), 4), (Pid(33), MAX_NS)]);
        ledger.record_threads(Pid(3), vec![(Pid(34), 1); MAX_THREADS + 1]);
        assert_eq!(ledger.of_thread(Pid(3), Pid(3)), 0);
        assert_eq!(ledger.threads(Pid(3)).len(), MAX_THREADS);
    }

    #[test]
    fn old_reports_change_nothing() {
        let mut ledger = family();
        ledger.record(Pid(2), 4);
        assert_eq!(ledger.own(Pid(2)), 5);
    }
}
