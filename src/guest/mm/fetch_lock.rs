//! Lets the guests that miss one file in the node's cache at the same time share a transfer.
//!
//! Each file has one byte in a cache segment of the user, which is locked while a host fetches the
//! file. The lock only saves work: a host that cannot get it fetches its own copy.

use std::fs::File;
use std::io::ErrorKind;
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
    _file: File,
}

impl FetchLock {
    /// A smaller file takes less time to fetch than to wait for.
    pub(crate) const MIN_SIZE: u64 = 1 << 20;

    /// Waits until no other guest is fetching `file`.
    pub(crate) fn acquire(control: &Mutex<Control>, file: &HomeFile) -> Option<FetchLock> {
        let segment = lock(control).lockable_segment(&HomeFile::locks(file.home))?;
        let byte = RecordLock {
            kind: libc::F_WRLCK,
            start: crc32fast::hash(&codec::encode(file)).into(),
            len: 1,
        };
        let wait = MAX_WAIT.min(MIN_WAIT + Duration::from_millis(file.size / BYTES_PER_MS));
        let deadline = Instant::now() + wait;
        loop {
            match byte.set(&segment) {
                Err(error)
                    if error.kind() == ErrorKind::WouldBlock && Instant::now() < deadline =>
                {
                    control.wait(&[], Some(RETRY_INTERVAL)).ok()?;
                }
                result => return result.ok().map(|()| FetchLock { _file: segment }),
            }
        }
    }
}
