//! Returns home at a moment when little memory has to be sent.
//!
//! mosd sets a limit for a guest that mostly waits for home, and renews it with each sample. The guest's
//! dirty memory can change much faster, as between two tasks of a worker, so the host compares the two.

use std::io;
use std::sync::{Mutex, Weak};
use std::time::Instant;

use crate::guest::task::{Medium, Task, Thread};
use crate::image::format::areas;
use crate::migrate::outgoing::Outgoing;
use crate::sys::abi;

/// Comparisons are this many times as far apart as they take.
const INTERVAL_FACTOR: u32 = 5;

#[derive(Default)]
pub(super) struct CheapReturn {
    sender: Weak<Mutex<Outgoing>>,
    next_comparison: Option<Instant>,
}

impl Task {
    pub(crate) fn set_memory_sender(&mut self, sender: Weak<Mutex<Outgoing>>) {
        self.cheap_return.sender = sender;
    }

    /// Queues mosd's request for the event loop if its limit allows a return now, and says so.
    /// `unread` is what home has yet to send for a read that the caller can abandon.
    pub(crate) fn return_if_cheap(&mut self, unread: u64) -> bool {
        let Some(limit) = self.control().return_limit() else {
            return false;
        };
        let (began, forwarded) = (
            Instant::now(),
            self.threads.iter().filter_map(Thread::forwarded),
        );
        if !self.migration.is_idle()
            || self.is_vfork_child()
            || self.cheap_return.next_comparison > Some(began)
            || forwarded.clone().any(|it| it.progress.uninterruptible)
        {
            return false;
        }
        // A program asks a pipe or a socket for the rest of a message.
        let awaited = forwarded.map(|it| &it.call).filter(|call| {
            [abi::SYS_READ, abi::SYS_RECVFROM].contains(&call.nr)
                && self.fds.get(call.fd()).medium != Some(Medium::File)
        });
        let unread = awaited.fold(unread, |sum, call| sum.saturating_add(call.args[2]));
        let bytes = self.unsent_bytes();
        self.cheap_return.next_comparison = Some(began + began.elapsed() * INTERVAL_FACTOR);
        log::trace!("a return would send {bytes:?} bytes; {limit:?}, unread {unread}");
        let unread = if limit.counts_unread { unread } else { 0 };
        let is_cheap = bytes.is_some_and(|it| it <= limit.bytes.saturating_add(unread));
        if is_cheap {
            self.control().queue_limited_return();
        }
        is_cheap
    }

    fn unsent_bytes(&self) -> Option<u64> {
        let (sender, tid) = (self.cheap_return.sender.upgrade()?, self.live_tid().0);
        // A recovery point may be using it.
        let mut sender = sender.try_lock().ok()?;
        let measure = |vmas: Vec<_>| sender.copier().bytes_for_home(tid, &vmas);
        let result: io::Result<u64> = areas::of_guest(tid, &self.program().areas).and_then(measure);
        result.ok()
    }
}
