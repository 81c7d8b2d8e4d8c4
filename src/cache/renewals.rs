//! Lets the hosts of a node share the renewals of a manifest of installed software.
//!
//! mosd gives each user a small table in memory. A host records when it has requested a renewal, and how
//! many changes the manifest had by then. Any host that has applied as many needs no request of its own.
//! An entry includes a digest, so one that is partly written, or that of another job, is ignored.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use crate::cache::service::{Request, Service};
use crate::sys::process;

/// A syscall of the guest waits meanwhile, and the table only saves requests.
const TIMEOUT: Duration = Duration::from_millis(500);
const ENTRIES: u64 = 128;
const TIME_LEN: usize = size_of::<i64>();
const ENTRY_LEN: usize = 32;

/// An empty table, whose size no user can change.
pub(crate) fn new_table() -> io::Result<File> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let table = File::from(memfd_create("mos-renewals", flags)?);
    table.set_len(ENTRIES * ENTRY_LEN as u64)?;
    let seals = SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL;
    fcntl_add_seals(&table, seals)?;
    Ok(table)
}

/// Identifies the manifest of a job.
#[derive(Clone, Copy)]
pub(crate) struct ManifestId {
    pub home: Ipv4Addr,
    pub service_pid: i32,
    /// The inode number of the service's connection to the job's warden.
    pub job_inode: u64,
}

pub(crate) struct Renewals {
    table: File,
    manifest: ManifestId,
}

impl Renewals {
    /// `None` with a mosd of a release that has no table, or one that does not answer in time.
    pub(crate) fn connect(manifest: ManifestId) -> Option<Renewals> {
        let table = Service::with_timeout(TIMEOUT).ask(&Request::Renewals)?.1?;
        Some(Renewals { table, manifest })
    }

    fn offset(&self) -> u64 {
        let home = u64::from(self.manifest.home.to_bits());
        self.manifest.job_inode.wrapping_add(home) % ENTRIES * ENTRY_LEN as u64
    }

    /// `time_ns` is on the monotonic clock.
    fn entry(&self, changes: u64, time_ns: i64) -> [u8; ENTRY_LEN] {
        let mut hasher = blake3::Hasher::new();
        hasher
            .update(&self.manifest.home.octets())
            .update(&self.manifest.service_pid.to_ne_bytes())
            .update(&self.manifest.job_inode.to_ne_bytes())
            .update(&changes.to_ne_bytes())
            .update(&time_ns.to_ne_bytes());
        let mut entry = *hasher.finalize().as_bytes();
        entry[..TIME_LEN].copy_from_slice(&time_ns.to_ne_bytes());
        entry
    }

    /// The latest time at which the manifest is known to have had only this many changes.
    pub(crate) fn latest(&self, changes: u64) -> Option<Instant> {
        let mut entry = [0; ENTRY_LEN];
        self.table.read_exact_at(&mut entry, self.offset()).ok()?;
        let time_ns = i64::from_ne_bytes(*entry.first_chunk()?);
        if entry != self.entry(changes, time_ns) {
            return None;
        }
        // In this order, a delay between the two readings makes the result earlier.
        let (now, now_ns) = (Instant::now(), process::monotonic_ns());
        let age_ns = u64::try_from(now_ns.checked_sub(time_ns)?).ok()?;
        now.checked_sub(Duration::from_nanos(age_ns))
    }

    /// Records that the manifest had only this many changes at some time after `requested`.
    pub(crate) fn publish(&self, changes: u64, requested: Instant) {
        if self.latest(changes).is_none_or(|it| it < requested) {
            let time_ns = process::monotonic_ns() - requested.elapsed().as_nanos() as i64;
            let entry = self.entry(changes, time_ns);
            // Without the entry, other hosts make their own requests.
            let _ = self.table.write_all_at(&entry, self.offset());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(table: &File, job_inode: u64) -> Renewals {
        Renewals {
            table: table.try_clone().unwrap(),
            manifest: ManifestId {
                home: Ipv4Addr::LOCALHOST,
                service_pid: 100,
                job_inode,
            },
        }
    }

    #[test]
    fn a_renewal_counts_only_for_the_same_manifest_with_the_same_changes() {
        let (table, requested) = (new_table().unwrap(), Instant::now());
        let (first, second) = (host(&table, 7), host(&table, 7));
        assert_eq!(second.latest(0), None);
        first.publish(3, requested);
        assert!(second.latest(3).is_some_and(|it| it <= requested));
        assert_eq!(second.latest(2), None);
        assert_eq!(host(&table, 7 + ENTRIES).latest(3), None);
    }

    #[test]
    fn a_partly_written_entry_is_ignored() {
        let table = new_table().unwrap();
        let renewals = host(&table, 0);
        renewals.publish(0, Instant::now());
        let later = process::monotonic_ns().to_ne_bytes();
        table.write_all_at(&later, renewals.offset()).unwrap();
        assert_eq!(renewals.latest(0), None);
    }

    #[test]
    fn a_user_cannot_enlarge_the_table() {
        assert!(new_table().unwrap().set_len(1 << 20).is_err());
    }
}
