//! The statistics and settings that this node's load balancer uses.

use std::io;

use crate::guest::task::{Current, Phase, Task, Thread, Wait};
use crate::wire::control::{Frozen, Weighed};
use crate::wire::ctl::ToHost;
use crate::wire::warden;

#[derive(Clone, Copy, Debug, Default)]
pub struct LoadStats {
    pub locked: bool,
    /// Whether the process belongs to a script placed as a unit; `None` until home is asked.
    pub whole: Option<bool>,
    pub needmem: u32,
    pub decay: u32,
    pub cpujob: bool,
    /// How often the user has cleared the statistics.
    pub cleared: u32,
    pub calls: u64,
    pub bytes: u64,
}

impl LoadStats {
    pub(super) fn on_fork(&self) -> LoadStats {
        LoadStats {
            calls: 0,
            bytes: 0,
            ..*self
        }
    }

    /// The settings without the statistics, as a child gets them.
    pub fn inherited(&self) -> LoadStats {
        self.on_fork()
    }

    pub fn count_syscalls(&mut self, change: i64) {
        self.calls = self.calls.saturating_add_signed(change);
    }

    pub fn count_bytes(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    pub fn configure(&mut self, message: &ToHost) {
        if let ToHost::Settings {
            locked,
            needmem,
            decay,
            cpujob,
            cleared,
            ..
        } = *message
        {
            *self = LoadStats {
                locked,
                needmem,
                decay,
                cpujob,
                cleared,
                ..*self
            };
        }
    }
}

impl Task {
    pub fn publish_load(&self, is_in_post_copy: bool) {
        let (load, threads) = (&self.load, self.threads());
        let sleeps = |it: &Thread| matches!(it.phase(), Phase::Blocked(_, Wait::Sleep(_)));
        let is_asleep =
            threads.iter().any(sleeps) && threads.iter().all(|it| it.forwarded().is_none());
        self.control().set_timed_sleep(is_asleep);
        self.control().set_load(Weighed {
            frozen: Frozen::NotApplicable,
            freezable: false,
            pid: self.pid.0,
            home: Some(self.home().node),
            movable: !load.locked && !self.migration.has_begun() && !is_in_post_copy,
            needmem: load.needmem,
            decay: load.decay,
            cleared: load.cleared,
            count_calls: !load.cpujob,
            calls: load.calls,
            bytes: load.bytes,
            needs: Some(self.program().needs),
            // The commands of a script were forked here and have never migrated.
            whole: load.whole == Some(true) && self.image.journey.nmigs > 0,
        });
    }
}

impl Current<'_> {
    /// Whether programs that this process and its children execute start on this node.
    pub fn keeps_programs(&mut self) -> io::Result<bool> {
        if !self.load.locked && self.load.whole.is_none() {
            self.load.whole = Some(self.deputy().call_warden(warden::IsWholeScript)? == Ok(true));
        }
        Ok(self.load.locked || self.load.whole == Some(true))
    }
}
