//! The traffic of mosd's bandwidth tests so far. mosd records it, and a job's summary includes it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use super::Paths;
use crate::sys::tcp_counters::TcpCounters;

fn file(paths: &Paths) -> PathBuf {
    paths.var().join("link-tests")
}

/// Zero before the first test.
pub(crate) fn totals(paths: &Paths) -> TcpCounters {
    let text = fs::read_to_string(file(paths)).unwrap_or_default();
    let mut numbers = text.split_whitespace().map(|it| it.parse().unwrap_or(0));
    TcpCounters {
        sent: numbers.next().unwrap_or(0),
        received: numbers.next().unwrap_or(0),
        round_trips: 0,
    }
}

pub(crate) fn add(paths: &Paths, test: TcpCounters) -> io::Result<()> {
    static WRITER: Mutex<()> = Mutex::new(());
    let _alone = WRITER.lock().unwrap_or_else(PoisonError::into_inner);
    let TcpCounters { sent, received, .. } = totals(paths).plus(test);
    // The text never gets shorter, and a reader must not find the file empty.
    let mut options = File::options();
    let file = options
        .write(true)
        .create(true)
        .truncate(false)
        .open(file(paths))?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all_at(format!("{sent:20} {received:20}\n").as_bytes(), 0)
}
