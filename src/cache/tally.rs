//! What a host has read without the warden's seeing it, for `mosrun --summary`.
//!
//! All guests of a host belong to one job, so any of them can report the total.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::sys::tcp_counters::TcpCounters;
use crate::wire::ctl_ext::Reads;

/// A guest that keeps running reports a small amount at most this often, and a large one at once.
const INTERVAL: Duration = Duration::from_millis(100);
const SMALL: u64 = 64 << 10;
const LARGE: u64 = 8 << 20;

/// The amounts, and the time of the first of them.
static UNREPORTED: Mutex<Option<(Reads, Instant)>> = Mutex::new(None);

fn unreported() -> MutexGuard<'static, Option<(Reads, Instant)>> {
    UNREPORTED.lock().unwrap_or_else(PoisonError::into_inner)
}

fn add(change: impl FnOnce(&mut Reads)) {
    let new = || (Reads::default(), Instant::now());
    change(&mut unreported().get_or_insert_with(new).0);
}

/// Counts bytes from this node's own mounts that home would otherwise have sent.
pub(crate) fn add_direct(bytes: u64) {
    add(|it| it.direct += bytes);
}

/// Counts traffic with `mos-software`, as seen from this end.
pub(crate) fn add_software(traffic: TcpCounters) {
    add(|it| it.software = it.software.plus(traffic));
}

/// Whether the amounts justify a message of their own.
pub(crate) fn is_due() -> bool {
    unreported().is_some_and(|(reads, since)| {
        let bytes = reads.direct + reads.software.received;
        bytes >= LARGE || bytes >= SMALL && since.elapsed() >= INTERVAL
    })
}

/// Passes any amounts to `send`, and keeps them if that returns false.
pub(crate) fn report(send: impl FnOnce(Reads) -> bool) {
    let taken = unreported().take();
    if let Some((reads, _)) = taken
        && !send(reads)
    {
        add_direct(reads.direct);
        add_software(reads.software);
    }
}
