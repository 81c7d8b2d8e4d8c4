//! Establishes that a file's contents cannot change before its change time does.
//!
//! A `write` sets that time before it copies, and a store to a dirty mapped page does not set it.
//! Home therefore waits for running writes and cleans the pages. A lease would rule out both, but
//! makes other programs' nonblocking opens fail.

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use super::query::{Asked, CWD, Kind, Query};
use crate::guest::task::FileStat;
use crate::migrate::deputy::script::{Arg, Results, Script, Step};
use crate::sys::abi;
use crate::sys::filesystems::{FIEMAP, SEEK_DATA, syncing_fiemap, timestamps_all_writers};
use crate::sys::mem::word64;

/// No lock waits for direct writes and write faults, so the age must exceed their duration. This is
/// twice the kernel's usual I/O timeout, and also leaves few dirty pages to flush.
const MIN_AGE_S: u64 = 60;

static MIN_AGE: LazyLock<Duration> = LazyLock::new(|| {
    let seconds = std::env::var("MOS_CACHE_AGE")
        .ok()
        .and_then(|it| it.parse().ok());
    Duration::from_secs(seconds.unwrap_or(MIN_AGE_S).max(1))
});

/// Whether the last change is long enough before `now`.
pub fn is_old(file: &FileStat, now: Duration) -> bool {
    file.ctime[1] != 0 && now.saturating_sub(time(file.ctime)) >= *MIN_AGE
}

/// The same by this node's clock, which proves nothing.
pub fn seems_old(file: &FileStat) -> bool {
    is_old(file, UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn time([seconds, nanoseconds]: [u64; 2]) -> Duration {
    Duration::from_secs(seconds).saturating_add(Duration::from_nanos(nanoseconds))
}

/// A reading of home's `CLOCK_REALTIME`.
#[derive(Clone, Copy)]
pub struct Clock(Step, usize);

impl Clock {
    pub fn ask(script: &mut Script) -> Clock {
        let output = script.output(16);
        Clock(
            script.call(abi::SYS_CLOCK_GETTIME, &[Arg::Word(0), Arg::Output(output)]),
            output,
        )
    }

    /// Zero after a failure.
    pub fn time(self, results: &Results) -> Duration {
        match results.value(self.0) {
            0 => time([0, 8].map(|at| word64(results.output(self.1, 16), at))),
            _ => Duration::ZERO,
        }
    }
}

#[derive(Clone, Copy)]
pub struct Proof {
    clock: Clock,
    statfs: Asked,
    wait: Step,
    flush: Step,
}

impl Proof {
    pub fn ask(script: &mut Script, fd: Arg) -> Proof {
        let map = script.input(&syncing_fiemap());
        Proof {
            clock: Clock::ask(script),
            statfs: Query::new(Kind::Fstatfs, CWD, Vec::new()).ask_at(script, fd),
            // This takes the inode's lock, as reads do on XFS, and fails without moving the offset.
            wait: script.call(
                abi::SYS_LSEEK,
                &[fd, Arg::Word(i64::MAX as u64), Arg::Word(SEEK_DATA)],
            ),
            // Unlike `fsync`, this does not consume a writeback error.
            flush: script.call(abi::SYS_IOCTL, &[fd, Arg::Word(FIEMAP), map]),
        }
    }

    /// Whether data that is read later belongs to `version`, if the file has that version afterwards.
    pub fn holds(self, results: &Results, version: &FileStat) -> bool {
        self.statfs
            .success(results)
            .is_some_and(|it| timestamps_all_writers(word64(&it, 0)))
            && is_old(version, self.clock.time(results))
            && results.value(self.wait) == -i64::from(abi::ENXIO)
            && results.value(self.flush) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_coarse_and_invalid_times_identify_nothing() {
        let old = |ctime| {
            let file = FileStat {
                ctime,
                ..FileStat::parse(&[0; FileStat::LEN])
            };
            is_old(&file, Duration::from_secs(100))
        };
        assert!(old([39, 1]) && !old([40, 1]));
        assert!(!old([1, 0]) && !old([u64::MAX; 2]));
    }
}
