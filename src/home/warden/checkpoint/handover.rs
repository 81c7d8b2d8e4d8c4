//! The checkpoint settings that a new warden takes over, from a record that the supervisor holds.
//!
//! It knows only mosrun's options otherwise. It would reuse the names of existing checkpoints, and take none of a
//! restarted job.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::home::interface::Settings;
use crate::home::warden::tree::Process;
use crate::sys::ids::Pid;

#[derive(PartialEq, Serialize, Deserialize)]
struct Entry {
    start_time: u64,
    settings: Settings,
    proxy_for: Option<Pid>,
}

pub struct Handover {
    entries: BTreeMap<Pid, Entry>,
    record: Record,
}

impl Handover {
    pub(super) fn new(mut record: Record) -> Handover {
        let entries = record.read();
        Handover { entries, record }
    }

    /// Call when the checkpoint settings of `process` may have changed, or it has become a proxy.
    pub fn update(&mut self, process: &Process) {
        let entry = Entry {
            start_time: process.start_time(),
            settings: Settings::default().with_checkpoints_of(process.settings()),
            proxy_for: process.proxy_for(),
        };
        let is_current = match self.entries.get(&process.pid()) {
            Some(recorded) => *recorded == entry,
            None => entry.settings == Settings::default() && entry.proxy_for.is_none(),
        };
        if !is_current {
            self.entries.insert(process.pid(), entry);
            self.write();
        }
    }

    pub fn remove(&mut self, pid: Pid) {
        if self.entries.remove(&pid).is_some() {
            self.write();
        }
    }

    /// Gives `process` what the previous warden has recorded for it. Returns whether there was anything.
    pub fn restore(&self, process: &mut Process) -> bool {
        let recorded = self.entries.get(&process.pid());
        let Some(entry) = recorded.filter(|it| it.start_time == process.start_time()) else {
            return false;
        };
        *process.settings_mut() = process.settings().with_checkpoints_of(&entry.settings);
        if let Some(first) = entry.proxy_for {
            process.become_proxy(first);
        }
        true
    }

    fn write(&self) {
        if let Err(error) = self.record.write(&self.entries) {
            log::warn!("a new warden would not continue the series of checkpoints: {error}");
        }
    }
}
