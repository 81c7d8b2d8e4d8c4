//! Who traces a process, or is about to: there is one tracer at a time.

use std::io;

use crate::home::warden::state::{Mover, Warden};
use crate::sys::{process, procfs, tracked};
use crate::syscall::table::process::TRACES;

impl Warden {
    /// Its movers that have not ended.
    pub fn movers_of(&self, pid: i32) -> impl Iterator<Item = &Mover> {
        let movers = self.movers.values();
        movers.filter(move |mover| mover.pid == pid || mover.others.contains(&pid))
    }

    pub fn has_mover(&self, pid: i32) -> bool {
        self.movers_of(pid).next().is_some()
    }

    /// Whether a mover that takes it out of home has not ended.
    pub fn is_sent_out(&self, pid: i32) -> bool {
        self.movers_of(pid).any(|mover| mover.out.is_some())
    }

    /// Whether a mover has the process now, or it is woken.
    pub fn is_held(&self, pid: i32) -> bool {
        self.is_woken(pid) || self.movers_of(pid).any(|mover| !mover.done)
    }

    /// Whether a mover traces it or is about to, or it is interrupted.
    pub fn is_traced(&self, pid: i32) -> bool {
        self.is_woken(pid) || self.has_mover(pid)
    }

    /// Why a process need not be looked at by a mover: somebody else traces it, or it traces others.
    pub fn is_kept(&self, pid: i32) -> Option<String> {
        match self.other_tracer(pid) {
            None => self.traces(pid),
            Some(tracer) => Some(format!("it is being traced by process {tracer}")),
        }
    }

    /// Who traces a process, if that is none of us: a debugger, `strace` and the like.
    pub fn other_tracer(&self, pid: i32) -> Option<i32> {
        let tracer = tracked::tracer(pid)?;
        let is_it = |mover: &Mover| mover.child.id() as i32 == tracer;
        let ours = tracer == process::pid() || self.movers_of(pid).any(is_it);
        (!ours).then_some(tracer)
    }

    /// Why a process stays at home that traces others: each call by which it does would bring it back. Most trace their children; where one
    /// has come home to trace, all processes are looked at.
    pub fn traces(&self, pid: i32) -> Option<String> {
        let returns = self.procs.get(&pid)?.returns.as_ref();
        let attaches = returns.is_some_and(|returns| returns.why == TRACES);
        let threads = procfs::threads(pid).ok()?;
        let traced = |other: &i32| {
            let status = procfs::status(*other);
            status.is_ok_and(|status| threads.contains(&status.tracer))
        };
        let among = |others: io::Result<Vec<i32>>| others.ok()?.into_iter().find(traced);
        let found = among(procfs::children(pid))
            .or_else(|| attaches.then(procfs::processes).and_then(among))?;
        Some(format!("it is tracing process {found}"))
    }
}
