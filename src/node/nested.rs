//! Wardens and tools in a pid namespace below mosd's, as in a container or in a job that was restarted in one. They know processes by other numbers,
//! which are translated here, so that nobody takes them for those of others.

use super::state::LocalClient;
use crate::sys::{process, procfs};
use crate::wire::control::{FromMosd, ToMosd};

/// The processes of one namespace: their numbers there, and here.
struct Numbering(Vec<(i32, i32)>);

impl Numbering {
    /// Changes a number of theirs to ours; false: there is no such process.
    fn ours(&self, pid: &mut i32) -> bool {
        let found = self.0.iter().find(|(there, _)| there == pid);
        *pid = found.map_or(0, |(_, here)| *here);
        found.is_some()
    }

    /// The other way.
    fn theirs(&self, pid: &mut i32) -> bool {
        let found = self.0.iter().find(|(_, here)| here == pid);
        *pid = found.map_or(0, |(there, _)| *there);
        found.is_some()
    }
}

/// The namespace of a process.
fn of(pid: i32) -> Option<String> {
    procfs::namespace(pid, "pid").ok()
}

impl LocalClient {
    /// Its namespace, if that is not ours.
    fn namespace(&self) -> Option<&String> {
        let other = || of(self.peer.pid).filter(|its| Some(its) != of(process::pid()).as_ref());
        self.nested.get_or_init(other).as_ref()
    }

    pub(super) fn is_nested(&self) -> bool {
        self.namespace().is_some()
    }

    /// `None`: it has the same numbers.
    fn numbering(&self) -> Option<Numbering> {
        let its = self.namespace()?;
        let all = procfs::processes().unwrap_or_default().into_iter();
        let inside = all.filter(|pid| of(*pid).as_ref() == Some(its));
        let both = |pid| {
            let there = *procfs::status(pid).ok()?.ns_pids.last()?;
            // The mosrun that has made the namespace stands for its child there: that is the number that its user has.
            let parent = procfs::stat(pid).ok()?.ppid;
            let stands = there > 1
                && of(parent).as_ref() != Some(its)
                && procfs::comm(parent).is_ok_and(|name| name == "mosrun");
            Some((there, if stands { parent } else { pid }))
        };
        Some(Numbering(inside.filter_map(both).collect()))
    }

    /// Gives what it says our numbers.
    pub(super) fn understand(&self, message: &mut ToMosd) -> Option<()> {
        match message {
            ToMosd::Mine { procs, .. } => {
                let numbering = self.numbering()?;
                procs.retain_mut(|info| numbering.ours(&mut info.pid));
            }
            ToMosd::Weights { procs, .. } => {
                let numbering = self.numbering()?;
                procs.retain_mut(|weighed| numbering.ours(&mut weighed.pid));
            }
            ToMosd::Move { pid, .. } | ToMosd::Starts { pid, .. } => {
                self.numbering()?.ours(pid);
            }
            _ => {}
        }
        Some(())
    }

    /// A message with its numbers, if that is another one.
    pub(super) fn translated(&self, message: &FromMosd) -> Option<FromMosd> {
        if !matches!(message, FromMosd::Move { .. } | FromMosd::Procs { .. }) {
            return None;
        }
        let (numbering, mut message) = (self.numbering()?, message.clone());
        match &mut message {
            FromMosd::Move { pid, .. } => {
                numbering.theirs(pid);
            }
            FromMosd::Procs { procs, .. } => {
                procs.retain_mut(|info| numbering.theirs(&mut info.pid))
            }
            _ => {}
        }
        Some(message)
    }
}
