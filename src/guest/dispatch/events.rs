//! The event loop of one guest.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::control::{ControlEvent, IdleTimer, MigrationRequest, copies};
use crate::guest::fastpath::SocketOwner;
use crate::guest::host::{Activity, ignore_esrch};
use crate::guest::ipc::PolledConnection;
use crate::guest::task::{Ending, Phase, Thread, ThreadIndex, Wait, ignore_disconnect};
use crate::guest::{Guest, attributes, lifecycle, shm, signal};
use crate::migrate::deputy::{Deputy, Meanwhile};
use crate::migrate::tracee;
use crate::sys::ids::Pid;
use crate::sys::poll::{Source, Watch};
use crate::sys::status::{EVENT_SECCOMP, Status};
use crate::sys::watchdog;
use crate::wire::ctl::ToHost;

/// The result of one wait.
#[derive(Default)]
struct Ready {
    sources: Vec<Source>,
    mail_connections: Vec<Source>,
}

impl Ready {
    fn has(&self, source: Source) -> bool {
        self.sources.contains(&source)
    }
}

impl Guest {
    pub(super) fn event_loop(&mut self) -> io::Result<Ending> {
        let (mut epoll, mut was_idle) = (Watch::new()?, false);
        let mut idle = IdleTimer::start();
        loop {
            self.leave_if_ready()?;
            if let Some(ending) = self.task.take_ending() {
                return Ok(ending);
            }
            if !self.is_blocked() {
                self.end_idle_period(&mut idle);
            }
            let ready = self.wait(&mut epoll, was_idle, &idle)?;
            let [_, mosd] = self.task.control().sources();
            if ready.sources.iter().any(|source| *source != mosd) {
                self.end_idle_period(&mut idle);
            }
            was_idle = ready.sources.is_empty();
            self.task.control().serve_peers(|source| ready.has(source));
            self.serve_threads(&ready)?;
            if !self.task.has_ended() {
                self.serve_transfers(&ready)?;
                self.serve_control(&ready, &mut idle)?;
            }
            if !self.task.has_ended() {
                self.run_timers()?;
            }
            self.task.collect_all_signals()?;
        }
    }

    /// Whether no thread can run without this host's knowledge.
    fn is_blocked(&self) -> bool {
        let is_blocked = |thread: &Thread| {
            matches!(
                thread.phase(),
                Phase::Forwarded(_) | Phase::Blocked(_, Wait::Sleep(_)) | Phase::Vfork(_)
            )
        };
        let migration = self.task.migration();
        self.task.threads().iter().all(is_blocked)
            && !migration.has_begun()
            && !migration.has_postponed()
    }

    /// Returns whether the guest was idle.
    fn end_idle_period(&self, idle: &mut IdleTimer) -> bool {
        let was_idle = idle.reset();
        if was_idle {
            self.cpu.repeat_report(&self.task);
            watchdog::wake();
        }
        was_idle
    }

    fn wait(&mut self, epoll: &mut Watch, was_idle: bool, idle: &IdleTimer) -> io::Result<Ready> {
        let mut ready = Ready::default();
        if self.forwarder.gets_quick_reply(&mut self.task) {
            ready.sources.push(self.task.first().deputy().source());
            return Ok(ready);
        }
        let task = &self.task;
        let activity = match task.find_thread(Thread::is_running) {
            Some(_) => Activity::Running,
            None if was_idle => Activity::Idle,
            None => Activity::Blocked,
        };
        let (shared, host_timeout) = task.host().sources(task.inbox(), activity);
        let pre_copy = task.migration().pre_copy().map(|copy| copy.source);
        let memory = self
            .mm
            .post_copy_source()
            .or(pre_copy)
            .unwrap_or(Source::NONE);
        let deputies = || task.threads().iter().map(Thread::deputy);
        let connections = self.ipc.mailboxes().connections();
        let sources = Vec::from_iter(
            shared
                .into_iter()
                .chain([memory, self.ipc.mailboxes().source()])
                .chain(deputies().map(Deputy::source))
                .chain(task.control().all_sources())
                .chain(connections.iter().map(PolledConnection::source)),
        );
        let report_at = match shared {
            // The guest that now receives `SIGCHLD` for this one may leave.
            [_, Source::NONE, _] => self.cpu.deadline(),
            _ => idle.postpone(self.cpu.deadline()),
        };
        let timers = [
            self.mm.deadline(),
            self.protection_deadline(),
            self.watch_at(),
        ];
        let deadline = timers.into_iter().flatten().fold(report_at, Instant::min);
        let timeout = match self.fastpath.timeout().or(self.fs.burst_timeout()) {
            // Sockets are reclaimed, and bursts end, before any other timer is due.
            Some(timeout) if !task.has_buffered_frame() => timeout,
            _ => task.timeout(self.ipc.deadline(task, deadline)),
        };
        let mut flags = Vec::new();
        epoll.wait(&sources, timeout.min(host_timeout), &mut flags)?;
        for (index, source) in sources
            .iter()
            .enumerate()
            .filter(|(index, _)| flags[*index])
        {
            match index < sources.len() - connections.len() {
                true => ready.sources.push(*source),
                false => ready.mail_connections.push(*source),
            }
        }
        ready.sources.extend(
            deputies()
                .filter(|deputy| deputy.has_begun())
                .map(Deputy::source),
        );
        Ok(ready)
    }

    /// When the guest's leases are to be replaced by watches.
    fn watch_at(&self) -> Option<Instant> {
        let at = self.task.control().watch_at()?;
        (self.learns_only_by_replies() && !self.task.migration().has_begun()).then_some(at)
    }

    /// Whether no data reaches the guest from other hosts, or from the pager of mapped files.
    fn learns_only_by_replies(&self) -> bool {
        !self.task.fds().has_ipc() && !self.fastpath.is_active() && !self.mm.may_page_files()
    }

    /// The next timer of CPU time reporting and memory management.
    pub(super) fn deadline(&self) -> Instant {
        self.mm
            .deadline()
            .into_iter()
            .fold(self.cpu.deadline(), Instant::min)
    }

    /// Handles replies, new syscalls and ptrace stops.
    fn serve_threads(&mut self, ready: &Ready) -> io::Result<()> {
        let readable = self
            .task
            .threads()
            .iter()
            .filter(|thread| ready.has(thread.deputy().source()));
        let tids = Vec::from_iter(readable.map(Thread::tid));
        for (position, tid) in tids.into_iter().enumerate() {
            // A recovery point for an earlier thread may have read this one's frame.
            let is_ready = position == 0 || self.protection.is_none();
            if self
                .task
                .patches()
                .thread()
                .is_some_and(|patched| patched != tid)
                && !self.task.try_unpatch()?
            {
                // The frame stays unread until the patched thread has stopped.
                std::thread::yield_now();
            } else if !self.task.has_ended()
                && let Some(index) = self.task.thread_with_tid(tid)
                && (is_ready || self.task.current(index).deputy().has_frame())
            {
                self.read_channel(index)?;
            }
        }
        let may_have_stopped = self
            .task
            .host()
            .receive(self.task.inbox(), |source| ready.has(source))?;
        self.dispatch_all()?;
        if may_have_stopped {
            for index in self.task.thread_indices() {
                while !self.task.has_ended()
                    && let Some(status) = tracee::wait_nohang(self.task.current(index).tid().0)?
                {
                    self.on_wait_status(index, status)?;
                    // It stays in that stop. Its death would cause another `SIGCHLD`.
                    if matches!(status, Status::Event(EVENT_SECCOMP, _)) {
                        break;
                    }
                }
            }
            self.spawner.reap_threads();
            self.dispatch_all()?;
        }
        lifecycle::resume_after_vfork(&mut self.task)?;
        self.leave_if_ready()
    }

    fn on_wait_status(&mut self, index: ThreadIndex, status: Status) -> io::Result<()> {
        let current = &mut self.task.current(index);
        if status.is_end() {
            current.on_death(status);
            return Ok(());
        }
        if let Status::Event(EVENT_SECCOMP, _) = status {
            return current.inbox().on_seccomp_stop(current.tid());
        }
        if status == Status::SyscallStop {
            return current.thread_mut().on_syscall_exit();
        }
        ignore_esrch(self.fastpath.on_stop(current, status, &self.ipc))?;
        self.end_write_burst(index)?;
        let current = &mut self.task.current(index);
        let tid = current.tid().0;
        match status {
            Status::SignalStop(signo) => {
                let Some(address) = shm::fault_address(current, signo) else {
                    return signal::on_delivery_stop(current, signo, || {
                        self.fastpath.take_spurious_fault()
                    });
                };
                self.fastpath.end_burst();
                let may_proceed = self.ipc.mailboxes().is_delivered();
                let logging = self.before_access(index)?;
                let current = &mut self.task.current(index);
                self.shm
                    .on_fault(current, (address, logging), may_proceed, &self.cpu)
            }
            Status::Event(..) | Status::GroupStop(_) if tracee::has_fault(tid).unwrap_or(false) => {
                // Take the pending fault first, and request this stop again.
                ignore_esrch(tracee::cont(tid, 0))?;
                let status = tracee::wait(tid)?;
                if !status.is_end() {
                    ignore_esrch(tracee::interrupt(tid))?;
                }
                self.on_wait_status(index, status)
            }
            Status::Event(..) | Status::GroupStop(_) => {
                current.thread_mut().mark_stopped();
                current.thread_mut().record_restart()?;
                current.resume()
            }
            _ => Ok(()),
        }
    }

    /// Handles the progress of memory transfers and messages.
    fn serve_transfers(&mut self, ready: &Ready) -> io::Result<()> {
        if self
            .mm
            .post_copy_source()
            .is_some_and(|source| ready.has(source))
        {
            self.mm.finish_post_copy(&self.task)?;
            self.dispatch_all()?;
            self.retry_postponed_migration()?;
        } else if self
            .task
            .migration()
            .pre_copy()
            .is_some_and(|copy| ready.has(copy.source))
        {
            lifecycle::on_pre_copy_event(&mut self.task, &mut self.mm)?;
        }
        let mailboxes = self.ipc.mailboxes();
        let is_woken = ready.has(mailboxes.source());
        if is_woken || !ready.mail_connections.is_empty() {
            if mailboxes.on_events(&mut self.task, is_woken, &ready.mail_connections) {
                self.fastpath.revoke(&mut self.task)?;
            }
            self.dispatch_all()?;
        }
        Ok(())
    }

    fn serve_control(&mut self, ready: &Ready, idle: &mut IdleTimer) -> io::Result<()> {
        let [_, mosd] = self.task.control().sources();
        // On a slow link, mosd's query usually comes while this host waits in a request.
        self.task.publish_load(self.mm.is_in_post_copy());
        self.task.control().serve(|source| ready.has(source));
        let has_request = ready.has(mosd) && self.task.control().timeout() == Some(Duration::ZERO);
        if has_request && self.end_idle_period(idle) {
            // A migration must be refused if the home process is stopped.
            self.task
                .shared_control()
                .wait(&[], Some(IdleTimer::REPLY_TIME))?;
        }
        if !self.mm.is_in_post_copy() {
            self.task.return_if_cheap(0);
        }
        loop {
            self.leave_if_ready()?;
            if self.task.has_ended() {
                return Ok(());
            }
            let Some(event) = self.task.control().next_event() else {
                break;
            };
            self.on_control_event(event)?;
        }
        if self.task.control().has_lost_warden() {
            self.task.on_deputies_interrupted(|_| true);
            self.mm.on_warden_lost();
        }
        if !self.task.migration().has_begun() {
            self.task
                .control()
                .serve_expiry_request(self.task.is_in_vfork());
        }
        if self.watch_at().is_some() {
            copies::watch(&self.task.shared_control())?;
        } else if self.task.has_watched_copies() && !self.learns_only_by_replies() {
            copies::lease(&self.task.shared_control())?;
        }
        let must_return = self.task.control().must_return();
        if must_return && !self.task.migration().has_begun() {
            self.task
                .force_home("maps a file whose lease may have expired")?;
        }
        self.spawner.retry_postponed(&self.task);
        self.dispatch_all()
    }

    fn on_control_event(&mut self, event: ControlEvent) -> io::Result<()> {
        let task = &mut self.task;
        match event {
            ControlEvent::Migrate(request) => self.request_migration(request)?,
            ControlEvent::Evacuate => {
                task.migration_mut().evict();
                self.request_migration(MigrationRequest::HOME)?;
            }
            ControlEvent::NewWarden => self.cpu.on_new_warden(task),
            ControlEvent::Warden(message) => match message {
                ToHost::Stop { .. } => task.on_home_stopped(),
                ToHost::Continue { .. } => task.on_home_continued()?,
                ToHost::Settings { .. } => task.load().configure(&message),
                ToHost::FreeCopy { .. } => self.free_home_copy()?,
                // Only hosts of older releases ask for this.
                ToHost::View { .. } => {}
                ToHost::Letters { stream, from, .. } => {
                    self.ipc.mailboxes().on_new_sender(task, stream, from)
                }
                ToHost::Interrupted { pid } => task.on_interruption_confirmed(Pid(pid)),
                // The control endpoint handles these itself.
                ToHost::Move { .. } | ToHost::Show { .. } | ToHost::Note(_) => {}
            },
        }
        Ok(())
    }

    fn run_timers(&mut self) -> io::Result<()> {
        self.fastpath.run_timers(&mut self.task, &self.ipc)?;
        if self.fastpath.is_active() {
            return Ok(());
        } else if self.fs.burst_timeout().is_some() {
            return self.fs.run_burst_timers(&mut self.task);
        }
        if let Some(request) = self.ipc.streams().end_idle(&mut self.task)? {
            self.request_migration(request)?;
        }
        self.ipc.streams().retry_blocked(&mut self.task);
        self.dispatch_all()?;
        let task = &mut self.task;
        let has_computed = self.cpu.report_if_due(task) && !task.is_leaving() && !task.has_ended();
        if has_computed {
            if self.attributes.is_poll_due(task, self.cpu.local_ns()) {
                self.fs.keeping_fds(task, attributes::sync_scheduling)?;
            }
            if self.fs.private().exceeds_quota(task) {
                task.force_home("exceeds the remote node's limit on private files")?;
            }
        }
        ignore_disconnect(self.run_protection_timers(has_computed))?;
        if self.task.has_ended() {
            return Ok(());
        }
        if !self.task.migration().has_begun()
            && !self.mm.is_in_post_copy()
            && self.ipc.mailboxes().delays_migration_until().is_none()
        {
            self.retry_postponed_migration()?;
        }
        self.mm.run_timers(&mut self.task)?;
        self.task.advance_writes()?;
        self.task
            .flush_deferred(|deadline| deadline <= Instant::now())?;
        self.task.run_timers()
    }
}
