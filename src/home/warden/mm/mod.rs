//! What remains at home of a remote process's memory: leases on the files that it maps shared,
//! detection of external readers, and the home copy of its pages.
//!
//! No other process may see stale memory: an access blocks until the process has returned. The
//! state is per process, is not inherited on fork and is kept across exec. It is set up when the
//! process leaves and released when it returns.

pub mod keeper;
mod leases;
mod readers;

pub use self::leases::FileLeases;
pub use self::readers::{ExternalReaders, ReaderAction, Readers, lend_device, set_device};
use crate::home::warden::link::HostId;
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::Pid;
use crate::sys::{procfs, room};
use crate::wire::ctl::ToHost;

/// Asks hosts to give up home copies, which only speed up a return, if memory is short.
pub fn reclaim(tree: &Tree) -> Vec<(HostId, ToHost)> {
    const MIN_BYTES: u64 = 8 << 20;
    let request = |process: &Process| {
        let (host, Pid(pid)) = (process.host()?, process.pid());
        let bytes = procfs::own_bytes(pid).ok()?;
        (bytes >= MIN_BYTES && room::is_short(pid, bytes).ok()?)
            .then_some((host, ToHost::FreeCopy { pid }))
    };
    tree.iter().filter_map(request).collect()
}
