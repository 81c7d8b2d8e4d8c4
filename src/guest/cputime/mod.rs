//! CPU time: the only owner of it on this side.
//!
//! A process's time is the sum of its deputy's, its time on this node, and its time on earlier
//! nodes. This module reports remote time to the warden, and adds it to the results of syscalls.
//! The warden has every figure before another process can ask for it.
//!
//! A child starts from zero, and may leave its total with its parent. Exec keeps the counters and
//! drops the cache. The total migrates in the image. The peak resident size is reported with the time.

mod cache;
mod children;
mod peak;
mod query;
mod system_time;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::guest::control::cpu_limit::CountedTime;
use crate::guest::cputime::cache::TimeCache;
use crate::guest::cputime::children::{ChildTimes, Used};
use crate::guest::cputime::peak::Peak;
use crate::guest::cputime::system_time::{Reading, SystemTime};
use crate::guest::task::{Current, Task};
use crate::sys::cpu_time::CpuTime;
use crate::sys::ids::Pid;
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::tracked::CpuClock;
use crate::syscall::fork::Fork;
use crate::wire::ctl::FromHost;
use crate::wire::ctl_ext::FromHostExt;
use crate::wire::system_time::{Account, UNREPORTED};
use crate::wire::warden;

pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Exiting takes about this long, which does not justify connecting to the warden.
const NEGLIGIBLE_NS: u64 = 1_000_000;
/// The resolution of a thread's system time.
const THREAD_RESOLUTION_NS: u64 = 10_000_000;

pub struct CpuAccount {
    pid: Pid,
    clock: CpuClock,
    system: SystemTime,
    peak: Peak,
    counted: CountedTime,
    earlier_ns: u64,
    reported_ns: u64,
    report_at: Instant,
    cache: TimeCache,
    children: ChildTimes,
    /// Whether the warden accepts children's times from their parents. Shared by the host's guests.
    may_batch: Arc<OnceLock<bool>>,
}

impl CpuAccount {
    /// `vdso_offset` is the address of the word that the patched vDSO adds to the process clock.
    pub fn new(task: &Task, vdso_offset: Option<u64>) -> CpuAccount {
        CpuAccount {
            pid: task.pid(),
            system: SystemTime::default(),
            peak: Peak::new(task.pid()),
            counted: CountedTime::default(),
            clock: CpuClock::new(task.pid().0),
            earlier_ns: task.image().journey.cpu_away_ns,
            reported_ns: 0,
            report_at: Instant::now() + REPORT_INTERVAL,
            cache: TimeCache::new(task.pid(), vdso_offset),
            children: ChildTimes::default(),
            may_batch: Arc::default(),
        }
    }

    pub fn on_reuse(&self, task: &Task) -> CpuAccount {
        CpuAccount {
            may_batch: Arc::clone(&self.may_batch),
            ..CpuAccount::new(task, None)
        }
    }

    pub fn on_fork(&self, child: &Task, fork: &Fork) -> CpuAccount {
        let mut account = self.on_reuse(child);
        account.children = self.children.on_fork(fork);
        self.peak.add_child(child.home_pid(), &account.peak);
        // A vfork child must not write to its parent's vDSO.
        if !child.is_vfork_child() {
            account.cache = self.cache.on_fork(child.pid());
        }
        account
    }

    pub fn on_exec(&mut self, task: &Task) -> CpuAccount {
        CpuAccount {
            peak: self.peak.on_exec(task.pid()),
            counted: self.counted,
            reported_ns: self.reported_ns,
            report_at: self.report_at,
            system: std::mem::take(&mut self.system),
            children: std::mem::take(&mut self.children),
            ..self.on_reuse(task)
        }
    }

    /// The time on this node.
    pub fn local_ns(&self) -> u64 {
        self.clock.nanoseconds()
    }

    /// The time on all remote nodes, including this one.
    pub fn remote_ns(&self) -> u64 {
        self.earlier_ns.saturating_add(self.local_ns())
    }

    fn reading(&self) -> Reading {
        Reading {
            account: Account::Process,
            id: self.pid,
            earlier: self.earlier_ns,
            here: self.local_ns(),
        }
    }

    fn report_system_time(&mut self, current: &mut Current) -> io::Result<()> {
        let mut readings = vec![self.reading()];
        // Short programs need not pay for reading the threads' files.
        if readings[0].here >= THREAD_RESOLUTION_NS {
            readings.extend(current.threads().iter().map(Reading::of_thread));
        }
        readings
            .into_iter()
            .try_for_each(|reading| self.system.flush(reading, current.deputy()))
    }

    /// Reports what the image does not carry.
    pub fn before_migration(&mut self, current: &mut Current) -> io::Result<()> {
        // The next host's total does not say where the time was used.
        self.report(current);
        self.report_children(current)?;
        self.report_system_time(current)
    }

    fn reportable_ns(&mut self) -> u64 {
        if self.children.is_left_with_parent() {
            return 0;
        }
        // This keeps the ratio current: it cannot be sampled once a killed guest has been reaped.
        self.sample().total()
    }

    /// The time on all remote nodes. Only unreported system time counts as system time.
    fn sample(&mut self) -> CpuTime {
        let reading = self.reading();
        let total = reading.earlier.saturating_add(reading.here);
        CpuTime::new(total, self.system.unreported(reading))
    }

    pub fn deadline(&self) -> Instant {
        self.report_at
    }

    /// Sends the periodic report. Returns whether the guest has computed since the previous one.
    pub fn report_if_due(&mut self, task: &Task) -> bool {
        let before = self.reported_ns;
        if Instant::now() >= self.report_at {
            self.report(task);
        }
        before > 0 && self.reported_ns > before
    }

    fn report(&mut self, task: &Task) {
        self.report_at = Instant::now() + REPORT_INTERVAL;
        let (pid, ns) = (task.home().pid, self.reportable_ns());
        if ns > self.reported_ns {
            self.reported_ns = ns;
            task.control().send(&FromHost::Cpu { pid, ns });
            self.counted.report(&mut task.control(), self.pid);
            self.peak.report(task);
        }
    }

    /// The guest has died of `SIGKILL`.
    pub(crate) fn on_killed(&self, task: &Task) {
        self.counted.on_killed(&mut task.control());
    }

    /// Makes the warden check whether the home process has been stopped.
    pub(crate) fn repeat_report(&self, task: &Task) {
        let (pid, ns) = (task.home().pid, self.reported_ns);
        task.control().send(&FromHost::Cpu { pid, ns });
    }

    pub fn on_new_warden(&mut self, task: &Task) {
        self.reported_ns = 0;
        self.report(task);
    }

    /// Reports before exit or exec. This goes through the deputy if the warden may not know the
    /// host.
    pub fn report_final(&mut self, current: &mut Current) -> io::Result<()> {
        self.report_system_time(current)?;
        let was_expected = current.control().was_expected();
        if was_expected && self.peak.report(current) {
            self.report(current);
        } else {
            self.reported_ns = self.remote_ns();
            let peak = self.peak.sample();
            current
                .deputy()
                .tell_warden(warden::ExitUsage(self.reported_ns, peak))?;
        }
        self.peak.mark_final();
        current.collect_signals()
    }

    /// Tells the warden that the guest has ended here other than by migrating.
    pub fn report_end(&mut self, task: &Task) {
        let (pid, cpu_ns) = (task.home().pid, self.reportable_ns());
        // A process with mailbox fds needs a new host promptly.
        let is_negligible =
            task.fds().mail_fds().next().is_none() && cpu_ns - self.reported_ns < NEGLIGIBLE_NS;
        if is_negligible && task.control().is_unannounced() {
            return;
        }
        let mut threads = match task
            .threads()
            .iter()
            .find(|thread| thread.forwarded().is_some_and(|sent| sent.call.is_exec()))
        {
            // That thread has become the only one, with the pid as its tid.
            Some(thread) => vec![(pid, thread.remote_cpu_ns())],
            None => task
                .threads()
                .iter()
                .map(|thread| (thread.home_tid().0, thread.remote_cpu_ns()))
                .collect(),
        };
        if !self.children.is_left_with_parent() {
            threads.push((UNREPORTED, self.system.unreported(self.reading())));
        }
        let channels = task.threads().iter().map(|it| it.deputy().end());
        let traffic = channels
            .filter_map(|it| TcpCounters::of(&it))
            .reduce(TcpCounters::plus);
        task.control()
            .try_send(&FromHostExt::Traffic(traffic.unwrap_or_default()));
        self.peak.report(task);
        task.control().send(&FromHost::Left {
            pid,
            cpu_ns,
            threads,
        });
    }

    /// Collects children's times only with one thread: another could be in `wait` during a report.
    pub fn before_fork(&mut self, current: &mut Current) -> io::Result<()> {
        if self.children.is_report_due() {
            self.report_children(current)?;
        }
        if self.children.is_collecting() || !current.is_single_threaded() {
            return Ok(());
        }
        if self.may_batch.get().is_none() {
            let reply = current
                .deputy()
                .call_warden(warden::ChildUsage(Pid(0), 0, 0))?;
            self.may_batch.get_or_init(|| reply == Ok(false));
        }
        if self.may_batch.get() == Some(&true) {
            self.children.start_collecting();
        }
        Ok(())
    }

    pub fn report_children(&mut self, current: &mut Current) -> io::Result<()> {
        for (child, Used { time, peak_kb }) in self.children.take() {
            let usage = warden::ChildUsage(child, time.total(), peak_kb);
            current.deputy().tell_warden(usage)?;
            let account = match child {
                Pid(0) => Account::Children,
                Pid(pid) => Account::Child(pid),
            };
            system_time::report(current.deputy(), account, time.system)?;
        }
        Ok(())
    }

    /// Tries to leave an exiting guest's time with its parent instead of reporting it.
    pub fn leave_with_parent(&mut self, task: &Task) -> bool {
        if self.reported_ns > 0 || !task.control().is_unannounced() {
            return false;
        }
        let (time, peak_kb) = (self.sample(), self.peak.sample());
        let used = Used { time, peak_kb };
        let is_left = self.children.leave_with_parent(task.home_pid(), used);
        if is_left {
            self.peak.mark_final();
        }
        is_left
    }
}
