//! `mos up --join`: runs a temporary node until it has drained, or the cluster has ended.

mod drain;
mod session;

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::{home, maps};
use crate::allocations::file::JoinFile;
use crate::allocations::messages::{Action, Cause, Orders, Report, State, Usage};
use crate::allocations::policy;
use crate::applets::cluster;
use crate::applets::up::link::Link;
use crate::applets::up::protocol::{Request, Resources};
use crate::applets::up::roster::{FIRST, Roster};
use crate::applets::up::routes::loopback_address;
use crate::applets::up::slurm::Share;
use crate::applets::up::slurm::preemption::Watch;
use crate::applets::up::{Scope, job, verify};
use crate::config::joining::{HOME, RELAY};
use crate::config::links::Route;
use crate::config::{BatchConf, Paths, host_name};
use crate::link::control;
use crate::node::measure_bandwidth;
use crate::sys::unix::{self, SignalFd};
use crate::sys::{procfs, room, socket};
use crate::wire::control::{FromMosd, ProcInfo, Target, ToMosd};
use crate::wire::events::Event;
use drain::Drain;
use session::Session;

/// The limit of `mosd --cpus`.
pub const MAX_CPUS: u16 = 1024;
const INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);
/// The time that gossip needs to notice that node 1 has ended with its manager.
const GOSSIP_DELAY: Duration = Duration::from_secs(15);
/// How often the guests of an idle node are asked to return.
const RELEASE_INTERVAL: Duration = Duration::from_secs(30);
/// Memory is copied more than once if it changes, and passes through node 1's link process twice.
const TRANSFER_FACTOR: f64 = 3.0;
/// A short test shows the link, but not how fast memory is read and restored.
const MAX_MB_PER_S: f64 = 500.0;
const SECONDS_PER_GUEST: f64 = 0.1;
const REACH_ATTEMPTS: usize = 3;
/// A longer time between two checks means that the node was stopped, as in a suspended job.
const MAX_STEP: Duration = Duration::from_secs(10);
/// The manager then needs this long to tell it how much time is left.
const RESUME_TIME: Duration = Duration::from_secs(10);
/// Like the real-time signals, these may be a site's warnings, which need not end a submitted job.
const WARNINGS: [i32; 5] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGURG,
    libc::SIGPWR,
];

pub struct Options {
    pub time_limit: Option<Duration>,
    pub cpus: Option<u16>,
    pub memory_mb: Option<u32>,
    pub is_submitted: bool,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("node 1 has ended")]
    HomeEnded,
    #[error("node 1 has been unreachable for {} s", .0.as_secs())]
    HomeLost(Duration),
    #[error("node 1 has removed this node: {0}")]
    Removed(String),
}

struct Node<'a> {
    link: Link,
    paths: Paths,
    file: &'a JoinFile,
    session: &'a Session,
    /// The orders that were applied last.
    orders: Orders,
    mb_per_s: f64,
    /// When node 1 was last known to run.
    last_heard: Instant,
    /// When that was last checked, and when this node last continued after a stop.
    checked_at: Instant,
    resumed_at: Option<Instant>,
    next_release: Instant,
    drain: Option<Drain>,
}

pub fn run(path: &Path, options: &Options) -> io::Result<()> {
    if let Some(program) = JoinFile::other_program(path) {
        // If this fails, the next error tells the user what to do.
        let _ = Command::new(program)
            .args(std::env::args_os().skip(1))
            .exec();
    }
    let warnings = WARNINGS
        .into_iter()
        .chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    let mut signals = SignalFd::new(&Vec::from_iter(warnings.chain(job::SIGNALS)))?;
    let file = JoinFile::read(path)?;
    let started = Instant::now();
    let share = Share::read(options.is_submitted);
    let watch = share.as_ref().map(|it| Watch::start(&it.job, &it.node));
    let allowed = std::thread::available_parallelism().map_or(1, usize::from);
    let allocated = share.as_ref().and_then(|it| it.resources);
    let cpus = (options.cpus.or(allocated.map(|it| it.cpus))).map_or(allowed, usize::from);
    let resources = Resources {
        cpus: cpus.min(MAX_CPUS.into()) as u16,
        memory_mb: options.memory_mb.or(allocated.and_then(|it| it.memory_mb)),
    };
    let elapsed = share.as_ref().map(|it| it.elapsed).unwrap_or_default();
    let of_job = share.as_ref().and_then(|it| it.time_limit);
    let of_job = of_job.map(|it| it.saturating_sub(elapsed));
    let report = Report {
        instance: unix::random_u64(),
        name: host_name()?,
        job: share.map(|it| it.job).filter(|_| options.is_submitted),
        cpus: resources.cpus,
        elapsed,
        time_left: options.time_limit.into_iter().chain(of_job).min(),
        ..Report::default()
    };
    let Some((session, orders)) = Session::open(&file, report, started, &signals)? else {
        return Ok(());
    };
    let result = Node::start(&file, &session, orders, resources)
        .and_then(|node| node.map_or(Ok(Cause::ClusterEnds), |it| it.serve(&mut signals, watch)));
    // The node is gone by now, so its number can be reused on this machine.
    session.close(match &result {
        Ok(cause) => State::Left(*cause),
        Err(error) => State::Failed(error.to_string()),
    });
    result.map(|cause| println!("left the cluster: {cause}"))
}

/// Whether the manager wants the node to exit.
fn must_exit(orders: &Orders) -> io::Result<bool> {
    match &orders.action {
        Action::Exit(Some(why)) => Err(io::Error::other(Error::Removed(why.clone()))),
        action => Ok(*action == Action::Exit(None)),
    }
}

impl<'a> Node<'a> {
    /// `None` if the cluster is ending.
    fn start(
        file: &'a JoinFile,
        session: &'a Session,
        orders: Orders,
        resources: Resources,
    ) -> io::Result<Option<Node<'a>>> {
        if must_exit(&orders)? {
            return Ok(None);
        }
        let link = Link::local(Scope::Temporary)?;
        let mut node = Node {
            paths: link.facts.paths(),
            link,
            file,
            session,
            orders,
            mb_per_s: 0.0,
            last_heard: Instant::now(),
            checked_at: Instant::now(),
            resumed_at: None,
            next_release: Instant::now(),
            drain: None,
        };
        node.link.ask(&Request::Check)?;
        node.link.ask(&Request::Limit(resources))?;
        node.link.ask(&Request::Claim(String::new()))?;
        let mut settings = home::settings(file);
        // A batch job could not leave with the guests.
        let (accept, root) = (false, false);
        settings.push(("batch.conf".into(), BatchConf { accept, root }.to_string()));
        node.link.ask(&Request::Create(settings))?;
        node.write_maps()?;
        node.link.ask(&Request::Start)?;
        if file.is_relayed {
            // Until then, a connection to node 1 fails at once.
            verify::wait_until(&mut || Ok(control::proxy(&node.paths, RELAY)?.is_some()))?;
        }
        let measure = || {
            verify::reach(&node.paths, HOME)?;
            measure_bandwidth(&node.paths, HOME, 0.0, MAX_MB_PER_S)
        };
        let measured = (1..REACH_ATTEMPTS).fold(measure(), |it, _| it.or_else(|_| measure()));
        node.mb_per_s = measured?.mb_per_s.min(MAX_MB_PER_S);
        session.update(|it| it.state = State::Running);
        println!("joined the cluster as node {}", node.orders.number);
        Ok(Some(node))
    }

    fn write_maps(&self) -> io::Result<()> {
        let mut roster = Roster::load(&self.paths, false)?;
        let hub = if self.file.is_relayed { RELAY } else { HOME };
        let route = Route::Tcp(self.session.address());
        let Orders { slots, number, .. } = &self.orders;
        let files = maps::files(&mut roster, slots, *number, Some((hub, route)));
        self.link.ask(&Request::Update(files)).map(drop)
    }

    fn serve(mut self, signals: &mut SignalFd, watch: Option<Watch>) -> io::Result<Cause> {
        loop {
            let (received, orders) = (self.session.last_reply(), self.session.orders());
            if must_exit(&orders)? {
                return Ok(Cause::ClusterEnds);
            }
            self.follow(orders);
            // A busy mosd may not answer in time, which is no reason to end its guests.
            let guests = self.report_usage().inspect_err(|it| self.revive(it)).ok();
            let is_empty = guests.as_ref().is_some_and(Vec::is_empty);
            self.check_home(is_empty)?;
            let is_signalled = self.take_signals(signals, watch.as_ref());
            if self.drain.is_none()
                && let Some(cause) = self.cause_to_leave(is_signalled, guests.as_deref())
            {
                self.session.update(|it| it.state = State::Draining(cause));
                self.drain = Some(Drain::new(cause, self.session.report().time_left));
            }
            if self.drain.is_none() && !self.orders.packs_to.is_empty() {
                // It is repeated in a second.
                let _ = self.pack();
            }
            let alone_at = (!self.orders.has_others).then_some(received);
            if let Some(drain) = &mut self.drain
                && let Ok(true) = drain.step(&self.paths, is_empty, alone_at)
            {
                return drain.finish(&self.link);
            }
            let interval = self.drain.as_ref().map_or(INTERVAL, |_| DRAIN_INTERVAL);
            let _ = socket::wait_readable(signals, interval);
        }
    }

    /// Returns whether a signal, here or in a job step, tells the node to leave.
    fn take_signals(&self, signals: &mut SignalFd, watch: Option<&Watch>) -> bool {
        let mut must_leave = watch.is_some_and(Watch::is_ending);
        while let Some(signal) = signals.take() {
            let is_warning = WARNINGS.contains(&signal) || signal >= libc::SIGRTMIN();
            match watch.filter(|_| is_warning && self.session.report().job.is_some()) {
                Some(watch) => watch.on_warning(),
                None => must_leave = true,
            }
        }
        must_leave
    }

    /// Applies changes in the list of nodes.
    fn follow(&mut self, orders: Orders) {
        let before = std::mem::replace(&mut self.orders, orders);
        for ((old, new), number) in before.slots.iter().zip(&self.orders.slots).zip(FIRST..) {
            if new.is_free && !old.is_free {
                let _ = control::report_lost(&self.paths, loopback_address(number));
            }
        }
        if before.slots.len() != self.orders.slots.len()
            && let Err(error) = (self.write_maps()).and_then(|()| self.link.ask(&Request::Reload))
        {
            eprintln!("mos up: cannot update the list of nodes: {error}");
            self.orders.slots = before.slots;
        }
    }

    /// The manager may be stopped while its mosd runs, and a node that evicts gets no gossip. So
    /// either is a sign of life.
    fn check_home(&mut self, is_empty: bool) -> io::Result<()> {
        let status = verify::client(&self.paths).and_then(|mut it| cluster::status(&mut it));
        if status.is_ok_and(|it| it.nodes.iter().any(|it| it.address == HOME && it.alive)) {
            self.last_heard = Instant::now();
        }
        let now = Instant::now();
        let step = now - std::mem::replace(&mut self.checked_at, now);
        if step > MAX_STEP {
            self.resumed_at = Some(now);
        }
        let heard = self.last_heard.max(self.session.last_reply());
        if now - heard.max(self.resumed_at.unwrap_or(heard)) > self.file.home_timeout {
            return Err(io::Error::other(Error::HomeLost(self.file.home_timeout)));
        }
        // A firewall can refuse connections too, so guests wait for the timeout.
        match is_empty && self.drain.is_none() && self.session.refused_for().is_some() {
            true => Err(io::Error::other(Error::HomeEnded)),
            false => Ok(()),
        }
    }

    /// Whether node 1 can still take the guests, although its manager has exited.
    fn is_unmanaged(&self) -> bool {
        self.session.refused_for() > Some(GOSSIP_DELAY) && self.last_heard.elapsed() < INTERVAL
    }

    /// Returns the guests, and fails if some may be missing.
    fn report_usage(&self) -> io::Result<Vec<ProcInfo>> {
        let mut client = verify::client(&self.paths)?;
        let load = cluster::status(&mut client)?.me.load.unwrap_or_default().0;
        let (local, guests) = (false, true);
        let FromMosd::Procs {
            procs: guests,
            silent,
        } = client.ask(&ToMosd::List { local, guests })?
        else {
            return Err(cluster::unexpected());
        };
        let megabytes = guests.iter().map(|it| room::peak(it.pid)).sum::<u64>() as f64 / 1e6;
        let seconds =
            TRANSFER_FACTOR * megabytes / self.mb_per_s + SECONDS_PER_GUEST * guests.len() as f64;
        let sizes = guests
            .iter()
            .filter_map(|it| procfs::own_bytes(it.pid).ok());
        let guests_mb = (sizes.sum::<u64>() >> 20) as u32;
        self.session.update(|it| {
            it.usage = Usage {
                running: load.running(),
                room_mb: load.room_mb(),
                guests_mb,
                transfer: Duration::from_secs_f64(seconds),
            }
        });
        (silent == 0)
            .then_some(guests)
            .ok_or(io::ErrorKind::TimedOut.into())
    }

    fn pack(&self) -> io::Result<()> {
        let targets = self.orders.packs_to.iter().map(|it| loopback_address(*it));
        verify::client(&self.paths)?.send_event(&Event::Pack(targets.collect()))
    }

    /// Guests outlive mosd, but cannot leave without one.
    fn revive(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::ConnectionRefused
            && let Err(error) = self.link.ask(&Request::Start)
        {
            eprintln!("mos up: cannot restart mosd: {error}");
        }
    }

    fn cause_to_leave(&mut self, is_signalled: bool, guests: Option<&[ProcInfo]>) -> Option<Cause> {
        let report = self.session.report();
        // The manager orders this in time, unless it is stopped.
        let is_current =
            (self.resumed_at).is_none_or(|it| it.elapsed() > RESUME_TIME || report.job.is_none());
        let is_late = is_current
            && report.time_left.is_some_and(|left| {
                let own = policy::Deadline {
                    started_s: -report.elapsed.as_secs_f64(),
                    ends_s: left.as_secs_f64(),
                    transfer_s: report.usage.transfer.as_secs_f64(),
                };
                policy::drain_times(&[own])[0] <= 0.0
            });
        match self.orders.action {
            Action::Drain(cause) => Some(cause),
            _ if is_signalled => Some(Cause::Signal),
            _ if is_late => Some(Cause::TimeLimit),
            _ if self.is_unmanaged() => Some(Cause::ClusterEnds),
            Action::Release => self.release(guests?).then_some(Cause::Idle),
            _ => None,
        }
    }

    /// Returns whether the node is empty. Unlike an evicted guest, one that is merely asked to
    /// return can stay for as long as home has no room.
    fn release(&mut self, guests: &[ProcInfo]) -> bool {
        if Instant::now() >= self.next_release {
            self.next_release = Instant::now() + RELEASE_INTERVAL;
            for guest in guests {
                let _ = verify::client(&self.paths).and_then(|mut it| {
                    cluster::order_move(&mut it, guest.pid, Target::Home, false)
                });
            }
        }
        guests.is_empty()
    }
}
