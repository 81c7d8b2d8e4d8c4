//! What the stub of a deputy records about its protection.

use std::io;

use crate::home::mover::inject::stubs;
use crate::image::format::ranges::Range;
use crate::sys::mem;
use crate::sys::stub;
use crate::sys::stub::stage::journal::{self, JOURNALED};

#[derive(Clone, Copy)]
pub(in crate::home) struct Protection {
    decided: u32,
    renews: u64,
    /// The fd of its journal.
    pub journal: u64,
    /// The file offsets of its committed records.
    pub records: Range,
    /// The memory that the process needs, in bytes.
    pub size: u64,
    /// A recovery will have to truncate files.
    pub has_appended: bool,
    /// A host will have to replay its task log, even on the home node.
    pub has_task_log: bool,
}

impl Protection {
    /// `None` unless the process is a deputy.
    pub fn of(pid: i32) -> Option<Protection> {
        let first = stubs::deputy(pid).ok()??;
        let decided = mem::read_word(pid, first + stub::DECIDED).ok()? as u32;
        let mut words = [0; (journal::TASK_LOG_END + 8 - journal::FD) as usize];
        mem::read_exact(pid, first + journal::FD, &mut words).ok()?;
        let word = |offset: u64| mem::word64(&words, (offset - journal::FD) as usize);
        Some(Protection {
            decided,
            renews: word(journal::RENEWS),
            journal: word(journal::FD),
            records: (word(journal::START), word(journal::END)),
            size: word(journal::SIZE),
            has_appended: word(journal::APPENDED) != 0,
            has_task_log: word(journal::TASK_LOG_END) > journal::TASK_LOG,
        })
    }

    pub fn has_point(self) -> bool {
        self.decided == JOURNALED
    }

    /// Whether the process would be lost with its host.
    pub fn has_ended(self) -> bool {
        self.decided == stub::COMMITTED
    }

    /// Whether the host of a process with this migration count takes recovery points when it can.
    pub fn is_renewed_by_host(self, nmigs: u32) -> bool {
        self.renews == u64::from(nmigs) + 1
    }
}

pub(in crate::home) fn has_point(pid: i32) -> bool {
    Protection::of(pid).is_some_and(Protection::has_point)
}

/// Makes a process that waits for its recovery die like an unprotected one.
pub(in crate::home) fn abandon(pid: i32) {
    if let Ok(Some(first)) = stubs::deputy(pid) {
        // It may have been killed.
        let _ = mem::write_all(pid, first + stub::DECIDED, &stub::COMMITTED.to_le_bytes());
    }
}

pub(super) fn set_word(pid: i32, address: u64, value: u64) -> io::Result<()> {
    mem::write_all(pid, address, &value.to_le_bytes())
}
