//! Another node: its proxy address, and when to open a carrier to it.

use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::config::links::{FIRST_PROXY, PROXIES, PROXY_PREFIX, Route, proxy_file};
use crate::link::control::Failure;
use crate::sys::timeout::scaled;
use crate::sys::{loopback, unix};

const TCP_RETRY: Duration = Duration::from_secs(1);
const MAX_SSH_RETRY: Duration = Duration::from_secs(30);
const LOGIN_RETRY: Duration = Duration::from_secs(600);
/// mosd asks for the reason only when it sees a connection close, and may open another before that.
const FAILURE_KEPT: Duration = Duration::from_secs(5);

pub struct Peer {
    pub proxy: Proxy,
    /// The token of the proxy's listener.
    pub id: u64,
    /// The source address of carriers, unless the node has a route.
    pub source: Option<Ipv4Addr>,
    /// Since when connections have been left in the accept queue, for lack of a link.
    pub waiting_since: Option<Instant>,
    /// When the proxy address was last given out.
    pub requested: Instant,
    pub was_linked: bool,
    pub failure: Option<Failure>,
    failed_at: Instant,
    /// The route has changed since the present carrier was opened.
    pub is_rerouted: bool,
    pub next_call: Instant,
    failures: u32,
}

impl Peer {
    pub fn new(proxy: Proxy, id: u64) -> Peer {
        Peer {
            proxy,
            id,
            source: None,
            waiting_since: None,
            requested: Instant::now(),
            was_linked: false,
            failure: None,
            failed_at: Instant::now(),
            is_rerouted: false,
            next_call: Instant::now(),
            failures: 0,
        }
    }

    /// mosd is about to connect to the proxy address.
    pub fn on_open(&mut self, source: Ipv4Addr, now: Instant) {
        self.failure
            .take_if(|_| now >= self.failed_at + FAILURE_KEPT);
        (self.source, self.next_call) = (Some(source), now);
    }

    pub fn set_failure(&mut self, failure: Failure) {
        (self.failure, self.failed_at) = (Some(failure), Instant::now());
    }

    pub fn on_carrier(&mut self) {
        (self.failure, self.failures, self.is_rerouted) = (None, 0, false);
        self.was_linked = true;
        // If both ends call at once, each may close the carrier that the other has kept.
        self.next_call = Instant::now() + scaled(TCP_RETRY).mul_f64(2.0 * unix::chance());
    }

    pub fn on_failure(&mut self, failure: Failure, route: Option<&Route>) {
        self.failures = self.failures.saturating_add(1);
        let delay = match (&failure, route) {
            (Failure::Login(_), _) => LOGIN_RETRY,
            (_, Some(Route::Ssh { .. })) => MAX_SSH_RETRY.min(TCP_RETRY * self.failures),
            _ => TCP_RETRY,
        };
        self.next_call = Instant::now() + scaled(delay);
        self.refuse_waiting(failure);
    }

    pub fn refuse_waiting(&mut self, failure: Failure) {
        self.set_failure(failure);
        if self.waiting_since.take().is_some() {
            std::iter::from_fn(|| self.proxy.listener.accept().ok())
                .take(8192)
                .for_each(drop);
        }
    }
}

/// A loopback address that stands for a node, as the peer address of all relayed connections.
pub struct Proxy {
    pub address: Ipv4Addr,
    /// On the cluster's port.
    pub listener: TcpListener,
    /// For connections from the node.
    private: TcpListener,
    file: PathBuf,
}

impl Proxy {
    pub fn new(paths: &Paths, node: Ipv4Addr, port: u16) -> io::Result<Proxy> {
        let bind = || {
            let address = Ipv4Addr::from(FIRST_PROXY + unix::random_u64() as u32 % PROXIES);
            loopback::listen(address, port).map(|listener| (address, listener))
        };
        let (address, listener) = (0..64).fold(bind(), |result, _| result.or_else(|_| bind()))?;
        let (private, file) = (loopback::listen(address, 0)?, proxy_file(paths, address));
        std::os::unix::fs::symlink(node.to_string(), &file)?;
        Ok(Proxy {
            address,
            listener,
            private,
            file,
        })
    }

    /// Removes the files of a link process that was killed.
    pub fn remove_stale(paths: &Paths) {
        for entry in paths.var().read_dir().into_iter().flatten().flatten() {
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with(PROXY_PREFIX)
            {
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }

    /// The two ends of a new connection. The peer of the second has the proxy address.
    pub fn pair(&self) -> io::Result<(TcpStream, TcpStream)> {
        loopback::pair(&self.private)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_connection_keeps_the_reason_of_a_recent_failure() {
        let address = Ipv4Addr::LOCALHOST;
        let proxy = Proxy {
            address,
            listener: loopback::listen(address, 0).unwrap(),
            private: loopback::listen(address, 0).unwrap(),
            file: PathBuf::new(),
        };
        let mut peer = Peer::new(proxy, 1);
        peer.set_failure(Failure::NoDaemon);
        peer.on_open(address, peer.failed_at);
        assert!(peer.failure == Some(Failure::NoDaemon));
        peer.on_open(address, peer.failed_at + FAILURE_KEPT);
        assert!(peer.failure.is_none());
    }
}
