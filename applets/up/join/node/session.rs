//! A node's connection to the manager. A thread keeps it up, so that a drain never waits for it.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::allocations::channel::{self, Channel};
use crate::allocations::file::JoinFile;
use crate::allocations::messages::{Orders, Report, State};
use crate::sys::socket;
use crate::sys::unix::SignalFd;

const INTERVAL: Duration = Duration::from_secs(1);
/// The most time for the first connection. The machine is allocated meanwhile.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// For the last report.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

struct Shared {
    /// Its times are those at `started`.
    report: Report,
    started: Instant,
    orders: Orders,
    last_reply: Instant,
    /// Since when the manager's port has been closed.
    refused_at: Option<Instant>,
}

pub struct Session {
    address: IpAddr,
    shared: Arc<Mutex<Shared>>,
    thread: JoinHandle<()>,
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn current(report: &Report, started: Instant) -> Report {
    Report {
        elapsed: report.elapsed + started.elapsed(),
        time_left: (report.time_left).map(|it| it.saturating_sub(started.elapsed())),
        ..report.clone()
    }
}

fn exchange(channel: &mut Channel, report: &Report) -> io::Result<Orders> {
    channel.send(report)?;
    channel.receive(channel::TIMEOUT)
}

/// Whether a machine has answered, and does not run the manager.
fn is_refusal(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, PermissionDenied};
    matches!(error.kind(), ConnectionRefused | PermissionDenied)
}

impl Session {
    /// `None` if a signal arrives first.
    pub fn open(
        file: &JoinFile,
        mut report: Report,
        started: Instant,
        signals: &SignalFd,
    ) -> io::Result<Option<(Session, Orders)>> {
        let (address, channel, orders) = loop {
            let mut errors = Vec::new();
            let connected = file.addresses.iter().find_map(|&address| {
                let channel = Channel::connect((address, file.port).into(), &file.secret);
                let result = channel.and_then(|mut channel| {
                    let orders = exchange(&mut channel, &current(&report, started))?;
                    Ok((address, channel, orders))
                });
                result.map_err(|error| errors.push((address, error))).ok()
            });
            if let Some(connected) = connected {
                break connected;
            }
            if errors.iter().all(|it| is_refusal(&it.1))
                || started.elapsed() > JOIN_TIMEOUT.min(file.home_timeout)
            {
                let errors = errors.iter().map(|(at, why)| format!("{at}: {why}"));
                return Err(io::Error::other(format!(
                    "cannot join the cluster on TCP port {} ({})",
                    file.port,
                    Vec::from_iter(errors).join("; ")
                )));
            }
            if socket::wait_readable(signals, INTERVAL)? {
                return Ok(None);
            }
        };
        report.number = Some(orders.number);
        let shared = Arc::new(Mutex::new(Shared {
            report,
            started,
            orders: orders.clone(),
            last_reply: Instant::now(),
            refused_at: None,
        }));
        let (file, state) = (file.clone(), Arc::clone(&shared));
        let connect = move || Channel::connect((address, file.port).into(), &file.secret);
        let thread = thread::Builder::new().spawn(move || maintain(channel, connect, &state))?;
        let session = Session {
            address,
            shared,
            thread,
        };
        Ok(Some((session, orders)))
    }

    /// Where this machine reaches node 1.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    pub fn orders(&self) -> Orders {
        lock(&self.shared).orders.clone()
    }

    pub fn report(&self) -> Report {
        let shared = lock(&self.shared);
        current(&shared.report, shared.started)
    }

    pub fn last_reply(&self) -> Instant {
        lock(&self.shared).last_reply
    }

    pub fn refused_for(&self) -> Option<Duration> {
        lock(&self.shared).refused_at.map(|it| it.elapsed())
    }

    /// A new state is reported at once.
    pub fn update(&self, change: impl FnOnce(&mut Report)) {
        let report = &mut lock(&self.shared).report;
        let before = report.state.clone();
        change(report);
        if report.state != before {
            self.thread.thread().unpark();
        }
    }

    pub fn close(self, state: State) {
        self.update(|it| it.state = state);
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while !self.thread.is_finished()
            && self.refused_for().is_none()
            && Instant::now() < deadline
        {
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns when the last report has been answered.
fn maintain(first: Channel, connect: impl Fn() -> io::Result<Channel>, shared: &Mutex<Shared>) {
    let mut channel = Some(first);
    loop {
        thread::park_timeout(INTERVAL);
        let result = channel.take().map_or_else(&connect, Ok).and_then(|mut it| {
            let report = {
                let shared = lock(shared);
                current(&shared.report, shared.started)
            };
            let orders = exchange(&mut it, &report)?;
            channel = Some(it);
            Ok((report.state, orders))
        });
        let mut shared = lock(shared);
        match result {
            Ok((State::Left(_) | State::Failed(_), _)) => return,
            Ok((_, mut orders)) => {
                if orders.slots.is_empty() {
                    orders.slots = std::mem::take(&mut shared.orders.slots);
                }
                if shared.report.job.is_some() {
                    let elapsed = shared.started.elapsed();
                    shared.report.time_left = orders.time_left.map(|it| it + elapsed);
                }
                (shared.orders, shared.last_reply) = (orders, Instant::now());
                shared.refused_at = None;
            }
            Err(error) if is_refusal(&error) => {
                shared.refused_at.get_or_insert_with(Instant::now);
            }
            Err(_) => shared.refused_at = None,
        }
    }
}
