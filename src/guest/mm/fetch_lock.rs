//! Lets the guests that miss one file in the node's cache at the same time share a transfer.
//!
//! Each file has a byte in a cache segment of the user, which is locked while a host fetches the
//! file. The lock only saves work: a host that cannot get it fetches its own copy.

use std::fs::File;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::guest::control::Control;
use crate::guest::host::lock;
use crate::migrate::deputy::Meanwhile;
use crate::sys::file_ops::RecordLock;
use crate::wire::codec;
use crate::wire::control::HomeFile;

/// The holder's deputy may be stopped, so a wait lasts only as long as a slow transfer.
const MIN_WAIT: Duration = Duration::from_millis(500);
const MAX_WAIT: Duration = Duration::from_secs(10);
const BYTES_PER_MS: u64 = 20_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Released on drop.
pub(crate) struct FetchLock {
    segment: File,
}

impl FetchLock {
    /// A smaller file takes less time to fetch than to wait for.
    pub(crate) const MIN_SIZE: u64 = 1 << 20;

    /// Locks nothing yet.
    pub(crate) fn open(control: &Mutex<Control>, home: Ipv4Addr) -> Option<FetchLock> {
        let segment = lock(control).lockable_segment(&HomeFile::locks(home))?;
        Some(FetchLock { segment })
    }

    /// Waits until no other guest is fetching `file`.
    pub(crate) fn acquire(control: &Mutex<Control>, file: &HomeFile) -> Option<FetchLock> {
        let locks = FetchLock::open(control, file.home)?;
        let wait = MAX_WAIT.min(MIN_WAIT + Duration::from_millis(file.size / BYTES_PER_MS));
        let deadline = Instant::now() + wait;
        while !locks.try_byte(file, false) {
            if Instant::now() >= deadline {
                return None;
            }
            control.wait(&[], Some(RETRY_INTERVAL)).ok()?;
        }
        Some(locks)
    }

    /// Returns false while another migration carries `file`. These have a byte of their own, so that
    /// they never wait for a stopped deputy.
    pub(crate) fn try_for_arrival(&self, file: &HomeFile) -> bool {
        let is_free = self.try_byte(file, true);
        if is_free {
            self.try_byte(file, false);
        }
        is_free
    }

    fn try_byte(&self, file: &HomeFile, is_arrival: bool) -> bool {
        let byte = RecordLock {
            kind: libc::F_WRLCK,
            start: (u64::from(is_arrival) << 32 | u64::from(crc32fast::hash(&codec::encode(file))))
                as _,
            len: 1,
        };
        !byte
            .set(&self.segment)
            .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}
