//! Checks a new worker that has many fds, at a cost that hardly depends on their number.
//!
//! Worker N of a pool inherits 2N pipes, and `/proc` takes several microseconds for each. No pipe is an
//! obstacle, so the stub tells which fds are anything else, and only those are examined.

use std::io;

use crate::home::mover::OutJob;
use crate::home::mover::capture::shared;
use crate::image::Area;
use crate::image::capture::check::{self, Fds};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::script::{Arg, Script};
use crate::migrate::inherited::Locks;
use crate::sys::procfs::{self, FdsReadOnce};
use crate::sys::{abi, locks};
use crate::wire::refusal::Refusal;

/// A script for this many fds fits the stub's buffer.
const BATCH: usize = 2048;

/// Has the checks before the stub is mapped see no fds. If so, [`examine`] must follow.
///
/// A process that has run for longer may use fds with which the stub should not be mapped at all.
pub(super) fn postpone(job: &OutJob, fds: &FdsReadOnce) -> bool {
    let has_many = job.is_young && job.start.is_none() && Fds::unless_many(job.pid) == Fds::Skipped;
    if has_many {
        fds.replace(Vec::new());
    }
    has_many
}

/// Completes the checks and the marks of `areas` that depend on fds.
pub(super) fn examine(
    job: &OutJob,
    fds: &FdsReadOnce,
    deputy: &mut Deputy,
    areas: &mut [Area],
) -> Result<Locks, Refusal> {
    let all = Vec::from_iter((0..).take(procfs::fd_table_size(job.pid)?));
    let no_pipes = select(deputy, &all, libc::F_GETPIPE_SZ, |result| result < 0)?;
    let open = select(deputy, &no_pipes, libc::F_GETFD, |result| result >= 0)?;
    let tid = procfs::living(job.pid);
    let targets = procfs::targets_of(tid, open)?;
    let locks = match locks::are_unlocked(tid, &targets) {
        true => Locks::None,
        false => Locks::Unknown,
    };
    let readable = targets.into_iter().filter_map(|(fd, it)| Some((fd, it?)));
    fds.replace(readable.collect());
    match shared::mark_and_check(job.pid, areas, job.filters, check::why_not_by_fds) {
        Some(why) => Err(Refusal::lasting(why)),
        None => Ok(locks),
    }
}

/// The `fds` for which the result of `fcntl(fd, command)` is accepted.
fn select(
    deputy: &mut Deputy,
    fds: &[i32],
    command: i32,
    accepts: fn(i64) -> bool,
) -> io::Result<Vec<i32>> {
    let mut selected = Vec::new();
    for batch in fds.chunks(BATCH) {
        let mut script = Script::default();
        let call = |fd: &i32| {
            let args = [*fd, command].map(|it| Arg::Word(it as u64));
            script.call(abi::SYS_FCNTL, &args)
        };
        let steps = Vec::from_iter(batch.iter().map(call));
        let results = deputy.run_uncompressed(script)?;
        for (fd, step) in batch.iter().zip(steps) {
            if accepts(results.value(step).ok_or(io::ErrorKind::UnexpectedEof)?) {
                selected.push(*fd);
            }
        }
    }
    Ok(selected)
}
