//! Signals that wait for a process that is saved, with what they tell.

use std::io;

use serde::{Deserialize, Serialize};

use crate::sys::errno::gone;
use crate::sys::inject::Injector;
use crate::sys::ptrace::{Running, SigInfo};
use crate::sys::{abi, mem};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pending {
    /// Any thread may take it.
    pub shared: bool,
    /// Its `siginfo`, without the zeros at the end.
    pub info: Vec<u8>,
}

/// Those of a thread that nobody traces, in their order; with those of its process if it `is_first`.
///
/// # Errors
///
/// When it cannot be traced.
pub fn of(tid: i32, is_first: bool) -> io::Result<Vec<Pending>> {
    let stopped = Running::seize(tid, 0)?.stop_past_signals()?;
    let (thread, mut found) = (stopped.ok_or_else(gone)?, Vec::new());
    for shared in std::iter::once(false).chain(is_first.then_some(true)) {
        let before = found.len();
        while let some @ [_, ..] = &thread.pending(shared, found.len() - before)?[..] {
            found.extend(some.iter().map(|info| Pending::new(shared, info)));
        }
    }
    thread.detach(0).map(|()| found)
}

impl Pending {
    fn new(shared: bool, info: &SigInfo) -> Pending {
        let last = info.iter().rposition(|byte| *byte != 0);
        let info = info[..last.map_or(0, |last| last + 1)].to_vec();
        Pending { shared, info }
    }

    pub fn signo(&self) -> i32 {
        self.info.first().map_or(0, |signo| (*signo).into())
    }

    /// Has a thread of process `pid` send it to itself: from nobody else the kernel takes what it tells. `room`: memory for that.
    pub(crate) fn send(&self, thread: &mut Injector, pid: i32, room: u64) -> io::Result<()> {
        let mut info = self.info.clone();
        info.resize(size_of::<SigInfo>(), 0);
        mem::write_all(pid, room, &info)?;
        let (pid, tid, signo) = (pid as u64, thread.pid()? as u64, self.signo() as u64);
        let (nr, args) = match self.shared {
            true => (abi::SYS_RT_SIGQUEUEINFO, [pid, signo, room, 0, 0, 0]),
            false => (abi::SYS_RT_TGSIGQUEUEINFO, [pid, tid, signo, room, 0, 0]),
        };
        thread.call(nr, args).map(drop)
    }
}
