//! Waits for shortcuts that bring a signal mask (`ppoll`, `pselect`, `epoll_pwait`). What only that mask lets in waits at home, so the host asks there
//! whether any such signal has come. As long as none has, the mask makes no difference.

use std::io;
use std::time::Instant;

use crate::guest::process::Guest;
use crate::image::calls::Calls;
use crate::sys::abi;
use crate::sys::mem::word64;
use crate::sys::seccomp::Notification;

impl Guest {
    /// Whether the mask of a call lets in a signal that waits, or holds one back that the thread's own lets in.
    pub(super) fn needs_home_for_mask(
        &mut self,
        t: usize,
        notification: &Notification,
    ) -> io::Result<bool> {
        let Some(mask) = self.temporary_mask(t, notification) else {
            return Ok(false);
        };
        let own = self.threads[t].mask;
        if mask & !own & abi::BLOCKABLE != 0 {
            return Ok(true);
        }
        let let_in = own & !mask & abi::BLOCKABLE;
        Ok(let_in != 0 && self.waiting_at_home(t, notification)? & let_in != 0)
    }

    /// The signals that wait at home for a thread that blocks them.
    fn waiting_at_home(&mut self, t: usize, notification: &Notification) -> io::Result<u64> {
        let (since, tid) = (self.has_call_since(t, notification), self.threads[t].tid);
        let said = self.desk().shortcuts.home_signals;
        if let Some((at, of, signals)) = said
            && of == tid
            && self.home_still_says(at, since)
        {
            return Ok(signals);
        }
        let (at, deputy) = (Instant::now(), &mut self.threads[t].deputy);
        let (_, set) = deputy.call_out(abi::SYS_RT_SIGPENDING, [0, 8, 0, 0, 0, 0], 0, 8)?;
        let signals = word64(&set, 0);
        self.desk().shortcuts.home_signals = Some((at, tid, signals));
        self.take_queued_signals(t).map(|()| signals)
    }
}
