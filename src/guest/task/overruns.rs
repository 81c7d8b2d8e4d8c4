//! Overruns of POSIX timers.
//!
//! The kernel queues one signal per timer and counts further expirations as overruns. A deputy
//! takes each signal at once, so the host has to do the same for those that wait in the guest.
//! Otherwise a guest that falls behind its timer would never catch up.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current};
use crate::migrate::deputy::SigInfo;
use crate::sys::abi;
use crate::sys::mem::word32;

/// Offsets in `siginfo_t`.
const SI_TIMERID: usize = 16;
const SI_OVERRUN: usize = 20;
const SI_TIMER: i32 = -2;
const DELAYTIMER_MAX: u64 = i32::MAX as u64;

/// The overrun count of each timer's last delivered signal, by timer ID.
#[derive(Default)]
pub(super) struct Overruns(BTreeMap<u32, u32>);

fn timer_of(info: &SigInfo) -> Option<u32> {
    (word32(info, abi::SI_CODE) as i32 == SI_TIMER).then(|| word32(info, SI_TIMERID))
}

/// Adds `info` to a pending signal of the same timer. Returns false if there is none.
pub(super) fn merge(pending: &mut VecDeque<Box<SigInfo>>, info: &SigInfo) -> bool {
    let earlier =
        timer_of(info).and_then(|id| pending.iter_mut().find(|it| timer_of(it) == Some(id)));
    let Some(earlier) = earlier else {
        return false;
    };
    let count = |info: &SigInfo| u64::from(word32(info, SI_OVERRUN));
    let total = (count(earlier) + 1 + count(info)).min(DELAYTIMER_MAX) as u32;
    earlier[SI_OVERRUN..][..4].copy_from_slice(&total.to_le_bytes());
    true
}

impl Current<'_> {
    /// Call this when a handler is about to receive `info`.
    pub fn record_overrun(&mut self, info: &SigInfo) {
        if let Some(timer) = timer_of(info) {
            self.overruns.0.insert(timer, word32(info, SI_OVERRUN));
        }
    }

    /// Serves `timer_getoverrun`, unless the count at home is the more recent one.
    pub fn overrun_syscall(&mut self, call: &Syscall) -> io::Result<Option<Action>> {
        let timer = call.args[0] as u32;
        match call.nr {
            abi::SYS_RT_SIGTIMEDWAIT => self.overruns.0.clear(),
            abi::SYS_TIMER_SETTIME | abi::SYS_TIMER_DELETE => drop(self.overruns.0.remove(&timer)),
            abi::SYS_TIMER_GETOVERRUN => {
                // A signal can be delivered after its timer was deleted.
                if let Some(&count) = self.overruns.0.get(&timer)
                    && self.try_home(call.nr, [call.args[0]])? >= 0
                {
                    return Ok(Some(Action::Reply(count.into())));
                }
            }
            _ => {}
        }
        Ok(None)
    }
}
