//! What a host does while home is stopped.

use super::Desk;
use crate::migrate::tracee;
use crate::sys::pagemap::PAGE;
use crate::sys::{mem, procfs};
use crate::wire::ctl::FromHost;

impl Desk {
    /// Stops the guest: threads in a call do so behind it.
    pub(super) fn halt(&mut self) {
        self.halted = true;
        for (tid, state) in self.threads() {
            if state != b't' {
                // One that has ended meanwhile is found by its wait status.
                let _ = tracee::interrupt(tid);
            }
        }
    }

    /// The guest's threads, and the state of each.
    fn threads(&self) -> Vec<(i32, u8)> {
        let group = self.guest.as_ref().map(|guest| guest.group);
        let threads = group.and_then(|group| procfs::threads(group).ok());
        let state = |tid| Some((tid, procfs::stat(tid).ok()?.state));
        threads.into_iter().flatten().filter_map(state).collect()
    }

    /// Shows home what is read of the guest, when nothing changes that any more.
    pub(super) fn show(&mut self) {
        let Some(group) = self.guest.as_ref().map(|guest| guest.group) else {
            return;
        };
        if self.halted && self.threads().iter().any(|(_, state)| *state == b'R') {
            return;
        }
        for at in std::mem::take(&mut self.read) {
            let page = mem::read_vec(procfs::living(group), at, PAGE as usize).unwrap_or_default();
            let pid = self.home.pid;
            self.tell(&FromHost::Shows { pid, at, page });
        }
    }
}
