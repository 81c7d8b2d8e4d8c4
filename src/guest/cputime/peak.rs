//! The peak resident size of a guest, which the home kernel's `ru_maxrss` lacks. Sizes are in KiB.

use std::io;

use crate::guest::task::{Current, Task};
use crate::sys::ids::Pid;
use crate::wire::ctl_ext::{FromHostExt, PEAK_MEMORY};

/// A process keeps this across exec, and a child starts anew.
#[derive(Clone, Copy, Default)]
pub struct Peak {
    /// On this node.
    here: u64,
    reported: u64,
    /// What the warden knew of earlier nodes, once it has been asked.
    earlier: Option<u64>,
}

impl Peak {
    /// After the guest has died, the last sample counts.
    pub fn sample(&mut self, guest: Pid) -> u64 {
        let status = std::fs::read(format!("/proc/{guest}/status")).unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        let value = (status.lines()).find_map(|it| it.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        let size = value.and_then(|it| it.trim().parse().ok());
        self.here = self.here.max(size.unwrap_or(0));
        self.here
    }

    /// Sends a new peak on the control connection. Returns false if the warden lacks it afterwards.
    pub fn report(&mut self, guest: Pid, task: &Task) -> bool {
        let size = self.sample(guest);
        if size > self.reported && task.control().try_send(&FromHostExt::PeakMemory(size)) {
            self.reported = size;
        }
        size == self.reported
    }

    /// The peak on all remote nodes, as far as that is known without asking.
    pub fn cached(&mut self, guest: Pid) -> u64 {
        self.sample(guest).max(self.earlier.unwrap_or(0))
    }

    pub fn fetch_earlier(&mut self, current: &mut Current, query: u64) -> io::Result<()> {
        if self.earlier.is_none() {
            let pid = current.home_pid();
            self.earlier = Some(ask(current, query, pid)?);
        }
        Ok(())
    }
}

/// `query` is one of `AWAY_TIME`. Without a warden, or with an older one, the result is 0.
pub fn ask(current: &mut Current, query: u64, pid: Pid) -> io::Result<u64> {
    let size = current.deputy().ask_warden(PEAK_MEMORY, query, pid.arg())?;
    Ok(size.max(0) as u64)
}
