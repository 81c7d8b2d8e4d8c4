//! The statistics and settings that this node's load balancer uses.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::task::{Current, Phase, Task, Thread, Wait};
use crate::wire::control::{Frozen, Weighed};
use crate::wire::ctl::ToHost;
use crate::wire::warden;

/// A guest that keeps finding new software for longer than this is not importing it. It may be a linter.
const MAX_IMPORT: Duration = Duration::from_secs(60);
/// A pause of this length ends an import.
const IMPORT_PAUSE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Imports {
    files: u32,
    /// The times of the first and the last file of the latest import.
    latest: Option<(Instant, Instant)>,
}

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
    /// mosd discards its averages when this changes.
    fn resets(&self) -> u32 {
        self.load.cleared.wrapping_add(self.imports.files)
    }

    /// For use before the event loop runs again.
    pub(crate) fn publish_traffic(&self) {
        if let Some(it) = self.control().load_mut() {
            (it.calls, it.bytes) = (self.load.calls, self.load.bytes);
            it.cleared = self.resets();
        }
    }

    /// The guest loads software that it has not used before. Its recent waiting predicts nothing.
    pub(crate) fn on_import(&mut self) {
        let now = Instant::now();
        let ongoing = self.imports.latest.filter(|it| now < it.1 + IMPORT_PAUSE);
        let began = ongoing.map_or(now, |it| it.0);
        self.imports.latest = Some((began, now));
        if now > began + MAX_IMPORT {
            return;
        }
        self.imports.files = self.imports.files.wrapping_add(1);
        self.control().cancel_limited_return();
        self.publish_traffic();
    }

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
            cleared: self.resets(),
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
