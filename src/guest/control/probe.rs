//! The host's measurements for `mosrun --summary`.

use crate::guest::control::Control;
use crate::sys::process::gettid;
use crate::sys::run_times::RunTimes;
use crate::sys::{pagemap, procfs};
use crate::wire::ctl_ext::{FromHostExt, Resident};

impl Control {
    pub(super) fn answer_probe(&mut self) {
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
