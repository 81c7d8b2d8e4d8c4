//! What a guest does about [legacies](crate::guest::legacy), as a parent and as a child.

use std::io;

use crate::guest::process::Guest;
use crate::sys::abi;
use crate::sys::seccomp::Notification;
use crate::wire::ctl::{LEGACY, LEGACY_BITS};

impl Guest {
    /// It is about to fork. Of several threads, one could be waiting for a child just when the warden is told.
    pub fn awaits_legacies(&mut self, t: usize) -> io::Result<()> {
        if self.legacies.add_up() {
            self.tell_legacies(t)?;
        }
        if self.legacies.are_kept() || self.threads.len() > 1 {
            return Ok(());
        }
        if self.machine.keeps_legacies.get().is_none() {
            let answer = self.threads[t].deputy.ask_warden(LEGACY, 0, 0)?;
            self.machine.keeps_legacies.get_or_init(|| answer == 0);
        }
        if self.machine.keeps_legacies.get() == Some(&true) {
            self.legacies.keep();
        }
        Ok(())
    }

    /// Before a call: of the waits for children, only a plain `wait4` need not know what they have used.
    pub fn legacies_first(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let asks = match notification.nr as u64 {
            abi::SYS_WAIT4 => notification.args[3] != 0,
            nr => nr == abi::SYS_WAITID,
        };
        if asks {
            self.tell_legacies(t)?;
            self.take_queued_signals(t)?;
        }
        Ok(())
    }

    /// Tells the warden of all, by a deputy that serves no call.
    pub fn tell_legacies(&mut self, t: usize) -> io::Result<()> {
        for (child, ns) in self.legacies.take() {
            let both = (child as u64) << LEGACY_BITS | ns;
            self.threads[t].deputy.ask_warden(LEGACY, 0, both)?;
        }
        Ok(())
    }

    /// It is about to end: whether its parent keeps what it has used.
    pub fn leaves_legacy(&mut self) -> bool {
        let is_unheard_of = self.cpu_told == 0 && self.desk().is_quiet();
        is_unheard_of && self.legacies.leave(self.home_pid(), self.cpu_away())
    }
}
