//! What a guest does about [legacies](crate::guest::legacy), as a parent and as a child.

use std::io;

use crate::guest::process::Guest;
use crate::guest::system_time;
use crate::sys::abi;
use crate::sys::cpu_time::CpuTime;
use crate::sys::seccomp::Notification;
use crate::wire::ctl::{LEGACY, LEGACY_BITS};
use crate::wire::system_time::Account;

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
        for (child, time) in self.legacies.take() {
            let both = (child as u64) << LEGACY_BITS | time.total();
            let account = match child {
                0 => Account::Children,
                pid => Account::Child(pid),
            };
            let deputy = &mut self.threads[t].deputy;
            deputy.ask_warden(LEGACY, 0, both)?;
            system_time::report(deputy, account, time.system)?;
        }
        Ok(())
    }

    /// It is about to end: whether its parent keeps what it has used.
    pub fn leaves_legacy(&mut self) -> bool {
        let is_unheard_of = self.cpu_told == 0 && self.desk().is_quiet();
        let system = self.system_time.unreported(self.process_reading());
        let time = CpuTime::new(self.cpu_away(), system);
        is_unheard_of && self.legacies.leave(self.home_pid(), time)
    }
}
