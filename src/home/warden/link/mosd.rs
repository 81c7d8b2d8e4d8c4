//! The connection to the local mosd, which may be restarted at any time.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::home::program::WORKERS;
use crate::sys::ids::Pid;
use crate::wire::again::with_mosd;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::cpu::Cpu;
use crate::wire::events::Event;
use crate::wire::hints::Hint;

const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// After this many load reports without an event, mosd is told that the job is idle.
const IDLE_REPORTS: u32 = 3;
/// A job may contain a `mosrun --workers` with another count.
const COUNT_AGE: Duration = Duration::from_secs(10);

pub struct Mosd {
    tree: u64,
    root: Pid,
    /// Load reports since the last event.
    reports: u32,
    /// The value of [`Hint::Workers`], and when that was read.
    workers: Option<(u32, Instant)>,
    client: Option<Client>,
    retry_at: Instant,
}

fn register(
    mut client: Client,
    tree: u64,
    root: Pid,
    workers: Option<u32>,
) -> io::Result<(Client, Ipv4Addr, Cpu)> {
    client.send(&Hint::Workers(workers).encode())?;
    let welcome = client.register(&ToMosd::Warden { tree, log: false })?;
    client.send(&Hint::Root(root).encode())?;
    client.set_nonblocking(true)?;
    Ok((client, welcome.address, welcome.cpu))
}

/// 0 if the process has no count, and `None` if its environment cannot be read.
fn count_of(pid: Pid) -> Option<u32> {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let mut variables = environment.split(|it| *it == 0);
    let value = variables.find_map(|it| it.strip_prefix(WORKERS.as_bytes())?.strip_prefix(b"="));
    let count = value.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    (!environment.is_empty()).then_some(count.unwrap_or(0))
}

impl Mosd {
    /// Registers the job. Also returns this node's address and CPU features.
    pub fn connect(tree: u64, root: Pid) -> io::Result<(Mosd, Ipv4Addr, Cpu)> {
        let (client, address, cpu) = with_mosd(|client| register(client, tree, root, None))?;
        Ok((
            Mosd {
                tree,
                root,
                reports: 0,
                workers: None,
                client: Some(client),
                retry_at: Instant::now(),
            },
            address,
            cpu,
        ))
    }

    /// Tries to reconnect if that is due. Returns whether it tried.
    pub fn retry(&mut self, now: Instant) -> bool {
        let due = self.deadline().is_some_and(|at| now >= at);
        if due {
            self.retry_at = now + RECONNECT_INTERVAL;
            let registered = Client::connect(&Paths::from_env())
                .and_then(|new| register(new, self.tree, self.root, self.workers.map(|it| it.0)));
            self.reports = 0;
            self.client = registered.ok().map(|(client, ..)| client);
        }
        due
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.client.is_none().then_some(self.retry_at)
    }

    pub fn is_connected(&self) -> bool {
        self.client.is_some()
    }

    pub(crate) fn is_root(&self) -> bool {
        let peer = self.client.as_ref().map(crate::sys::socket::peer);
        peer.is_some_and(|it| it.is_ok_and(|peer| peer.uid == 0))
    }

    pub fn fd(&self) -> Option<RawFd> {
        self.client.as_ref().map(AsRawFd::as_raw_fd)
    }

    pub fn close(&mut self) {
        self.client = None;
    }

    /// Discards the message if mosd is gone: its successor does not wait for it.
    pub fn send(&mut self, message: &ToMosd) {
        self.client.take_if(|client| client.send(message).is_err());
    }

    /// Tells mosd the job's count, which a worker has in its environment.
    pub(crate) fn on_worker(&mut self, pid: Pid) {
        if self.workers.is_none_or(|it| it.1.elapsed() >= COUNT_AGE)
            && let Some(count) = count_of(pid)
        {
            // A worker may have overwritten its environment, so only another count replaces a known one.
            let count = (self.workers.filter(|_| count == 0)).map_or(count, |it| it.0);
            self.workers = Some((count, Instant::now()));
            self.send(&Hint::Workers(Some(count)).encode());
        }
    }

    /// Precedes a `ToMosd::Starts`.
    pub(crate) fn send_needs(&mut self, needs: Option<Cpu>) {
        if let Some(event) = needs.map(Event::NextStartNeeds) {
            self.client
                .take_if(|client| client.send_event(&event).is_err());
        }
    }

    /// Call for any event that may change the load report.
    pub(crate) fn set_active(&mut self) {
        if std::mem::take(&mut self.reports) >= IDLE_REPORTS {
            self.send(&Hint::Active.encode());
        }
    }

    pub(crate) fn on_load_reported(&mut self) {
        self.reports = self.reports.saturating_add(1);
        if self.reports == IDLE_REPORTS {
            self.send(&Hint::Idle.encode());
        }
    }

    pub fn receive(&mut self) -> Option<(FromMosd, Option<OwnedFd>)> {
        self.client.as_mut()?.try_recv().unwrap_or_else(|error| {
            log::info!("lost the connection to mosd: {error}");
            self.close();
            None
        })
    }
}
