//! Writes into another process that a look at its written pages cannot miss.
//!
//! The kernel notes such a write when it gets hold of the pages, and copies the bytes afterwards. A look in between takes the note away, and
//! whoever has looked may read the pages before the bytes are there: nothing would tell of them any more. So a write that a look may have
//! crossed is made once more. That is noted when the bytes are there, and neither side waits for the other.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

static BEGUN: AtomicU64 = AtomicU64::new(0);
static ENDED: AtomicU64 = AtomicU64::new(0);

/// As long as there is one, notes of writes may be taken away from memory that this process writes: by one of its threads, or by a helper.
#[derive(Debug)]
pub struct Looking(());

impl Looking {
    pub fn begin() -> Looking {
        BEGUN.fetch_add(1, SeqCst);
        Looking(())
    }
}

impl Drop for Looking {
    fn drop(&mut self) {
        ENDED.fetch_add(1, SeqCst);
    }
}

/// Makes a write, and again if a look may have crossed it; gives what the first one gave.
pub(super) fn noted<T>(write: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let ended = ENDED.load(SeqCst);
    let written = write();
    if BEGUN.load(SeqCst) != ended {
        // Also one that has failed may have written a part. What is gone by now needs no note.
        let _ = write();
    }
    written
}
