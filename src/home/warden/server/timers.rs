//! The work that follows each iteration of the event loop.

use std::io;
use std::time::{Duration, Instant};

use crate::home::warden::cputime::{HostQuery, Query};
use crate::home::warden::migration::admission;
use crate::home::warden::tree::{children_of, next_scan};
use crate::home::warden::{Warden, polling};
use crate::sys::ids::Pid;
use crate::sys::seccomp::Response;
use crate::sys::{load, process};
use crate::wire::control::{After, Target};

pub const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);

fn due(deadlines: impl Iterator<Item = (Pid, Instant)>, now: Instant) -> Vec<Pid> {
    let due = deadlines.filter(|(_, at)| *at <= now);
    due.map(|(pid, _)| pid).collect()
}

impl Warden {
    pub(super) fn timeout(&self) -> Option<Duration> {
        if self.shaker.is_active() {
            return Some(Duration::ZERO);
        }
        let deadlines = [
            self.needs_scans().then_some(self.wakeups.scan_at),
            self.next_check(),
            self.home_copies.any().then_some(self.wakeups.reclaim_at),
            self.mosd.deadline(),
            self.journals.deadline(),
            self.returns.deadline(),
            self.pressure.deadline(),
            self.aftermath.deadline(),
            self.losses.notices.deadline(),
            self.cpu_times.deadline(),
            self.site_limits.deadline(),
            self.checkpoints.deadlines().map(|(_, at)| at).min(),
            self.survivors.deadlines().map(|(_, at)| at).min(),
            self.placement.deadline(),
            self.slots.deadline(),
            self.pool_workers.deadline(),
            self.mailboxes.deadline(),
            self.leases.deadline(),
            self.next_sample(),
        ];
        let next = deadlines.into_iter().flatten().min();
        next.map(|at| at.saturating_duration_since(Instant::now()))
    }

    fn needs_scans(&self) -> bool {
        self.checkpoints.is_gathering()
            || !self.checkpoints.thaws.is_empty()
            || self.pins.any_waiting(&self.tree)
    }

    fn next_check(&self) -> Option<Instant> {
        Some(self.polling.deadline()?.max(self.wakeups.check_at))
    }

    pub(super) fn tick(&mut self) -> io::Result<()> {
        self.retry_time_queries()?;
        self.set_exit_trap();
        for pid in self.shaker.next_batch() {
            // During a tree checkpoint, new processes would leave as fast as others return.
            if !self.checkpoints.is_gathering()
                && let Some(to) = self.shaker.pick(&self.tree, pid)
            {
                self.send_to(pid, self.mailboxes.adjust_target(&self.tree, pid, to));
            }
        }
        let now = Instant::now();
        if self.mosd.retry(now) {
            self.leases.report_all(&mut self.mosd);
            self.mailboxes.report_all(&mut self.mosd);
            self.on_mosd_readable();
        }
        if self.next_check().is_some_and(|at| now >= at) {
            let cpu_before_ns = process::thread_ns();
            self.polling.set_machine_threads(load::threads());
            for pid in self.polling.due(now) {
                self.check(pid, now);
            }
            let used = Duration::from_nanos((process::thread_ns() - cpu_before_ns) as u64);
            self.wakeups.check_at = next_scan(now, polling::pause_after(used));
        }
        if self.needs_scans() && now >= self.wakeups.scan_at {
            self.scan(now);
            self.wakeups.scan_at = next_scan(now, polling::INTERVAL);
        }
        if self.home_copies.any() && now >= self.wakeups.reclaim_at {
            let begun = Instant::now();
            self.send_hosts(self.home_copies.reclaim(
                &self.tree,
                self.placement.expects_workers() || self.survivors.is_implied(),
            ));
            self.wakeups.reclaim_at = next_scan(begun, RECLAIM_INTERVAL);
        }
        for pid in due(self.checkpoints.deadlines(), now) {
            if self.tree.is(pid, |it| self.checkpoints.on_due(it, now)) {
                self.send_to(pid, Target::Save(After::GoesOn));
            }
        }
        for pid in due(self.survivors.deadlines(), now) {
            self.renew_protection(pid, now);
        }
        let notices = self.losses.notices.take_due(now);
        self.report_losses(notices);
        if self.aftermath.deadline().is_some_and(|at| now >= at) {
            self.check_stalls();
        }
        if self.journals.deadline().is_some_and(|at| now >= at) {
            self.check_journals();
        }
        for offer in self.returns.take_due(now) {
            self.answer_offer(offer, now);
        }
        self.check_memory(now);
        self.watch_cpu_limits(now);
        self.place_restarted();
        self.run_slots(now);
        self.run_placement(now);
        self.sample_job(now);
        self.leases.report_changes(&mut self.mosd);
        self.resume_writers(now);
        if self.mailboxes.deadline().is_some_and(|at| now >= at) {
            self.scan_mailboxes(now);
        }
        Ok(())
    }

    fn scan(&mut self, now: Instant) {
        self.gather();
        self.thaw_members();
        for pid in self.pins.due(&self.tree, now) {
            if !self.pins.postpone(&self.tree, pid, now) {
                continue;
            }
            children_of(pid).for_each(|child| self.register(child));
            if let Some(node) = self.pinned_node(pid)
                && !self.holds.has(pid, now)
                && !self.execs.is_deputy(pid)
                && admission::obstacle(&self.tree, &self.movers, pid).is_none()
            {
                self.send_to(pid, Target::Node(node));
            }
        }
    }

    /// Gives a host to each process that needs one for its mailboxes.
    fn scan_mailboxes(&mut self, now: Instant) {
        let (begun, mut scan) = (Instant::now(), Default::default());
        self.refresh();
        for pid in self.tree.pids() {
            if let Some(process) = self.tree.get(pid)
                && self.mailboxes.scan(&mut scan, process, &self.movers, now)
            {
                self.send_to(pid, Target::Hosted);
            }
        }
        for pid in self.mailboxes.prune(&scan) {
            self.forward_lookups(pid);
        }
        self.mailboxes.schedule(&scan, begun);
    }

    /// Answers the CPU time queries whose missing reports have arrived or timed out.
    fn retry_time_queries(&mut self) -> io::Result<()> {
        let now = Instant::now();
        for (tid, pid, deadline) in self.cpu_times.traced_threads() {
            let Some(deadline) = deadline else { continue };
            self.finish_time_syscall(tid, now >= deadline);
            if !self.cpu_times.is_tracing(tid) {
                self.retry(pid);
            }
        }
        for query in self.cpu_times.take_deferred() {
            if let Some(response) = self.on_time_query(query) {
                self.listener.respond(&query.call, response)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish_time_syscall(&mut self, tid: Pid, overdue: bool) {
        self.collect_exits();
        if let Some((call, query)) = self.cpu_times.stopped_call(tid)
            && self.may_answer(query, overdue)
        {
            self.cpu_times.adjust(&call, query);
        }
    }

    pub(super) fn on_time_query(&mut self, asked: HostQuery) -> Option<Response> {
        self.collect_exits();
        if self.may_answer(asked.query, Instant::now() >= asked.deadline) {
            return Some(self.cpu_times.answer(asked.query));
        }
        self.cpu_times.defer(asked);
        None
    }

    fn may_answer(&mut self, query: Query, overdue: bool) -> bool {
        let (complete, pid) = (self.cpu_times.can_answer(query), query.pid());
        if !complete && overdue {
            log::debug!("the last host of {pid} or of a child has not reported its CPU time");
            self.accounting().abandon_reports(pid);
            self.collect_exits();
        }
        complete || overdue
    }
}
