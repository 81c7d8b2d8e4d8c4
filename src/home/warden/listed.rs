//! What a list of processes shows of each deputy. The manager of `mos up` asks for that list all the
//! time, but a deputy's user and protection change only when it runs.

use std::collections::HashMap;

use crate::home::mover::recovery::Protection;
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::Pid;
use crate::sys::{procfs, unix};

#[derive(Clone, Copy)]
pub(super) struct Facts {
    pub uid: u32,
    /// It is a deputy, and would be lost with its host.
    pub is_unprotected: bool,
}

struct Known {
    /// The CPU clock before the facts were read.
    clock: u64,
    facts: Facts,
}

#[derive(Default)]
pub(super) struct Listed {
    deputies: HashMap<Pid, Known>,
}

impl Listed {
    /// `clock` is the process's present CPU time.
    pub fn facts(&mut self, process: &Process, clock: Option<u64>) -> Facts {
        let (pid, is_remote) = (process.pid(), !process.is_home());
        let clock = clock.filter(|_| is_remote && process.host().is_some());
        if let Some(known) = self.deputies.get(&pid).filter(|it| Some(it.clock) == clock) {
            return known.facts;
        }
        let facts = Facts {
            uid: procfs::status(pid.0).map_or_else(|_| unix::euid(), |status| status.uid),
            is_unprotected: is_remote && Protection::of(pid.0).is_some_and(Protection::has_ended),
        };
        if let Some(clock) = clock {
            self.deputies.insert(pid, Known { clock, facts });
        }
        facts
    }

    pub fn forget_exited(&mut self, tree: &Tree) {
        self.deputies.retain(|pid, _| tree.get(*pid).is_some());
    }
}
