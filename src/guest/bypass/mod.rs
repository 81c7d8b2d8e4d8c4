//! The bypass: calls of a guest that its own kernel makes without a word to the host ([`crate::sys::bypass`]), which takes longer than most of them.
//!
//! It is laid for one place in the program's code after the other, while the guest's only thread waits in a call. It is lifted whenever the thread
//! stops: so no signal frame, child, image or checkpoint has anything of it.

mod route;

use std::io;

use crate::image::gadget::{BYPASS, PERMITS, SCRATCH};
use crate::migrate::tracee;
use crate::sys::abi::PAGE;
use crate::sys::bypass::{self, CALL_LEN, PERMIT_LEN, Permit};
use crate::sys::mem::{self, ProcMem};
use crate::sys::procfs;
use crate::sys::seccomp::Notification;
use route::Route;

/// To lay and lift it takes as long as so many notified calls.
const WORTH: u32 = 16;
/// So many places are remembered for which it cannot be laid; then no other is tried.
const MOST_REFUSED: usize = 32;

#[derive(Debug, Default)]
pub struct Bypass {
    /// The guest's thread, and where the host has its code in the guest.
    tid: i32,
    stub: u64,
    routes: Vec<Route>,
    /// Where calls are that cannot be led.
    refused: Vec<u64>,
    /// Descriptors that have a permit.
    permitted: Vec<i32>,
    /// Calls that could have taken it since it was lifted.
    missed: u32,
}

impl Bypass {
    pub fn is_laid(&self) -> bool {
        !self.routes.is_empty()
    }

    /// The guest's only thread waits in a call that could have taken the bypass: it is laid for the next one, if that is worth while and can be.
    pub fn lay(&mut self, stub: u64, notification: &Notification) {
        let call = notification.ip.wrapping_sub(CALL_LEN);
        self.missed = self.missed.saturating_add(1);
        let is_known =
            self.refused.contains(&call) || self.routes.iter().any(|route| route.call() == call);
        if is_known || self.missed < WORTH || self.refused.len() >= MOST_REFUSED {
            return;
        }
        (self.tid, self.stub) = (notification.pid, stub);
        let Ok(Some((route, memory))) = self.prepare(call, notification.nr as u64) else {
            self.refused.push(call);
            return;
        };
        // The kernel may not let anybody write code. Padding that was changed so far does no harm.
        let mut patches = route.patches.iter();
        match patches.try_for_each(|patch| memory.write_all(patch.at, &patch.is)) {
            Ok(()) => self.routes.push(route),
            Err(_) => self.refused.push(call),
        }
    }

    /// Puts all in its place that the route for one more call leads to.
    fn prepare(&self, call: u64, nr: u64) -> io::Result<Option<(Route, ProcMem)>> {
        let goal = self.code_of(self.routes.len());
        // Code that a program makes itself, it may also move or change.
        let is_fixed = |map: &procfs::Mapping| {
            (map.start..map.end).contains(&call) && map.inode != 0 && !map.write && !map.shared
        };
        if goal + bypass::len() as u64 > self.stub + SCRATCH
            || !procfs::maps(self.tid)?.iter().any(is_fixed)
        {
            return Ok(None);
        }
        let page = mem::read_vec(self.tid, call - call % PAGE, PAGE as usize)?;
        let Some(route) = Route::find(&page, (call, nr), goal) else {
            return Ok(None);
        };
        let memory = ProcMem::open(self.tid)?;
        memory.write_all(
            goal,
            &bypass::code(&route.first().was, call, self.stub + PERMITS),
        )?;
        Ok(Some((route, memory)))
    }

    /// Where the code for a route is.
    fn code_of(&self, route: usize) -> u64 {
        self.stub + BYPASS + (route * bypass::len()) as u64
    }

    /// Says what may be done with a descriptor, while the thread waits in a call.
    pub fn permit(&mut self, fd: i32, permit: Permit) -> io::Result<()> {
        if !self.is_laid() || !(0..bypass::PERMITS as i32).contains(&fd) {
            return Ok(());
        }
        if !self.permitted.contains(&fd) {
            self.permitted.push(fd);
        }
        self.store(fd, &permit.bytes())
    }

    /// No descriptor has a permit any more.
    pub fn withdraw(&mut self) -> io::Result<()> {
        while let Some(fd) = self.permitted.pop() {
            self.store(fd, &[0; PERMIT_LEN])?;
        }
        Ok(())
    }

    fn store(&self, fd: i32, permit: &[u8]) -> io::Result<()> {
        mem::write_all(
            self.tid,
            self.stub + PERMITS + fd as u64 * PERMIT_LEN as u64,
            permit,
        )
    }

    /// The thread has stopped, perhaps on the bypass: it is put where it would be without one, which is lifted.
    pub fn stopped(&mut self) -> io::Result<()> {
        if !self.is_laid() {
            return Ok(());
        }
        let mut regs = tracee::regs(self.tid)?;
        for (at, route) in self.routes.iter().enumerate() {
            let offset = regs.rip.wrapping_sub(self.code_of(at));
            if offset == bypass::called() as u64 {
                regs.rip = route.call() + CALL_LEN;
            } else if offset < bypass::len() as u64 || route.has(regs.rip) {
                regs.rip = route.first().at;
            }
        }
        tracee::set_regs(self.tid, &regs)?;
        self.lift()
    }

    /// The program's code is as it was. Its thread is not on the bypass, and does not run.
    pub fn lift(&mut self) -> io::Result<()> {
        if !self.is_laid() {
            return Ok(());
        }
        self.withdraw()?;
        let memory = ProcMem::open(self.tid)?;
        for patch in self.routes.iter().flat_map(|route| &route.patches) {
            // The program may have put something else there.
            if mem::read_vec(self.tid, patch.at, patch.is.len()).is_ok_and(|is| is == patch.is) {
                memory.write_all(patch.at, &patch.was)?;
            }
        }
        self.routes.clear();
        self.missed = 0;
        Ok(())
    }
}
