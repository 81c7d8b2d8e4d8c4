//! A child on its way from its parent's thread of the host to one of its own, which serves and traces it from then on.
//!
//! The parent's thread lets go of it in front of a call that its filter notifies: there the child waits until its own thread has it.

use std::io;
use std::sync::{Arc, Mutex};

use crate::guest::desk::Desk;
use crate::guest::host;
use crate::guest::inbox::Inbox;
use crate::guest::machine::Machine;
use crate::guest::process::Guest;
use crate::image::HomeId;
use crate::image::calls::{Calls, Question};
use crate::image::restore::TRACED;
use crate::migrate::deputy::Deputy;
use crate::migrate::tracee;
use crate::sys::errno::gone;
use crate::sys::ptrace::Running;
use crate::sys::regs::Regs;
use crate::sys::seccomp::Response;
use crate::sys::status::Status;
use crate::sys::tracked;

/// A guest that has just been made, for the thread that is to serve it.
pub struct Newborn {
    pub tid: i32,
    pub machine: Arc<Machine>,
    pub inbox: Arc<Inbox>,
    /// With which it goes on.
    pub regs: Regs,
    pub home: HomeId,
    pub deputy: Deputy,
    /// The signals that this blocks, as its parent's did.
    pub home_mask: u64,
    /// And its actions.
    pub home_actions: Vec<[u64; 4]>,
    /// What it is to close first.
    pub foreign: Vec<Question>,
    /// All that need not be asked of anybody.
    pub make: Box<dyn FnOnce(Arc<Mutex<Desk>>, Deputy) -> Guest + Send>,
    /// Who has lent it memory.
    pub lender: Option<Arc<Inbox>>,
}

impl Guest {
    /// Has a guest that was just made run.
    fn begin(&mut self) -> io::Result<()> {
        let (me, nmigs) = (self.machine.me, self.meta.journey.nmigs);
        self.desk().has(self.group, me, nmigs);
        self.sync_mask(0)?;
        self.take_queued_signals(0)?;
        self.go_on(0, 0)
    }
}

impl Newborn {
    /// Serves it to its end.
    pub fn live(mut self) {
        let (tid, pid, lender) = (self.tid, self.home.pid, self.lender.take());
        let (machine, inbox) = (Arc::clone(&self.machine), Arc::clone(&self.inbox));
        let ended = self.grow().and_then(|mut guest| {
            guest.begin()?;
            host::serve(guest)
        });
        if let Err(error) = ended {
            log::warn!("process {pid}: {error}");
            // It may have ended by itself.
            let _ = tracee::kill(tid);
            machine.leaves(&inbox);
        }
        if let Some(lender) = lender {
            lender.give_back(pid);
        }
    }

    /// The guest, stopped in front of its first instruction.
    fn grow(self) -> io::Result<Guest> {
        let desk = Desk::quiet(self.home.clone());
        let desk = Arc::new(Mutex::new(desk));
        let deputy = self.deputy;
        let mut deputy = deputy.attended(Arc::<Mutex<Desk>>::clone(&desk))?;
        if !self.foreign.is_empty() {
            deputy.ask(&self.foreign)?;
        }
        let mut guest = (self.make)(desk, deputy);
        guest.threads[0].home_mask = self.home_mask;
        guest.mirror_changes(&self.home_actions)?;
        let waits = loop {
            match guest.machine.next_of(&guest.inbox, self.tid)? {
                Some(waits) => break waits,
                None if tracked::alive(self.tid) => {}
                None => return Err(gone()),
            }
        };
        Running::seize(self.tid, TRACED)?.interrupt()?;
        guest.machine.listener.send(waits.id, Response::Value(0))?;
        while !matches!(tracee::wait(self.tid)?, Status::Event(..)) {
            if !tracked::alive(self.tid) {
                return Err(gone());
            }
        }
        tracee::set_regs(self.tid, &self.regs)?;
        Ok(guest)
    }
}
