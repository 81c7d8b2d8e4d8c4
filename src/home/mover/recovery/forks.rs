//! Decides whether a fork since the last recovery point stands, or is to be repeated.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use super::fence::shut_down_channel;
use super::state::has_point;
use crate::image::format::calls::Calls;
use crate::image::store::journal::Effect;
use crate::migrate::deputy::Deputy;
use crate::sys::stub::stage::journal::{FORKER, Forker, REPLY_VALUE};
use crate::sys::{abi, mem, procfs};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Takes the last effect of each thread. Returns the pids of the children that have exited without an
/// effect, and reaps them.
pub(super) fn settle<'a>(
    process: (i32, u64),
    threads: impl Iterator<Item = (Option<&'a Effect>, &'a mut Deputy)>,
    journal: &File,
) -> io::Result<Vec<i64>> {
    let mut cancelled = Vec::new();
    for (_, deputy) in threads.filter(|it| matches!(it.0, Some(Effect::Fork))) {
        let child = mem::read_word(process.0, deputy.base + REPLY_VALUE)? as i64;
        if child > 0 && !stands(process, deputy, child as i32, journal)? {
            cancelled.push(child);
        }
    }
    Ok(cancelled)
}

/// Waits until `child` is no longer provisional. `deputy` is the thread that has forked.
fn stands(
    (pid, first): (i32, u64),
    deputy: &mut Deputy,
    child: i32,
    journal: &File,
) -> io::Result<bool> {
    let forker = Forker::new(pid, first, deputy.base);
    while is_provisional(child, first, forker) {
        // Its host may be behind a partition. It may also have exited by now.
        let _ = shut_down_channel(child, first);
        std::thread::sleep(POLL_INTERVAL);
    }
    let mut marker = [0; 4];
    journal.read_exact_at(&mut marker, forker.marker())?;
    if i32::from_le_bytes(marker) != child {
        return Ok(true);
    }
    // An earlier mover may have reaped it.
    deputy.raw_call(abi::SYS_WAIT4, [child as u64, 0, abi::WALL, 0, 0, 0])?;
    Ok(false)
}

fn is_provisional(child: i32, first: u64, forker: Forker) -> bool {
    procfs::stat(child).is_ok_and(|it| it.ppid == forker.pid())
        && mem::read_word(child, first + FORKER).is_ok_and(|it| it == forker.0)
        && has_point(child)
}
