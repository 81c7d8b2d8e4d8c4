//! Pid translation for clients in a descendant pid namespace, such as a container or a restarted job.

use std::cell::OnceCell;

use crate::sys::ids::Pid;
use crate::sys::{process, procfs};
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::monitor::Migration;

/// The inner and outer pid of each process in a namespace.
struct PidMap(Vec<(i32, i32)>);

impl PidMap {
    /// Translates a pid field of a message. Sets 0 and returns false if there is no such process.
    fn to_outer(&self, pid: &mut i32) -> bool {
        let found = self.0.iter().find(|(inner, _)| inner == pid);
        *pid = found.map_or(0, |(_, outer)| *outer);
        found.is_some()
    }

    fn to_inner(&self, pid: &mut i32) -> bool {
        let found = self.0.iter().find(|(_, outer)| outer == pid);
        *pid = found.map_or(0, |(inner, _)| *inner);
        found.is_some()
    }
}

fn namespace_of(pid: i32) -> Option<String> {
    procfs::namespace(pid, "pid").ok()
}

pub struct PidNamespace {
    client: Pid,
    nested: OnceCell<Option<String>>,
}

impl PidNamespace {
    pub fn of(client: Pid) -> PidNamespace {
        let nested = OnceCell::new();
        PidNamespace { client, nested }
    }

    /// The namespace, unless it is mosd's.
    fn namespace(&self) -> Option<&String> {
        let other = || {
            namespace_of(self.client.0)
                .filter(|namespace| Some(namespace) != namespace_of(process::pid()).as_ref())
        };
        self.nested.get_or_init(other).as_ref()
    }

    pub fn is_nested(&self) -> bool {
        self.namespace().is_some()
    }

    fn pid_map(&self) -> Option<PidMap> {
        let namespace = self.namespace()?;
        let all = procfs::processes().unwrap_or_default().into_iter();
        let inside = all.filter(|pid| namespace_of(*pid).as_ref() == Some(namespace));
        let pair = |pid| {
            let inner = *procfs::status(pid).ok()?.ns_pids.last()?;
            // The mosrun that created the namespace represents its child: the user knows that pid.
            let parent = procfs::stat(pid).ok()?.ppid;
            let is_proxy = inner > 1
                && namespace_of(parent).as_ref() != Some(namespace)
                && procfs::comm(parent).is_ok_and(|name| name == "mosrun");
            Some((inner, if is_proxy { parent } else { pid }))
        };
        Some(PidMap(inside.filter_map(pair).collect()))
    }

    pub fn translate_request(&self, message: &mut ToMosd) -> Option<()> {
        match message {
            ToMosd::Mine { procs, .. } => {
                let pid_map = self.pid_map()?;
                procs.retain_mut(|info| pid_map.to_outer(&mut info.pid));
            }
            ToMosd::Weights { procs, .. } => {
                let pid_map = self.pid_map()?;
                procs.retain_mut(|sample| pid_map.to_outer(&mut sample.pid));
            }
            ToMosd::Move { pid, .. }
            | ToMosd::Starts { pid, .. }
            | ToMosd::Migrated(Migration { pid, .. }) => {
                self.pid_map()?.to_outer(pid);
            }
            _ => {}
        }
        Some(())
    }

    pub fn translate_pid(&self, pid: &mut i32) -> Option<bool> {
        Some(self.pid_map()?.to_outer(pid))
    }

    pub fn translate_reply(&self, message: &mut FromMosd) -> Option<()> {
        match message {
            FromMosd::Move { pid, .. } => {
                self.pid_map()?.to_inner(pid);
            }
            FromMosd::Procs { procs, .. } => {
                let pid_map = self.pid_map()?;
                procs.retain_mut(|info| pid_map.to_inner(&mut info.pid));
            }
            _ => {}
        }
        Some(())
    }
}
