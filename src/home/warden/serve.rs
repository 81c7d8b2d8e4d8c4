//! The warden's loop: what it waits for, and who does what that tells of.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::home::launch::{Hello, Ready, WardenJob};
use crate::home::warden::crowd::next_look;
use crate::home::warden::ledger::Ledger;
use crate::home::warden::line::Line;
use crate::home::warden::lineage::CheckpointExits;
use crate::home::warden::loading::Loaders;
use crate::home::warden::post::Post;
use crate::home::warden::proc::Moving;
use crate::home::warden::received::Received;
use crate::home::warden::runs::Runs;
use crate::home::warden::state::{Guarded, Mover, Shaking, Warden};
use crate::home::warden::{copies, notify, private};
use crate::image::digest::Key;
use crate::sys::poll::{self, Interest};
use crate::sys::seccomp::Notification;
use crate::sys::unix::{SIGCHLD, SignalFd};
use crate::sys::{abi, connections, lease};
use crate::wire::again::{persist_for, with_mosd};
use crate::wire::client::Client;
use crate::wire::control::{Place, ToMosd};
use crate::wire::frame::write_frame;

/// How often away processes are looked at (stopped? continued?).
const WATCH: Duration = Duration::from_millis(200);
/// How often a mosd that went away is looked for.
const RETRY: Duration = Duration::from_millis(500);

enum Source {
    Listener,
    Mosd,
    Wanted,
    Launch,
    Ctl(u64),
    Mover(u64),
    Bridge((i32, u64)),
    Interruption(u64),
    /// Threads under observation have stopped, or movers have ended.
    Children,
    /// A process with an account has ended.
    Ended(i32),
    Onlookers(i32),
    /// Processes that run here may gain elsewhere.
    Offered,
}

/// Serves the tree of `job` from a listener that was handed over. `launch` is the connection to mosrun, when it still waits.
pub fn serve(
    job: &WardenJob,
    hello: &Hello,
    listener: Received,
    launch: Option<UnixStream>,
    kept: Guarded,
) -> io::Result<()> {
    persist_for(job.persists.then_some(job.pid));
    let made = Warden::new(job, hello, listener, kept);
    persist_for(None);
    let Some(mut launch) = launch else {
        return made?.serve_all();
    };
    match made {
        Ok(mut warden) => {
            if job.start.is_none() {
                write_frame(&mut launch, &Ready::Yes)?;
            }
            warden.launch = Some(launch);
            if let Some((node, forced)) = job.start {
                warden.launch_waits = true;
                warden.order(job.pid, Moving::start(node, forced));
            }
            warden.serve_all()
        }
        Err(error) => {
            // mosrun says why; there is nothing to guard.
            write_frame(&mut launch, &Ready::No(error.to_string()))
        }
    }
}

impl Warden {
    fn new(
        job: &WardenJob,
        hello: &Hello,
        listener: Received,
        kept: Guarded,
    ) -> io::Result<Warden> {
        let (tree, log) = (job.tree, false);
        let (client, welcome) = with_mosd(|mut client| {
            let welcome = client.register(&ToMosd::Warden { tree, log })?;
            client.set_nonblocking(true)?;
            Ok((client, welcome))
        })?;
        let mut warden = Warden {
            tree: job.tree,
            filters: hello.filters,
            listener,
            client: Some(client),
            retry_at: Instant::now(),
            me: welcome.address,
            cpu: welcome.cpu,
            portable: job.portable,
            procs: HashMap::new(),
            ctls: HashMap::new(),
            shaking: Shaking::default(),
            departures: VecDeque::new(),
            movers: HashMap::new(),
            returning: Vec::new(),
            interruptions: HashMap::new(),
            next: 1,
            watch_at: Instant::now(),
            copies_at: Instant::now(),
            weighs_at: Instant::now(),
            wanted: SignalFd::new(&[lease::WANTED])?,
            ledger: Ledger::default(),
            pidfds: HashMap::new(),
            observed: HashMap::new(),
            held: Vec::new(),
            waiters: HashSet::new(),
            sessions: kept.sessions,
            signals: SignalFd::new(&[SIGCHLD])?,
            lender: kept.lender,
            launch: None,
            launch_waits: false,
            root: job.pid,
            inherited: job.inherited.clone(),
            private: kept.private,
            runs: job
                .spreads
                .then(|| Runs::new(job.habits.clone()))
                .transpose()?,
            line: Line::default(),
            checkpoint_exits: CheckpointExits::default(),
            has_stations: job.stays,
            successions: HashMap::new(),
            loaders: Loaders::default(),
            vacancies: Vec::new(),
            key: Key::new()?,
            post: Post::default(),
            bridges: HashMap::new(),
            gathering: None,
        };
        warden.add(job.pid, &job.settings);
        warden.inherit();
        Ok(warden)
    }

    /// What an earlier warden has left behind.
    fn take_over(&mut self) -> io::Result<()> {
        self.refresh();
        self.find_waiters();
        self.listener.release_all()
    }

    pub fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// What a warden holds that fails is the next one's.
    fn serve_all(mut self) -> io::Result<()> {
        let taken_over = match self.launch {
            None => self.take_over(),
            Some(_) => Ok(()),
        };
        let (private, runs) = (self.private.clone(), self.runs.clone());
        let has_stations = self.has_stations;
        let concerns = move |call: &Notification| match (&private, &runs) {
            (_, Some(runs)) if call.nr as u64 == abi::SYS_EXECVE => {
                runs.executes(call) || has_stations
            }
            (Some(storage), _) => private::concerns_warden(storage, call),
            (None, _) => notify::concerns_warden(call),
        };
        let watched = taken_over.and_then(|()| self.runs.as_ref().map_or(Ok(()), Runs::watch));
        let begun = watched.and_then(|()| self.listener.begin(concerns));
        let served = begun.and_then(|()| self.serve());
        if served.is_err() {
            std::mem::forget(self);
        }
        served
    }

    pub(super) fn tick(&mut self) {
        self.recall();
        let now = Instant::now();
        if self.client.is_none() && now >= self.retry_at {
            self.retry_at = now + RETRY;
            self.reconnect();
        }
        if self.watches() && now >= self.watch_at {
            self.watch();
            self.call_together();
            self.answer_all_onlookers();
            self.sweep();
            self.send_to_stations(now);
            self.watch_at = next_look(now, WATCH);
        }
        if self.watches() && now >= self.copies_at {
            let begun = Instant::now();
            self.free_copies();
            self.copies_at = next_look(begun, copies::LOOK);
        }
        self.save_those_due(now);
        self.call_survivors(now);
        self.decide(now);
        self.tell_lent();
        self.look_for_mail(now);
    }

    /// mosd was restarted, or will be: it learns of this tree again.
    fn reconnect(&mut self) {
        let registered = Client::connect(&Paths::from_env()).and_then(|mut client| {
            let (tree, log) = (self.tree, false);
            client.register(&ToMosd::Warden { tree, log })?;
            client.set_nonblocking(true)?;
            Ok(client)
        });
        self.client = registered.ok();
        self.tell_all_lent();
        self.tell_mailboxes();
        self.mosd_readable();
    }
}

impl Warden {
    /// What is polled. Causes come behind what they have caused: what was said before a call was made is found ready with the call,
    /// and is served first.
    fn sources(&self) -> (Vec<(i32, Interest)>, Vec<Source>) {
        let mut fds = vec![(self.listener.as_raw_fd(), Interest::Read)];
        let mut sources = vec![Source::Listener];
        let mut add = |fd: i32, source: Source| {
            fds.push((fd, Interest::Read));
            sources.push(source);
        };
        add(self.wanted.as_raw_fd(), Source::Wanted);
        add(self.signals.as_raw_fd(), Source::Children);
        if let Some(runs) = &self.runs {
            add(runs.bell(), Source::Offered);
        }
        for (pid, fd) in &self.pidfds {
            add(fd.as_raw_fd(), Source::Ended(*pid));
        }
        for (pid, succession) in &self.successions {
            add(succession.pidfd.as_raw_fd(), Source::Ended(*pid));
        }
        for (pid, proc) in &self.procs {
            if let Some(fd) = proc.onlookers.source() {
                add(fd, Source::Onlookers(*pid));
            }
        }
        for (id, interruption) in &self.interruptions {
            add(interruption.done.as_raw_fd(), Source::Interruption(*id));
        }
        for (id, mover) in &self.movers {
            add(mover.stream.as_raw_fd(), Source::Mover(*id));
        }
        for (id, bridge) in &self.bridges {
            add(bridge.remarks.as_raw_fd(), Source::Bridge(*id));
        }
        for (id, ctl) in &self.ctls {
            add(ctl.stream.as_raw_fd(), Source::Ctl(*id));
        }
        if let Some(client) = &self.client {
            add(client.as_raw_fd(), Source::Mosd);
        }
        if let Some(launch) = &self.launch {
            add(launch.as_raw_fd(), Source::Launch);
        }
        (fds, sources)
    }

    fn timeout(&self) -> Option<Duration> {
        if self.shaking.goes_on() {
            return Some(Duration::ZERO);
        }
        let times = [
            self.watches().then_some(self.watch_at),
            self.client.is_none().then_some(self.retry_at),
            self.waits_until(),
            self.order_due_at(),
            self.line.due(),
            self.looks_for_mail_at(),
        ];
        let next = times.into_iter().flatten().min();
        next.map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// Whether there is anything to look at now and then.
    pub(super) fn watches(&self) -> bool {
        let mut procs = self.procs.values();
        self.gathering.is_some()
            || self.are_any_stationed()
            || procs.any(|proc| matches!(proc.place, Place::Away(_)) || !proc.leases.is_empty())
    }

    /// Serves the tree until its last process has ended.
    pub(super) fn serve(&mut self) -> io::Result<()> {
        // What came with the welcome has been read already, and no poll tells of it.
        self.mosd_readable();
        loop {
            let (fds, sources) = self.sources();
            let ready = poll::wait_events(&fds, self.timeout())?;
            for (source, events) in sources.iter().zip(ready).rev() {
                match source {
                    Source::Listener if events.readable => self.notification()?,
                    // Nobody runs under the filter any more.
                    Source::Listener if events.hung_up => return self.end(),
                    _ if !events.any() => {}
                    Source::Listener => {}
                    Source::Mosd => self.mosd_readable(),
                    Source::Wanted => while self.wanted.take().is_some() {},
                    Source::Offered => self.place_offered(),
                    Source::Launch => self.launched(),
                    Source::Ctl(id) => self.ctl_readable(*id),
                    Source::Mover(id) => self.mover_readable(*id),
                    Source::Bridge(id) => {
                        for note in self.hear_bridge(*id) {
                            self.pass_note(note);
                        }
                    }
                    Source::Interruption(id) => self.interrupted(*id),
                    Source::Onlookers(pid) => self.memory_touched(*pid),
                    Source::Ended(pid) => {
                        self.process_ended(*pid);
                        self.settle();
                    }
                    Source::Children => {
                        while self.signals.take().is_some() {}
                        self.observed_events();
                        self.succession_events();
                    }
                }
            }
            self.retry_waiting()?;
            self.shake_some();
            self.tick();
        }
    }

    fn end(&mut self) -> io::Result<()> {
        if let Some(runs) = &self.runs {
            runs.end();
        }
        // What has become of a checkpoint is told though its process has exited.
        let savers = self.movers.iter().filter(|(_, mover)| mover.freezes);
        for id in savers.map(|(id, _)| *id).collect::<Vec<u64>>() {
            while let Some(mover) = self.movers.get(&id) {
                poll::wait(&[(mover.stream.as_raw_fd(), Interest::Read)], None)?;
                self.mover_readable(id);
            }
        }
        for (_, mover) in self.movers.drain() {
            let Mover {
                stream, mut child, ..
            } = mover;
            // It may wait for an answer.
            drop(stream);
            child.wait()?;
        }
        // Nobody is to wait for a warden that answers no more.
        self.client = None;
        for (_, ctl) in self.ctls.drain() {
            connections::end_at_once(&ctl.stream);
        }
        self.await_bridges();
        Ok(())
    }
}
