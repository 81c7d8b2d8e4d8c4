//! What remains at home of a remote process's memory: leases on the data files that it maps,
//! detection of external readers, and the home copy of its pages.
//!
//! No other process may see stale memory: an access blocks until the process has returned. The
//! state is per process and is not inherited on fork. It is set up when the
//! process leaves and released when it returns.

pub mod keeper;
mod leases;
mod mapped_file;
mod readers;
mod released;
mod unleased;
mod watches;
mod writer;

use std::collections::{BTreeMap, HashMap};

pub use self::leases::FileLeases;
pub use self::readers::{ExternalReaders, ReaderAction, Readers, lend_device, set_device};
pub(crate) use self::writer::Writer;
use crate::home::warden::link::HostId;
use crate::home::warden::memory::private_bytes;
use crate::home::warden::tree::Tree;
use crate::sys::cgroup::Cgroups;
use crate::sys::ids::Pid;
use crate::sys::{procfs, room};
use crate::wire::ctl::ToHost;

const LARGE_BYTES: u64 = 64 << 20;

/// The sizes of the large home copies, by the cgroups that they are charged to.
#[derive(Default)]
pub(crate) struct HomeCopies(BTreeMap<Cgroups, HashMap<Pid, u64>>);

impl HomeCopies {
    pub(crate) fn any(&self) -> bool {
        !self.0.is_empty()
    }

    pub(crate) fn measure(&mut self, tree: &Tree, pid: Pid) {
        const MIN_BYTES: u64 = 8 << 20;
        self.forget(pid);
        if tree.is(pid, |it| it.host().is_some())
            && let Ok(bytes @ MIN_BYTES..) = procfs::own_bytes(pid.0)
        {
            self.0
                .entry(Cgroups::of(pid.0))
                .or_default()
                .insert(pid, bytes);
        }
    }

    pub(crate) fn forget(&mut self, pid: Pid) {
        self.0.retain(|_, sizes| {
            sizes.remove(&pid);
            !sizes.is_empty()
        });
    }

    /// Asks hosts to give up home copies, which only speed up a return, if memory is short. With
    /// `has_workers`, which rarely return, large copies go at once.
    pub(crate) fn reclaim(&self, tree: &Tree, has_workers: bool) -> Vec<(HostId, ToHost)> {
        let mut requests = Vec::new();
        for sizes in self.0.values() {
            let is_unwanted = |(pid, bytes): (&Pid, &u64)| {
                has_workers && *bytes >= LARGE_BYTES
                    || room::is_short(pid.0, *bytes).unwrap_or(false)
            };
            if sizes.iter().max_by_key(|it| it.1).is_some_and(is_unwanted) {
                let unwanted = sizes.iter().filter(|it| is_unwanted(*it));
                requests.extend(unwanted.filter_map(|it| discard(tree, it)));
            }
        }
        requests
    }

    /// The same for all copies.
    pub(crate) fn reclaim_all(&self, tree: &Tree) -> Vec<(HostId, ToHost)> {
        Vec::from_iter(self.0.values().flatten().filter_map(|it| discard(tree, it)))
    }
}

/// A copy that is mostly its parent's memory is kept: little would be freed, and a return would then
/// need room for all of it.
fn discard(tree: &Tree, (pid, bytes): (&Pid, &u64)) -> Option<(HostId, ToHost)> {
    let host = tree.get(*pid)?.host()?;
    (private_bytes(*pid) >= LARGE_BYTES.min(bytes / 2))
        .then_some((host, ToHost::FreeCopy { pid: pid.0 }))
}
