//! What a host does for its guest when something has come, or is due.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::process::{CPU_REPORT, Guest};
use crate::guest::thread::{Phase, Thread};
use crate::guest::wait::OWN;
use crate::sys::errno::is_cut;
use crate::sys::poll::Source;
use crate::wire::control::{Frozen, Weighed};
use crate::wire::ctl::FromHost;

/// How long an interruption of a call may take before it is asked for again.
const NUDGE: Duration = Duration::from_millis(100);

impl Guest {
    /// What its deputies say; `ready` are those of whom something has come.
    pub fn hear_deputies(&mut self, ready: &[bool]) -> io::Result<()> {
        let threads = self.threads.iter().zip(ready);
        let with_news = threads.filter(|(_, ready)| **ready);
        let with_news: Vec<i32> = with_news.map(|(thread, _)| thread.tid).collect();
        for tid in with_news {
            if self.bypass.thread().is_some_and(|on| on != tid) && !self.lifts_bypass()? {
                // It is still there when that one has stopped.
                std::thread::yield_now();
                continue;
            }
            match self.thread(tid) {
                Some(t) if self.ending.is_none() => self.channel_readable(t)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Does what its own sources and these connections for messages tell of, and what is due.
    pub fn serve(
        &mut self,
        [warden, mosd, moves, mail]: [bool; OWN],
        connections: &[Source],
    ) -> io::Result<()> {
        if moves {
            match self.late.window.take() {
                Some(_) => self.all_is_there()?,
                None => self.hear_live()?,
            }
        }
        if mail || !connections.is_empty() {
            self.mail_came(mail, connections)?;
        }
        self.serve_others([warden, mosd])?;
        if self.watch_lanes()? {
            self.serve_shortcuts()?;
            self.do_what_is_due()?;
        }
        self.take_all_queued_signals()
    }

    /// The warden, and mosd.
    fn serve_others(&mut self, ready: [bool; 2]) -> io::Result<()> {
        if ready[1] {
            let weighed = self.weighed();
            self.desk().weigh(weighed);
        }
        self.desk().serve(ready);
        self.obey()?;
        // When the guest is to leave, the calls are made again where it arrives.
        if self.journey.is_leaving() || self.desk().has_mosd() {
            self.inbox.put_back(&mut self.unconnected);
        }
        self.notified()
    }

    fn do_what_is_due(&mut self) -> io::Result<()> {
        if Instant::now() >= self.cpu_at {
            let told = self.cpu_told;
            self.report_cpu();
            let computes = told > 0 && self.cpu_told > told;
            if computes && !self.journey.is_leaving() && self.ending.is_none() {
                self.follow_scheduling()?;
                self.watch_store()?;
                self.notified()?;
            }
        }
        let meets = || self.post.contact.holds_until().is_some();
        if self.journey.postponed.is_some()
            && !self.journey.has_begun()
            && self.late.window.is_none()
            && !meets()
        {
            self.obey_postponed()?;
        }
        if self.ending.is_none() {
            self.free_home_copy()?;
            self.put_aside()?;
        }
        self.make_later()?;
        for t in 0..self.threads.len() {
            self.nudge(t);
            self.check_step(t)?;
            self.check_sleep(t)?;
        }
        Ok(())
    }

    /// Has deputies do what was left for later, if no other request has taken that along in time.
    fn make_later(&mut self) -> io::Result<()> {
        let now = Instant::now();
        // One that is asked has it with that.
        let idle =
            |thread: &&mut Thread| !matches!(thread.phase(), Phase::InCall(_) | Phase::Ending(_));
        let deputies = self.threads.iter_mut().filter(idle);
        let deputies = deputies.map(|thread| &mut thread.deputy);
        for deputy in deputies.filter(|deputy| deputy.later_due().is_some_and(|due| due <= now)) {
            match deputy.make_later() {
                // That is found as soon as the channels are looked at.
                Err(error) if is_cut(&error) => {}
                made => made?,
            }
        }
        Ok(())
    }

    /// An interruption can come just before the call that it is meant for; it is asked for again until the call is answered.
    fn nudge(&mut self, t: usize) {
        let thread = &mut self.threads[t];
        let waits = self.journey.is_leaving() && matches!(thread.phase(), Phase::InCall(_));
        match thread.nudge_at {
            _ if !waits => thread.nudge_at = None,
            Some(at) if Instant::now() < at => {}
            _ if thread.interrupting => {}
            _ => {
                thread.nudge_at = Some(Instant::now() + NUDGE);
                thread.interrupting = true;
                let pid = thread.home_tid;
                self.tell(&FromHost::Interrupt { pid });
            }
        }
    }

    /// Tells home how much CPU time was used away, if that has grown since it was last told.
    pub fn report_cpu(&mut self) {
        self.cpu_at = Instant::now() + CPU_REPORT;
        let (pid, ns) = (self.home_pid(), self.cpu_for_warden());
        if ns > self.cpu_told {
            self.cpu_told = ns;
            self.tell(&FromHost::Cpu { pid, ns });
        }
    }

    /// The guest as it is now.
    pub fn weighed(&self) -> Weighed {
        Weighed {
            frozen: Frozen::NotApplicable,
            freezable: false,
            pid: self.group,
            home: Some(self.meta.seat.home.node),
            movable: !self.weight.locked && !self.journey.has_begun() && self.late.window.is_none(),
            needmem: self.weight.needmem,
            decay: self.weight.decay,
            cleared: self.weight.cleared,
            count_calls: !self.weight.cpujob,
            calls: self.weight.calls,
            bytes: self.weight.bytes,
            needs: Some(self.meta.program.needs),
            // Its commands have been born here.
            whole: self.weight.whole == Some(true) && self.meta.journey.nmigs > 0,
        }
    }
}
