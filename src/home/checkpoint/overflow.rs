//! Restarts a job that is larger than its home. Its workers are restored one at a time, and frozen
//! before they run. They are thawed on servers when the whole job exists.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;

use crate::home::checkpoint::saved::tree::record::SavedTree;
use crate::home::mover::OutJob;
use crate::home::mover::capture::process::Process;
use crate::home::mover::freeze::freeze_restored;
use crate::home::mover::interrupted::lasting;
use crate::home::mover::roles::FromMoverExt;
use crate::image::Program;
use crate::image::restore::replace::Replaced;
use crate::sys::procfs;
use crate::wire::client::{Client, Welcome};
use crate::wire::frame::read_frame;

/// Freezing a smaller process gains too little.
const MIN_BYTES: u64 = 8 << 20;

/// The processes to freeze, with their sizes in bytes. Only those that have migrated before,
/// and may do so again, qualify.
pub(super) fn select(saved: &SavedTree, warden: &mut UnixStream) -> io::Result<BTreeMap<i32, u64>> {
    FromMoverExt::AskRoom.send(warden)?;
    let free: u64 = read_frame(warden, size_of::<u64>())?;
    let (mut candidates, mut total) = (Vec::new(), 0);
    for (member, (program, table)) in saved.tree.living().zip(&saved.programs) {
        let bytes: u64 = table.runs().map(|it| it.bytes()).sum();
        let mut roles = saved.job.roles.processes.iter();
        let may_freeze = member.pid != saved.tree.members[0].pid
            && member.settings.freezable
            && !member.settings.locked
            && program.locked.is_empty()
            && roles.any(|it| it.pid == member.pid && (it.has_migrated || it.is_worker));
        candidates.extend((may_freeze && bytes >= MIN_BYTES).then_some((member.pid, bytes)));
        total += bytes;
    }
    Ok(largest(candidates, total, free))
}

/// None if the `total` fits. Otherwise enough to leave half of the memory for thawing them.
fn largest(mut candidates: Vec<(i32, u64)>, mut total: u64, free: u64) -> BTreeMap<i32, u64> {
    let mut selected = BTreeMap::new();
    let limit = if total <= free / 4 * 3 {
        total
    } else {
        free / 2
    };
    candidates.sort_by_key(|(_, bytes)| *bytes);
    while total > limit
        && let Some((pid, bytes)) = candidates.pop()
    {
        selected.insert(pid, bytes);
        total -= bytes;
    }
    selected
}

/// Freezes the process that has just become `program`.
pub(super) fn freeze(
    (replaced, program): (Replaced, &Program),
    here: &Welcome,
    warden: &mut UnixStream,
    client: &mut Client,
) -> io::Result<()> {
    let threads = (replaced.threads(), lasting::resumed_now(program));
    let pid = threads.0[0];
    // Its image is read only to thaw it here, which needs nothing that the warden knows.
    let job = OutJob {
        pid,
        node: here.address,
        tree: 0,
        nmigs: 0,
        cpu_away_ns: 0,
        threads_away: Vec::new(),
        unsupported: 0,
        filters: procfs::status(pid)?.filters,
        start: None,
        executes: false,
        executor: None,
        portable: None,
        saw_more: false,
        survives: false,
        private: false,
        plugs: Vec::new(),
        parked: false,
        is_young: false,
        has_place: false,
    };
    freeze_restored(Process::new(&job, here), threads, warden, client).map_err(|why| {
        io::Error::other(format!(
            "home lacks the memory for the job, and it cannot be frozen: {why}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_frozen_while_the_job_fits() {
        let frozen =
            |free| Vec::from_iter(largest(vec![(2, 30), (3, 50), (4, 10)], 100, free).into_keys());
        assert_eq!(frozen(140), [0; 0]);
        assert_eq!(frozen(120), [3]);
        assert_eq!(frozen(60), [2, 3]);
        assert_eq!(frozen(0), [2, 3, 4]);
    }
}
