//! A mosd that has just ended may be there again in a moment, as in an upgrade: what cannot be done without one waits for that.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use super::client::Client;
use super::control::{FromMosd, Outcome, ToMosd};
use crate::config::Paths;
use crate::sys::errno::is_cut;
use crate::sys::{process, tracked};

/// How long after its end it is awaited.
const RESTART: Duration = Duration::from_secs(10);
/// How long one is awaited that was killed, of which nobody knows when.
const KILLED: Duration = Duration::from_secs(3);
const ASK_AGAIN: Duration = Duration::from_millis(20);

/// The pid given to [`persist_for`], or 0.
static QUEUED_JOB: AtomicI32 = AtomicI32::new(0);

/// Makes [`with_mosd`] wait for a new mosd for as long as the process `job` lives. A queued job must not fail because mosd is down just when it starts.
pub fn persist_for(job: Option<i32>) {
    QUEUED_JOB.store(job.unwrap_or(0), Ordering::Relaxed);
}

/// Whether [`persist_for`] is in effect.
pub fn persists() -> bool {
    let job = QUEUED_JOB.load(Ordering::Relaxed);
    job != 0 && tracked::alive(job)
}

/// Has `ask` done with a connection to mosd, once more if that ends meanwhile.
///
/// # Errors
///
/// Those of `ask`, and of [`Client::connect`] if no mosd is started again.
pub fn with_mosd<T>(ask: impl Fn(Client) -> io::Result<T>) -> io::Result<T> {
    let paths = Paths::from_env();
    let begun = Instant::now();
    loop {
        let error = match Client::connect(&paths) {
            Ok(client) => match ask(client) {
                Err(error) if is_cut(&error) => error,
                done => return done,
            },
            Err(error) => error,
        };
        let returns = match error.kind() {
            // The socket was there until its end.
            io::ErrorKind::NotFound => changed_within(paths.socket().parent(), RESTART),
            io::ErrorKind::PermissionDenied => false,
            _ => begun.elapsed() < KILLED,
        };
        if returns {
            std::thread::sleep(ASK_AGAIN);
        } else if persists()
            && error.kind() != io::ErrorKind::PermissionDenied
            && paths.etc().exists()
        {
            std::thread::sleep(Duration::from_secs(1));
        } else {
            return Err(error);
        }
    }
}

/// The next process or thread that is made at this node gets this number, if it is free and nobody else makes one before.
///
/// # Errors
///
/// In words, where neither this process nor mosd may say so.
pub fn next_number(number: i32) -> io::Result<()> {
    if process::number_next(number).is_ok() {
        return Ok(());
    }
    match with_mosd(|mut client| client.ask(&ToMosd::Number { next: number }))? {
        FromMosd::Result(Outcome::Done) => Ok(()),
        _ => Err(io::Error::other(
            "restoring pids requires mosd to run as root",
        )),
    }
}

fn changed_within(dir: Option<&Path>, time: Duration) -> bool {
    let changed = dir.and_then(|dir| dir.metadata().ok()?.modified().ok());
    changed.is_some_and(|changed| changed.elapsed().is_ok_and(|since| since < time))
}
