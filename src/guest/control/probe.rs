//! The host's measurements for `mosrun --summary`.

use crate::cache::tally;
use crate::guest::control::Control;
use crate::sys::process::gettid;
use crate::sys::run_times::RunTimes;
use crate::sys::{pagemap, procfs};
use crate::wire::ctl_ext::{FromHostExt, Resident};

impl Control {
    /// Precedes each base message, so that the warden has the counts when it learns of an exit.
    pub(crate) fn report_reads(&mut self) {
        tally::report(|reads| self.try_send(&FromHostExt::Reads(reads)));
    }

    pub(super) fn answer_probe(&mut self) {
        self.report_reads();
        if let Some(guest) = &self.guest {
            let size = resident(guest.pid.0);
            let guest = RunTimes::of_process(guest.pid.0, guest.cpu.nanoseconds());
            let host = RunTimes::of_thread(gettid());
            self.try_send(&FromHostExt::RunTimes { guest, host });
            self.try_send(&FromHostExt::Size(size));
        }
    }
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
