//! A thread that monitors this process's long-lived TCP connections, whatever the other threads
//! are blocked on. It keeps them open during an outage (`sys::outage`), and while a reachable peer
//! does not read.
//!
//! `TCP_USER_TIMEOUT` also ends a connection whose peer answers every probe with a zero window, as
//! the kernel of a stopped process does. While the window is closed, the thread disables the option
//! and applies the same timeout to the peer's silence instead. The peer must use keepalive, because
//! window probes become less frequent than the timeout.

use std::io;
use std::net::TcpStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::outage::{self, Monitor};
use super::timeout::scaled;

const INTERVAL: Duration = Duration::from_secs(2);
/// A channel without data for this long is checked only once per keepalive.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// The thread runs while this is not empty.
static WATCHED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());
static IN_USE: Condvar = Condvar::new();

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Peer {
    /// A deputy. All of a host's deputies are on one node.
    Home,
    Other,
}

struct Watched {
    stream: Weak<TcpStream>,
    peer: Peer,
    monitor: Monitor,
    last_retry: Option<Instant>,
    /// The timeout, while it is disabled.
    suspended: Option<Duration>,
    /// How long it needs no update, unless it is used.
    idle_for: Duration,
}

fn watched() -> MutexGuard<'static, Vec<Watched>> {
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Watches a connection until it is dropped. Repeated calls have no effect.
///
/// # Errors
///
/// If the thread cannot be created.
pub(crate) fn watch(stream: &Arc<TcpStream>, peer: Peer) -> io::Result<()> {
    let (mut all, stream) = (watched(), Arc::downgrade(stream));
    if all.is_empty() {
        std::thread::Builder::new()
            .name("watchdog".to_owned())
            .spawn(run)?;
    }
    if !all.iter().any(|other| other.stream.ptr_eq(&stream)) {
        all.push(Watched {
            stream,
            peer,
            monitor: Monitor::default(),
            last_retry: None,
            suspended: None,
            idle_for: Duration::ZERO,
        });
        IN_USE.notify_one();
    }
    Ok(())
}

/// Call when an idle channel may be used again.
pub(crate) fn wake() {
    IN_USE.notify_one();
}

/// The shortest time after which [`is_home_unreachable`] can hold.
pub(crate) fn home_reachable_for() -> Duration {
    let all = watched();
    let times = channels(&all).map(|one| one.monitor.reachable_for());
    times.min().unwrap_or_default()
}

/// Lets a connection outlast an outage of up to `timeout`, while the returned duplicate exists.
pub(crate) fn keep(stream: &TcpStream, timeout: Duration) -> io::Result<Arc<TcpStream>> {
    outage::set_timeout(stream, timeout)?;
    let duplicate = Arc::new(stream.try_clone()?);
    watch(&duplicate, Peer::Other)?;
    Ok(duplicate)
}

fn channels(all: &[Watched]) -> impl Iterator<Item = &Watched> {
    all.iter().filter(|one| one.peer == Peer::Home)
}

fn are_unreachable(all: &[Watched]) -> bool {
    channels(all).next().is_some() && channels(all).all(|one| one.monitor.is_unreachable())
}

pub(crate) fn is_home_unreachable() -> bool {
    are_unreachable(&watched())
}

/// Ends all connections, and with them all guests of this host.
pub(crate) fn abandon_all() {
    for stream in watched().iter().filter_map(|one| one.stream.upgrade()) {
        outage::abandon(&stream);
    }
}

/// Whether something that needs the home node and has failed `since` should be given up. An outage
/// restarts `limit`, unless the channels have timed out.
pub(crate) fn has_expired(since: Instant, limit: Duration) -> bool {
    let all = watched();
    let retries = channels(&all).filter_map(|one| one.last_retry);
    let heard = channels(&all).map(|one| one.monitor.last_heard().unwrap_or(since));
    heard.max().unwrap_or_else(Instant::now) >= retries.fold(since, Instant::max) + limit
}

fn pause() {
    let all = watched();
    let idle_for = all.iter().map(|one| one.idle_for).min().unwrap_or_default();
    if idle_for <= scaled(INTERVAL) {
        drop(all);
    } else if IN_USE
        .wait_timeout(all, idle_for)
        .is_ok_and(|(_, wait)| wait.timed_out())
    {
        return;
    }
    std::thread::sleep(scaled(INTERVAL));
}

fn run() {
    loop {
        pause();
        let mut all = watched();
        let was_unreachable = are_unreachable(&all);
        all.retain_mut(|one| one.update().is_ok());
        match (was_unreachable, are_unreachable(&all)) {
            (false, true) => log::warn!("the home node is unreachable; its guests wait for it"),
            (true, false) if channels(&all).next().is_some() => {
                log::info!("the home node is reachable again");
            }
            _ => {}
        }
        if all.is_empty() {
            return;
        }
    }
}

impl Watched {
    fn update(&mut self) -> io::Result<()> {
        let stream = self.stream.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let info = self.monitor.update(&stream)?;
        if info.is_retrying {
            self.last_retry = Some(Instant::now());
        }
        let current = outage::timeout(&stream)?;
        let suspended = self.suspended.take().filter(|_| current.is_zero());
        let timeout = suspended.unwrap_or(current);
        let is_idle = self.peer == Peer::Home
            && info.since_data >= IDLE_AFTER
            && timeout > scaled(outage::NETWORK_TIMEOUT);
        self.idle_for = if is_idle {
            info.healthy_for()
        } else {
            Duration::ZERO
        };
        if info.is_established && !timeout.is_zero() {
            // The kernel starts counting again when data is sent on a silent connection.
            if self.monitor.silence() >= timeout {
                outage::abandon(&stream);
            } else if info.is_blocked {
                self.suspended = Some(timeout);
                return outage::set_timeout(&stream, Duration::ZERO);
            }
        }
        suspended.map_or(Ok(()), |timeout| outage::set_timeout(&stream, timeout))?;
        match info.is_established {
            true => Ok(()),
            false => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}
