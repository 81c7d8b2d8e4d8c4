//! Serves the control endpoint and links to other hosts while the host is blocked.

use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::guest::control::Control;
use crate::guest::host::lock;
use crate::migrate::deputy::Meanwhile;
use crate::sys::poll::{self, Interest, Source};
use crate::sys::process::random;
use crate::wire::channel::{TOKEN_LEN, Token};
use crate::wire::control::ToMosd;
use crate::wire::ctl::FromHost;
use crate::wire::shortcut::Note;

/// Links to other hosts, which must be answered whatever this host waits for.
///
/// The methods are called with the endpoint locked.
pub trait Peers: Send + Sync {
    fn sources(&self) -> Vec<Source>;
    fn deadline(&self) -> Option<Instant>;
    /// Reads the links if any is ready, and sends what is due.
    fn serve(&self, is_ready: &dyn Fn(Source) -> bool);
    /// Takes a connection that presented the guest's stream token.
    fn accept(&self, socket: OwnedFd);
    /// Takes a message that another host has routed through the home node.
    fn on_note(&self, note: Note);
    /// Messages to route through the home node.
    fn take_notes(&self) -> Vec<Note>;
}

impl Control {
    /// Registers the token with which other hosts connect through mosd.
    pub fn listen_for_peers(&mut self) -> io::Result<Token> {
        let mut new = [0; TOKEN_LEN];
        random(&mut new)?;
        let token = *self.stream_token.get_or_insert(new);
        if self.is_unannounced() {
            self.announce();
        }
        self.client()?.send(&ToMosd::Door { door: token })?;
        Ok(token)
    }

    pub fn all_sources(&self) -> impl Iterator<Item = Source> + use<> {
        self.sources().into_iter().chain(self.peers.sources())
    }

    pub fn serve_peers(&mut self, is_ready: impl Fn(Source) -> bool) {
        self.peers.serve(&is_ready);
        self.send_notes();
    }

    pub fn send_notes(&mut self) {
        for note in self.peers.take_notes() {
            self.send(&FromHost::Note(note));
        }
    }
}

impl Meanwhile for Mutex<Control> {
    fn wait(&self, fds: &[(RawFd, Interest)], limit: Option<Duration>) -> io::Result<Vec<bool>> {
        let deadline = limit.map(|limit| Instant::now() + limit);
        loop {
            let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
            let control = lock(self);
            let own: Vec<Source> = control.all_sources().collect();
            let timeout = left.into_iter().chain(control.retry_in()).min();
            drop(control);
            let mut all = fds.to_vec();
            all.extend(own.iter().map(|source| source.to_read()));
            let mut ready = poll::wait(&all, timeout)?;
            let own_ready = ready.split_off(fds.len());
            if ready.contains(&true) || left.is_some_and(|left| left.is_zero()) {
                return Ok(ready);
            }
            let is_ready = |source| {
                own.iter()
                    .zip(&own_ready)
                    .any(|pair| pair == (&source, &true))
            };
            let mut control = lock(self);
            control.serve(is_ready);
            control.serve_peers(is_ready);
        }
    }
}
