//! The host's measurements for the warden's record of the job.

use crate::cache::tally;
use crate::guest::control::Control;
use crate::sys::process::gettid;
use crate::sys::run_times::RunTimes;
use crate::sys::{abi, pagemap, procfs, tracked};
use crate::wire::ctl_ext::{FromHostExt, Resident};

impl Control {
    /// Precedes each base message, so that the warden has the counts when it learns of an exit.
    pub(crate) fn report_reads(&mut self) {
        tally::report(|reads| self.try_send(&FromHostExt::Reads(reads)));
    }

    pub(crate) fn set_timed_sleep(&mut self, has_one: bool) {
        if let Some(guest) = &mut self.guest {
            guest.has_timed_sleep = has_one;
        }
    }

    pub(super) fn answer_probe(&mut self) {
        self.report_reads();
        if let Some(guest) = &self.guest {
            let size = resident(guest.pid.0);
            let sleep =
                (guest.has_timed_sleep.then_some(true)).or_else(|| is_sleeping(guest.pid.0));
            let guest = RunTimes::of_process(guest.pid.0, guest.cpu.nanoseconds());
            let host = RunTimes::of_thread(gettid());
            self.try_send(&FromHostExt::RunTimes { guest, host });
            self.try_send(&FromHostExt::Size(size));
            if let Some(is_sleeping) = sleep {
                self.try_send(&FromHostExt::Blocked { is_sleeping });
            }
        }
    }
}

/// Whether the guest's first threads wait only for time, a signal or each other. `None` if one runs.
fn is_sleeping(pid: i32) -> Option<bool> {
    const MAX_THREADS: usize = 4;
    let mut threads = procfs::threads(pid).ok()?.into_iter().take(MAX_THREADS);
    threads.try_fold(true, |all, tid| {
        procfs::thread_stat(tid)
            .ok()
            .filter(|it| it.state != b'R')?;
        // In a ptrace stop, it waits for its host and shows no syscall.
        let Some((nr, args)) = tracked::waiting_call(tid).ok()? else {
            return Some(false);
        };
        let sleeps = match nr {
            abi::SYS_RT_SIGSUSPEND | abi::SYS_RT_SIGTIMEDWAIT => true,
            abi::SYS_SELECT | abi::SYS_PSELECT6 => args[0] == 0,
            abi::SYS_FUTEX => args[1] as i32 & libc::FUTEX_PRIVATE_FLAG != 0,
            _ => false,
        };
        Some(all && sleeps)
    })
}

fn resident(pid: i32) -> Resident {
    let all = procfs::own_bytes(pid).unwrap_or(0);
    let shared = match all {
        pagemap::MIN_INHERITED.. => pagemap::estimate_inherited(pid).unwrap_or(0),
        _ => 0,
    };
    Resident {
        private: all.saturating_sub(shared),
        shared,
    }
}
