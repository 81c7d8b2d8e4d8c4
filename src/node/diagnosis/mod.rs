//! Checks this node's configuration files, and what they refer to, for `mosctl doctor`.
//!
//! mosd answers each request on a thread, because a name service or a network filesystem may block.
//! If mosd is not running, doctor calls [`diagnose`] itself.

pub(super) mod bandwidth;
mod directories;
mod files;

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use crate::config::{ConfigError, Paths};
use crate::wire::diagnosis::Diagnosis;
use crate::wire::frame::write_frame;

const MAX_THREADS: usize = 16;
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Messages quote the files, whose lines can have any length.
const MAX_CHARS: usize = 500;

/// Runs all checks with the permissions of the calling process.
pub fn diagnose(paths: &Paths) -> Diagnosis {
    let mut findings = Findings::default();
    files::check(paths, &mut findings);
    super::queue::unfit_nodes(paths)
        .iter()
        .for_each(|note| findings.note(note));
    directories::check(paths, &mut findings);
    findings.0
}

/// Answers requests. Each running thread holds a reference.
#[derive(Default)]
pub struct Diagnoses(Arc<()>);

impl Diagnoses {
    /// `stream` must be in blocking mode.
    pub fn answer(&self, paths: &Paths, mut stream: TcpStream) -> io::Result<()> {
        if Arc::strong_count(&self.0) > MAX_THREADS {
            return Err(io::Error::other("too many unfinished configuration checks"));
        }
        stream.set_write_timeout(Some(SEND_TIMEOUT))?;
        let (running, paths) = (Arc::clone(&self.0), paths.clone());
        let thread = std::thread::Builder::new().spawn(move || {
            if let Err(error) = write_frame(&mut stream, &diagnose(&paths)) {
                log::debug!("cannot send the result of the configuration check: {error}");
            }
            let _ = bandwidth::acknowledge(&mut stream);
            bandwidth::record_traffic(&paths, &stream);
            drop(running);
        });
        thread.map(drop)
    }
}

/// Collects findings without duplicates.
#[derive(Default)]
struct Findings(Diagnosis);

impl Findings {
    fn fault(&mut self, what: &str, remedy: &str) {
        let fault = (truncate(what), truncate(remedy));
        if !self.0.faults.contains(&fault) {
            self.0.faults.push(fault);
        }
    }

    fn note(&mut self, what: &str) {
        let note = truncate(what);
        if !self.0.notes.contains(&note) {
            self.0.notes.push(note);
        }
    }

    fn invalid(&mut self, error: &ConfigError) {
        let remedy = "correct the file; mosd reloads it within ten seconds";
        self.fault(&error.to_string(), remedy);
    }

    /// The contents of a file if it is valid. Otherwise records the error.
    fn valid<T>(&mut self, read: Result<T, ConfigError>) -> Option<T> {
        read.map_err(|error| self.invalid(&error)).ok()
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(MAX_CHARS).collect()
}
