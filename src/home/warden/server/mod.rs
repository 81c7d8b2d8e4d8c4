//! The event loop, and the dispatch of syscalls, messages and timers to the subsystems.
//!
//! A warden runs until no process uses the job's seccomp filter. It may be killed at any time: the
//! supervisor then starts another, which rebuilds its state from `/proc` and from the hosts. There
//! is no per-process state here.

mod messages;
mod requests;
pub mod supervisor;
mod syscalls;
mod timers;

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

pub use self::timers::RECLAIM_INTERVAL;
use crate::home::launch::{Hello, Ready, WardenJob};
use crate::home::warden::Warden;
use crate::home::warden::checkpoint::Checkpoints;
use crate::home::warden::cputime::FINAL_REPORT_TIMEOUT;
use crate::home::warden::exec::IdleHosts;
use crate::home::warden::fs::may_exceed_limit;
use crate::home::warden::ipc::BridgeId;
use crate::home::warden::link::{Launcher, Mosd, Notifications};
use crate::home::warden::losses::Aftermath;
use crate::home::warden::migration::{Mover, MoverId};
use crate::home::warden::mm::FileLeases;
use crate::home::warden::placement::PointBudget;
use crate::home::warden::placement::sampler::Sampler;
use crate::home::warden::placement::{Pins, Placement};
use crate::home::warden::polling::Polling;
use crate::home::warden::server::supervisor::Persistent;
use crate::home::warden::site_limits::SiteLimits;
use crate::home::warden::tree::{JobInfo, Request, Tree};
use crate::home::{filter, interface};
use crate::mail::names;
use crate::sys::abi::{self, SYS_EXECVE};
use crate::sys::ids::Pid;
use crate::sys::poll::{self, Interest};
use crate::sys::ptrace::exit_trap;
use crate::sys::seccomp::Notification;
use crate::sys::unix::{SIGCHLD, SignalFd};
use crate::sys::{lease, mem, optional, process_limit, procfs, tracked};
use crate::syscall::GROWING;
use crate::wire::again;
use crate::wire::frame::write_frame;

/// The signals and periodic scans that wake the loop.
pub struct Wakeups {
    lease_breaks: SignalFd,
    children: SignalFd,
    scan_at: Instant,
    /// No remote process is checked before this time.
    check_at: Instant,
    reclaim_at: Instant,
    /// Load queries before this time are ignored.
    load_report_at: Instant,
}

#[derive(Clone, Copy)]
enum Source {
    Listener,
    RootExit,
    Viewer,
    LeaseBreak,
    Children,
    Sampler,
    Exit(Pid),
    Exits,
    WriterExit(Pid),
    Readers,
    Interrupt(u64),
    Mover(MoverId),
    Bridge(BridgeId),
    Hosts,
    Mosd,
    Launcher,
}

/// Serves a job. `launch` is the connection to mosrun, which only the first warden has.
pub fn serve(
    job: &WardenJob,
    hello: &Hello,
    listener: Notifications,
    launch: Option<UnixStream>,
    kept: Persistent,
) -> io::Result<()> {
    again::persist_for(job.persists.then_some(job.pid));
    let created = Warden::new(job, hello, listener, kept);
    again::persist_for(None);
    let is_first = launch.is_some();
    let mut warden = match (created, launch) {
        (created, None) => created?,
        (created, Some(mut launch)) => {
            match created.and_then(|mut it| it.start_threads(job.stays).map(|()| it)) {
                // mosrun prints the error, and there is no job to supervise.
                Err(error) => {
                    return write_frame(&mut launch, &Ready::No(cannot_start(&error)));
                }
                Ok(mut warden) => {
                    warden.launcher = Launcher::new(launch, job.start.is_some())?;
                    if let Some((node, may_stay)) = job.start {
                        warden.submit(Pid(job.pid), Request::start(node, may_stay));
                    }
                    warden
                }
            }
        }
    };
    let started = match is_first {
        true => Ok(()),
        false => warden.take_over(job.stays),
    };
    let served = started.and_then(|()| warden.run());
    if served.is_err() {
        // The leases must stay in force for the next warden.
        std::mem::forget(warden);
    }
    served
}

fn cannot_start(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock => {
            process_limit::explain(format!("cannot start mos-warden: {error}"))
        }
        _ => error.to_string(),
    }
}

impl Warden {
    fn new(
        job: &WardenJob,
        hello: &Hello,
        listener: Notifications,
        kept: Persistent,
    ) -> io::Result<Warden> {
        let (mosd, home, cpu) = Mosd::connect(job.tree, Pid(job.pid))?;
        let info = JobInfo {
            id: job.tree,
            root: Pid(job.pid),
            filters: hello.filters,
            home,
            cpu,
            portable: job.portable,
        };
        let mut warden = Warden {
            listed: Default::default(),
            listener,
            mosd,
            wakeups: Wakeups {
                lease_breaks: SignalFd::new(&[lease::WANTED])?,
                children: SignalFd::new(&[SIGCHLD])?,
                scan_at: Instant::now(),
                check_at: Instant::now(),
                reclaim_at: Instant::now(),
                load_report_at: Instant::now(),
            },
            tree: Tree::new(info, kept.sessions, kept.stderr),
            leases: FileLeases::new(kept.leases),
            storage: kept.private,
            placement: Placement::new(job)?,
            idle_hosts: IdleHosts::default(),
            pool_workers: Default::default(),
            slots: Default::default(),
            holds: Default::default(),
            pins: Pins::new(job.stays),
            checkpoints: Checkpoints::new(job.inherited.clone(), kept.checkpoints),
            hosts: Default::default(),
            outages: Default::default(),
            probes: Default::default(),
            losses: Default::default(),
            aftermath: Aftermath::new(job.inherited.clone()),
            followers: Default::default(),
            software: Default::default(),
            polling: Polling::new(Instant::now()),
            pools: Default::default(),
            home_copies: Default::default(),
            memory: Default::default(),
            journals: Default::default(),
            returns: Default::default(),
            pressure: Default::default(),
            movers: Default::default(),
            cpu_times: Default::default(),
            site_limits: SiteLimits::new(Instant::now()),
            readers: Default::default(),
            mailboxes: Default::default(),
            streams: Default::default(),
            execs: Default::default(),
            survivors: Default::default(),
            point_budget: PointBudget::new(Instant::now()),
            recoveries: Default::default(),
            shaker: Default::default(),
            launcher: Default::default(),
            summary: None,
            last_id: 1,
            has_reported_limit: false,
        };
        warden.tree.add(info.root, job.settings.clone());
        warden.reset_state(info.root);
        for (pid, start_time, lease) in warden.leases.recover() {
            if procfs::stat(pid.0).is_ok_and(|stat| stat.start_time == start_time) {
                warden.register(pid);
            }
            if warden.tree.is(pid, |it| it.start_time() == start_time) {
                warden.leases.assign(pid, lease);
                warden.check_soon(pid);
            }
        }
        Ok(warden)
    }

    /// Continues the work of a previous warden.
    fn take_over(&mut self, pinned: bool) -> io::Result<()> {
        self.tree.distrust_mark();
        for pid in self.checkpoints.handover.survivors() {
            self.register(pid);
        }
        self.refresh();
        self.checkpoints.take_over(&mut self.tree);
        self.check_protected();
        self.cpu_times.find_waiters(&self.tree);
        self.listener.release_all()?;
        self.start_threads(pinned)
    }

    fn start_threads(&mut self, pinned: bool) -> io::Result<()> {
        let (storage, sampler) = (self.storage.clone(), self.placement.sampler().cloned());
        sampler.as_ref().map_or(Ok(()), Sampler::spawn)?;
        let slots = self.slots.clone();
        self.listener
            .begin(move |call| match (call.nr as u64, &sampler, &storage) {
                (SYS_EXECVE, Some(sampler), _) => sampler.holds_exec(call, &slots, pinned),
                (abi::SYS_SET_ROBUST_LIST, sampler, _) => sampler
                    .as_ref()
                    .is_some_and(|it| it.holds_fork(Pid(call.pid), &slots)),
                (nr, _, Some(storage)) if GROWING.contains(&nr) => may_exceed_limit(storage, call),
                _ => concerns_warden(call),
            })
    }

    /// Effects are polled before their causes and served after them. A message that was sent before a
    /// syscall is thus found together with it, and is handled first. The fds of remote processes are
    /// in epoll sets, so the list does not grow with the job.
    fn sources(&self) -> Vec<(Source, RawFd)> {
        fn tag<T>(source: fn(T) -> Source) -> impl Fn((T, RawFd)) -> (Source, RawFd) {
            move |(id, fd)| (source(id), fd)
        }
        let mut all = vec![
            (Source::Listener, self.listener.as_raw_fd()),
            (Source::LeaseBreak, self.wakeups.lease_breaks.as_raw_fd()),
            (Source::Children, self.wakeups.children.as_raw_fd()),
        ];
        all.extend(self.summary.as_ref().map(|it| (Source::RootExit, it.fd())));
        let viewers = self.summary.as_ref().and_then(|it| it.viewer_fd());
        all.extend(viewers.map(|fd| (Source::Viewer, fd)));
        let (sampler, movers) = (self.placement.sampler(), self.movers.iter());
        all.extend(sampler.map(|sampler| (Source::Sampler, sampler.fd())));
        all.extend(self.cpu_times.fd().map(|fd| (Source::Exits, fd)));
        all.extend(self.execs.fds().map(tag(Source::Exit)));
        all.extend(self.aftermath.fds().map(tag(Source::WriterExit)));
        all.extend(self.readers.fd().map(|fd| (Source::Readers, fd)));
        all.extend(self.movers.interrupt_fds().map(tag(Source::Interrupt)));
        all.extend(movers.map(|(id, mover)| (Source::Mover(id), mover.fd())));
        all.extend(self.streams.fds().map(tag(Source::Bridge)));
        all.extend(self.hosts.fd().map(|fd| (Source::Hosts, fd)));
        all.extend(self.mosd.fd().map(|fd| (Source::Mosd, fd)));
        all.extend(self.launcher.fd().map(|fd| (Source::Launcher, fd)));
        all
    }

    fn run(&mut self) -> io::Result<()> {
        // Messages that arrived with the welcome are buffered, and poll(2) would miss them.
        self.on_mosd_readable();
        loop {
            let sources = self.sources();
            let fds: Vec<_> = sources.iter().map(|it| (it.1, Interest::Read)).collect();
            let ready = poll::wait_events(&fds, self.timeout())?;
            for ((source, _), events) in sources.into_iter().zip(ready).rev() {
                if events.any() && !matches!(source, Source::Mosd) {
                    self.mosd.set_active();
                }
                match source {
                    Source::Listener if events.readable => self.on_notification()?,
                    Source::Listener if events.hung_up => return self.shut_down(),
                    _ if events.any() => self.on_ready(source),
                    _ => {}
                }
            }
            self.tick()?;
        }
    }

    fn on_ready(&mut self, source: Source) {
        match source {
            Source::Listener => {}
            Source::RootExit => self.finish_summary(),
            Source::Viewer => self.summarize(|it| it.answer_viewers()),
            Source::Mosd => self.on_mosd_readable(),
            Source::LeaseBreak => {
                while self.wakeups.lease_breaks.take().is_some() {}
                self.recall_for_writers();
            }
            Source::Sampler => self.placement.enqueue_running(self.tree.job().root),
            Source::Launcher => self.on_launched(),
            Source::Hosts => {
                for host in self.hosts.readable() {
                    self.on_host_readable(host);
                }
            }
            Source::Mover(id) => self.on_mover_readable(id),
            Source::Bridge(id) => {
                for note in self.streams.receive(id) {
                    self.route_note(note);
                }
            }
            Source::Interrupt(id) => self.on_interrupt_done(id),
            Source::Readers => {
                for pid in self.readers.faulted() {
                    self.readers.read_faults(pid, &self.movers);
                    // The reader may just have stopped the process.
                    self.sync_stop(pid);
                    self.serve_readers(pid);
                    self.check_soon(pid);
                }
            }
            Source::WriterExit(pid) => self.on_writer_exit(pid),
            Source::Exits => self.collect_exits(),
            Source::Exit(pid) => {
                self.on_exit(pid);
                self.collect_exits();
            }
            Source::Children => {
                while self.wakeups.children.take().is_some() {}
                exit_trap::serve();
                self.listener.reap_callers();
                for (tid, pid, _) in self.cpu_times.traced_threads() {
                    while self.cpu_times.advance(tid) {
                        self.finish_time_syscall(tid, false);
                    }
                    if !self.cpu_times.is_tracing(tid) {
                        self.retry(pid);
                    }
                }
                self.advance_execs();
            }
        }
    }

    /// Prints delayed messages, waits for the last reports of hosts and movers, and prints the summary.
    fn finish_summary(&mut self) {
        let notices = self.losses.notices.take_all();
        self.report_losses(notices);
        self.summary.take_if(|it| !it.has_output());
        let Some(elapsed) = self.summary.as_ref().map(|it| it.elapsed()) else {
            return;
        };
        let deadline = Instant::now() + FINAL_REPORT_TIMEOUT;
        // The listener hangs up before the last processes have become zombies.
        let mut exiting = self.tree.pids();
        exiting.retain(|pid| tracked::ends(pid.0));
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            self.collect_exits();
            let is_incomplete = self.cpu_times.awaits_final_reports(&exiting)
                || self.movers.holds(self.tree.job().root)
                || (self.recoveries.pending_pids()).any(|pid| self.is_being_recovered(pid));
            let mut sources = self.sources();
            sources.retain(|it| {
                matches!(
                    it.0,
                    Source::Hosts | Source::Mover(_) | Source::Mosd | Source::Interrupt(_)
                )
            });
            let fds: Vec<_> = sources.iter().map(|it| (it.1, Interest::Read)).collect();
            let timeout = if is_incomplete { left } else { Duration::ZERO };
            let ready = poll::wait(&fds, Some(timeout)).unwrap_or_default();
            match ready.iter().rposition(|it| *it) {
                Some(index) => self.on_ready(sources[index].0),
                None => break,
            }
        }
        if let Some(mut summary) = self.summary.take() {
            summary.traffic.of_hosts = self.hosts.traffic();
            summary.finish(&self.tree, elapsed);
        }
    }

    fn shut_down(&mut self) -> io::Result<()> {
        self.software.stop();
        self.finish_summary();
        if let Some(sampler) = self.placement.sampler() {
            sampler.finish();
        }
        // The outcome of a checkpoint is reported even if its process has exited.
        for id in self.movers.select(Mover::is_local) {
            while let Some(mover) = self.movers.get(id) {
                poll::wait(&[(mover.fd(), Interest::Read)], None)?;
                self.on_mover_readable(id);
            }
        }
        self.movers.reap_all()?;
        self.leases.release_movers();
        // Close these first, so that nobody waits for a reply while the bridges drain.
        self.mosd.close();
        self.hosts.close_all();
        self.streams.drain();
        self.tree.stderr().flush();
        Ok(())
    }
}

/// Whether a syscall may be more than the open of an ordinary file, which continues at once.
pub fn concerns_warden(notification: &Notification) -> bool {
    let path = match notification.nr as u64 {
        nr if optional::is_candidate(nr, &notification.args) => return true,
        nr if filter::nonblocking_write(nr, &notification.args).is_some() => return true,
        abi::SYS_OPEN => notification.args[0],
        abi::SYS_OPENAT => notification.args[1],
        _ => return true,
    };
    let may_name = |text: Vec<u8>| interface::may_name(&text) || names::parse(&text).is_some();
    mem::read_string(notification.pid, path, syscalls::MAX_NAME).is_ok_and(may_name)
}
