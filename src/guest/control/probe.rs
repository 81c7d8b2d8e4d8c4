//! The host's measurements for `mosrun --summary`.

use crate::guest::control::Control;
use crate::sys::process::gettid;
use crate::sys::run_times::RunTimes;
use crate::wire::ctl_ext::FromHostExt;

impl Control {
    pub(super) fn answer_probe(&mut self) {
        if let Some(guest) = &self.guest {
            let guest = RunTimes::of_process(guest.pid.0, guest.cpu.nanoseconds());
            let host = RunTimes::of_thread(gettid());
            self.try_send(&FromHostExt::RunTimes { guest, host });
        }
    }
}
