//! Tells the user when the job's node is unreachable, and lets a signal end the wait.
//!
//! This needs a thread, because an outage can block the main loop in the middle of a message.

use std::fs::File;
use std::io::{self, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::config::{self, down_nodes};
use crate::link::control;
use crate::sys::abi::bit;
use crate::sys::outage::{self, Monitor};
use crate::sys::timeout::scaled;
use crate::sys::unix::{SIGINT, SIGQUIT, SIGTERM};
use crate::sys::{procfs, socket};
use crate::wire::removal;

const INTERVAL: Duration = Duration::from_secs(1);
/// The precision of the kernel's times.
const CLOCK_TICK: Duration = Duration::from_millis(10);
const CANCELLING: [i32; 3] = [SIGINT, SIGQUIT, SIGTERM];

pub(super) struct OutageWatch {
    forwarded: mpsc::Sender<(i32, Instant)>,
    thread: JoinHandle<io::Result<Option<i32>>>,
}

impl OutageWatch {
    /// Returns `None` for a link that does not wait for the end of an outage.
    pub(super) fn start(link: &File) -> io::Result<Option<OutageWatch>> {
        let stream = TcpStream::from(OwnedFd::from(link.try_clone()?));
        if !outage::is_extended(&stream) {
            return Ok(None);
        }
        let (forwarded, signals) = mpsc::channel();
        let thread = std::thread::Builder::new().spawn(move || watch(&stream, &signals))?;
        Ok(Some(OutageWatch { forwarded, thread }))
    }

    /// Call before forwarding a signal.
    pub(super) fn on_signal(&self, signal: i32) {
        let _ = self.forwarded.send((signal, Instant::now()));
    }

    /// Returns the signal for which the link was closed, if any.
    pub(super) fn finish(self) -> Option<i32> {
        drop(self.forwarded);
        self.thread.join().ok()?.ok()?
    }
}

fn watch(stream: &TcpStream, signals: &mpsc::Receiver<(i32, Instant)>) -> io::Result<Option<i32>> {
    let (node, timeout) = (config::links::peer_node(stream)?, outage::timeout(stream)?);
    let (mut monitor, mut undelivered) = (Monitor::default(), Vec::new());
    let name = config::outage::label(node);
    let mut silent_checks = 0;
    while monitor.silence() < timeout {
        match signals.recv_timeout(INTERVAL) {
            Err(RecvTimeoutError::Disconnected) => return Ok(None),
            received => undelivered.extend(received),
        }
        let was_unreachable = monitor.is_unreachable();
        let (now, info) = (Instant::now(), monitor.update(stream)?);
        if !undelivered.is_empty() {
            let silence = info.since_ack.max(control::backlog(stream).silence);
            undelivered.retain(|(_, at)| now - *at < silence + CLOCK_TICK);
        }
        if !monitor.is_unreachable() {
            // Its mosd may be all that is down, so the job is left alone.
            let is_silent = !info.is_retrying
                && info.since_data > INTERVAL
                && down_nodes::contains(&config::Paths::from_env(), node);
            silent_checks = if is_silent { silent_checks + 1 } else { 0 };
            if silent_checks == scaled(outage::NETWORK_TIMEOUT).as_secs() / INTERVAL.as_secs() {
                tell_user(&format!("{name} does not respond; waiting for it"));
            }
            continue;
        }
        if let Some(signal) = cancellation(&undelivered) {
            tell_user(&format!(
                "{name} is unreachable; the job will be killed when it responds"
            ));
            outage::abandon(stream);
            return Ok(Some(signal));
        }
        if removal::is_removed(&config::Paths::from_env(), node) {
            tell_user(&format!("{name} has been removed from the cluster"));
            break;
        }
        if !was_unreachable {
            tell_user(&config::outage::notice(node));
        }
    }
    outage::abandon(stream);
    Ok(None)
}

/// A signal that ends the wait, among those forwarded in vain or not read yet.
fn cancellation(undelivered: &[(i32, Instant)]) -> Option<i32> {
    let status = procfs::status(std::process::id() as i32).unwrap_or_default();
    let all = undelivered
        .iter()
        .fold(status.shared_pending, |set, (signal, _)| set | bit(*signal));
    CANCELLING
        .into_iter()
        .find(|signal| all & !status.ignored & bit(*signal) != 0)
}

fn tell_user(what: &str) {
    if socket::wait_writable(&io::stderr(), Duration::ZERO).unwrap_or(false) {
        let command = procfs::comm(std::process::id() as i32).unwrap_or_default();
        let _ = io::stderr().write_all(format!("{command}: {what}\n").as_bytes());
    }
}
