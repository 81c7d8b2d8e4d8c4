//! Shows the warden that a host is alive while it cannot answer probes.

use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;

use crate::guest::control::Control;
use crate::guest::host::lock;
use crate::sys::outage::NETWORK_TIMEOUT;
use crate::sys::timeout::scaled;
use crate::wire::ctl_ext::{FromHostExt, Reads};

/// Runs `work`, which must have timeouts of its own, and sends the warden empty reports meanwhile.
pub(crate) fn with_keepalive<T>(control: &Mutex<Control>, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_running, done) = mpsc::channel::<()>();
        let interval = scaled(NETWORK_TIMEOUT) / 4;
        let report = move || {
            while done.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                lock(control).try_send(&FromHostExt::Reads(Reads::default()));
            }
        };
        if let Err(error) = thread::Builder::new().spawn_scoped(scope, report) {
            log::debug!("cannot start the keepalive thread: {error}");
        }
        work()
    })
}
