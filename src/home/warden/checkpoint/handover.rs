//! The checkpoint settings that a new warden takes over, from a record that the supervisor holds.
//!
//! It knows only mosrun's options otherwise. It would reuse the names of existing checkpoints, and take none of a
//! restarted job. Nor would it find the orphans that the last checkpoint has included.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::home::interface::Settings;
use crate::home::warden::tree::Process;
use crate::sys::ids::Pid;
use crate::sys::procfs;

#[derive(PartialEq, Serialize, Deserialize)]
struct Entry {
    start_time: u64,
    settings: Settings,
    proxy_for: Option<Pid>,
}

impl Entry {
    fn of(process: &Process) -> Entry {
        Entry {
            start_time: process.start_time(),
            settings: Settings::default().with_checkpoints_of(process.settings()),
            proxy_for: process.proxy_for(),
        }
    }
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
        let entry = Entry::of(process);
        let is_current = match self.entries.get(&process.pid()) {
            Some(recorded) => *recorded == entry,
            None => entry.settings == Settings::default() && entry.proxy_for.is_none(),
        };
        if !is_current {
            self.entries.insert(process.pid(), entry);
            self.write();
        }
    }

    /// Records `processes` even if they have the default settings.
    pub fn insert<'a>(&mut self, processes: impl IntoIterator<Item = &'a Process>) {
        let entries = processes.into_iter().map(|it| (it.pid(), Entry::of(it)));
        self.entries.extend(entries);
        self.write();
    }

    /// The record may keep the entry, since no later process has the same start time.
    pub fn remove(&mut self, pid: Pid) {
        self.entries.remove(&pid);
    }

    /// Forgets the recorded processes that have ended, and returns the others.
    pub fn survivors(&mut self) -> Vec<Pid> {
        self.entries.retain(|pid, entry| {
            procfs::stat(pid.0).is_ok_and(|it| it.start_time == entry.start_time && !it.is_over())
        });
        self.entries.keys().copied().collect()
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
