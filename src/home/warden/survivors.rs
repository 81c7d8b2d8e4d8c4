//! Processes that are to survive the nodes they are at (`mosrun --survive`) come home now and then, and leave again at once: home has them then as they were at
//! that moment, and little is lost if the node dies.

use std::time::{Duration, Instant};

use crate::home::warden::proc::Moving;
use crate::home::warden::state::Warden;
use crate::wire::control::{Place, Target};

/// How soon one is asked again that was on its way, or stopped.
const BUSY: Duration = Duration::from_secs(1);

impl Warden {
    /// A process runs at another node now.
    pub(super) fn survives_from_now(&mut self, pid: i32) {
        let me = self.me;
        let proc = self.procs.get_mut(&pid);
        let proc = proc.filter(|proc| proc.settings.survives && proc.place != Place::Away(me));
        if let Some(proc) = proc {
            proc.survival.leaves(Instant::now());
        }
    }

    /// Others can have seen what it did since; `why`: by which call, if it does not just end.
    pub(super) fn has_been_seen(&mut self, pid: i32, why: &str, bytes: u64) {
        log::debug!("process {pid} cannot go on at home any more: {why}");
        if let Some(proc) = self.procs.get_mut(&pid).filter(|_| !why.is_empty()) {
            proc.survival.is_seen(Instant::now(), bytes);
        }
    }

    /// Has those come home, and leave again, for which it is time.
    pub(super) fn call_survivors(&mut self, now: Instant) {
        for pid in self.those_due(now, |proc| proc.survival.due) {
            let alive = self.alive(pid);
            let Some(proc) = self.procs.get_mut(&pid) else {
                continue;
            };
            let Place::Away(node) = proc.place else {
                proc.survival.due = None;
                continue;
            };
            if !alive {
                proc.survival.due = None;
            } else if proc.moving.is_some() || proc.halted {
                proc.survival.due = Some(now + BUSY);
            } else {
                proc.survival.comes(now);
                let back = Moving {
                    patient: true,
                    ..Moving::new(None, Target::Node(node))
                };
                self.order(pid, Moving::new(None, Target::Home));
                self.order(pid, back);
            }
        }
    }
}
