//! The peak resident size of a guest, which the home kernel's `ru_maxrss` lacks. Sizes are in KiB.
//!
//! A forked child that is killed early can be reaped before the warden has heard of it. Its parent
//! then reports the peak.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};

use crate::guest::host::lock;
use crate::guest::task::{Current, Task};
use crate::sys::ids::Pid;
use crate::wire::ctl_ext::FromHostExt;
use crate::wire::warden::{self, Subject};

/// The warden has long known of any older child.
const MAX_CHILDREN: usize = 256;

/// The peak on this node.
#[derive(Default)]
struct LocalPeak {
    /// `None` once it has ended or left.
    guest: Option<Pid>,
    size: u64,
    is_final: bool,
}

impl LocalPeak {
    /// After the guest has died, the last sample counts.
    fn sample(&mut self) -> u64 {
        let status = (self.guest).and_then(|it| std::fs::read(format!("/proc/{it}/status")).ok());
        let status = status.unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        let value = (status.lines()).find_map(|it| it.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        let size = value.and_then(|it| it.trim().parse().ok());
        self.size = self.size.max(size.unwrap_or(0));
        self.size
    }
}

/// A process keeps this across exec, and a child starts anew.
#[derive(Default)]
pub struct Peak {
    here: Arc<Mutex<LocalPeak>>,
    reported: u64,
    /// What the warden knew of earlier nodes, once it has been asked.
    earlier: Option<u64>,
    /// The children that were forked last, by their pids at home.
    children: Mutex<VecDeque<(Pid, Arc<Mutex<LocalPeak>>)>>,
}

impl Peak {
    pub fn new(guest: Pid) -> Peak {
        let peak = Peak::default();
        lock(&peak.here).guest = Some(guest);
        peak
    }

    pub fn add_child(&self, pid: Pid, child: &Peak) {
        let mut children = lock(&self.children);
        children.truncate(MAX_CHILDREN - 1);
        children.push_front((pid, Arc::clone(&child.here)));
    }

    pub fn on_exec(&mut self, guest: Pid) -> Peak {
        let mut here = lock(&self.here);
        here.sample();
        (here.guest, here.is_final) = (Some(guest), false);
        drop(here);
        std::mem::take(self)
    }

    /// The process has reported its peak before its exit or exec.
    pub fn mark_final(&mut self) {
        lock(&self.here).is_final = true;
    }

    pub fn sample(&mut self) -> u64 {
        lock(&self.here).sample()
    }

    /// Sends a new peak on the control connection. Returns false if the warden lacks it afterwards.
    pub fn report(&mut self, task: &Task) -> bool {
        let size = self.sample();
        if size > self.reported && task.control().try_send(&FromHostExt::PeakMemory(size)) {
            self.reported = size;
        }
        size == self.reported
    }

    /// Reports and returns the peak of a child that a wait has returned, unless that has done so itself.
    pub fn on_wait(&mut self, current: &mut Current, child: Pid) -> io::Result<Option<u64>> {
        let mut children = lock(&self.children);
        let index = children.iter().position(|(pid, _)| *pid == child);
        let found = index.and_then(|it| children.remove(it));
        drop(children);
        let unreported = found.and_then(|(_, peak)| {
            let mut peak = lock(&peak);
            (!peak.is_final).then(|| peak.sample())
        });
        if let Some(size) = unreported {
            // The request needs a CPU time, and a nanosecond is below any resolution.
            current
                .deputy()
                .tell_warden(warden::ChildUsage(Pid(0), 1, size))?;
            current.collect_signals()?;
        }
        Ok(unreported)
    }

    /// The peak on all remote nodes, as far as that is known without asking.
    pub fn cached(&mut self) -> u64 {
        self.sample().max(self.earlier.unwrap_or(0))
    }

    pub fn fetch_earlier(&mut self, current: &mut Current) -> io::Result<()> {
        if self.earlier.is_none() {
            let pid = current.home_pid();
            self.earlier = Some(ask(current, Subject::Process, pid)?);
        }
        Ok(())
    }
}

impl Drop for Peak {
    /// The guest's pid is about to be free.
    fn drop(&mut self) {
        lock(&self.here).guest = None;
    }
}

/// Without a warden, or with an older one, the result is 0.
pub fn ask(current: &mut Current, of: Subject, pid: Pid) -> io::Result<u64> {
    let size = current.deputy().call_warden(warden::PeakMemory(of, pid))?;
    Ok(size.unwrap_or(0))
}
