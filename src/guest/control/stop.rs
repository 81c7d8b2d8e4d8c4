//! Stops the guest while its home process is stopped.

use crate::guest::control::{Control, ControlEvent};
use crate::migrate::tracee;
use crate::sys::pagemap::PAGE;
use crate::sys::{mem, procfs};
use crate::wire::ctl::{FromHost, ToHost};

impl Control {
    /// Threads in a syscall stop when it returns.
    pub(super) fn stop_guest(&mut self) {
        self.stopped = true;
        self.interrupt_threads();
    }

    pub(super) fn interrupt_threads(&self) {
        for (tid, state) in self.threads() {
            if state != b't' {
                let _ = tracee::interrupt(tid);
            }
        }
    }

    /// Stops the guest on behalf of a frozen warden, which continues it after it is thawed.
    pub(super) fn on_cgroup_frozen(&mut self, trees: &[u64]) {
        if trees.contains(&self.home.tree) && self.guest.is_some() && !self.stopped {
            let pid = self.home.pid;
            self.stop_guest();
            self.track_writers(&ToHost::Stop { pid });
            self.events
                .push_back(ControlEvent::Warden(ToHost::Stop { pid }));
            self.send(&FromHost::Suspended { pid });
        }
    }

    fn threads(&self) -> Vec<(i32, u8)> {
        let pid = self.guest.as_ref().map(|guest| guest.pid.0);
        let threads = pid.and_then(|pid| procfs::threads(pid).ok());
        let state = |tid| Some((tid, procfs::stat(tid).ok()?.state));
        threads.into_iter().flatten().filter_map(state).collect()
    }

    /// Sends home the requested pages once no thread can change them.
    pub(super) fn send_pages(&mut self) {
        let Some(pid) = self.guest.as_ref().map(|guest| guest.pid.0) else {
            return;
        };
        if self.stopped && self.threads().iter().any(|(_, state)| *state == b'R') {
            return;
        }
        for at in std::mem::take(&mut self.wanted_pages) {
            let page = mem::read_vec(procfs::living(pid), at, PAGE as usize).unwrap_or_default();

            self.send(&FromHost::Shows {
                pid: self.home.pid,
                at,
                page,
            });
        }
    }
}
