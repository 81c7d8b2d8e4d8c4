//! The bypass: calls of a guest that its own kernel makes without a word to the host ([`crate::sys::bypass`]), which takes longer than most of them.
//!
//! It is laid for one place in the program's code after the other, while all threads of the guest wait in calls. It is lifted whenever the thread
//! stops, but to have its lanes closed, and before any other thread goes on: so no signal frame, child, image or checkpoint has anything of it.

mod route;

use std::io;

use crate::config::Optimization;
use crate::image::gadget::{BYPASS, PERMITS};
use crate::sys::abi::PAGE;
use crate::sys::bypass::{self, CALL_LEN, PERMIT_LEN, Permit};
use crate::sys::mem::{self, ProcMem};
use crate::sys::regs::Regs;
use crate::sys::seccomp::Notification;
use crate::sys::{lane, procfs};
use route::Route;

/// To lay and lift it takes as long as so many notified calls.
const WORTH: u32 = 16;
/// So far from the page of a call padding is looked for.
const AROUND: u64 = 2 * PAGE;
/// So many places are remembered for which it cannot be laid; then no other is tried.
const MOST_REFUSED: usize = 32;

#[derive(Debug, Default)]
pub struct Bypass {
    /// The thread that takes it, and where the host has its code in the guest.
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
    /// For whom it is laid.
    pub fn thread(&self) -> Option<i32> {
        self.is_laid().then_some(self.tid)
    }

    pub fn is_laid(&self) -> bool {
        !self.routes.is_empty()
    }

    /// The only thread that is to run waits in a call that could have taken the bypass: it is laid for the next one, if that is worth while and can be. Whether
    /// it is laid for that place.
    pub fn lay(&mut self, stub: u64, notification: &Notification) -> bool {
        if !Optimization::SyscallPatching.is_enabled() {
            return false;
        }
        let call = notification.ip.wrapping_sub(CALL_LEN);
        self.missed = self.missed.saturating_add(1);
        if self.routes.iter().any(|route| route.call() == call) {
            return true;
        }
        if self.refused.contains(&call) || self.missed < WORTH || self.refused.len() >= MOST_REFUSED
        {
            return false;
        }
        (self.tid, self.stub) = (notification.pid, stub);
        let Ok(Some((route, memory))) = self.prepare(call, notification.nr as u64) else {
            self.refused.push(call);
            return false;
        };
        // The kernel may not let anybody write code. Padding that was changed so far does no harm.
        let mut patches = route.patches.iter();
        let is_laid = patches.all(|patch| memory.write_all(patch.at, &patch.is).is_ok());
        match is_laid {
            true => self.routes.push(route),
            false => self.refused.push(call),
        }
        is_laid
    }

    /// Puts all in its place that the route for one more call leads to.
    fn prepare(&self, call: u64, nr: u64) -> io::Result<Option<(Route, ProcMem)>> {
        let goal = self.code_of(self.routes.len());
        // Code that a program makes itself, it may also move or change.
        let is_fixed = |map: &procfs::Mapping| {
            (map.start..map.end).contains(&call) && map.inode != 0 && !map.write && !map.shared
        };
        let has_room = goal + bypass::len() as u64 <= self.stub + lane::CODE;
        let map = procfs::maps(self.tid)?.into_iter().find(is_fixed);
        let Some(map) = map.filter(|_| has_room) else {
            return Ok(None);
        };
        // Its own page alone has too little padding in many a program.
        let page = call - call % PAGE;
        let (start, end) = (
            map.start.max(page.saturating_sub(AROUND)),
            map.end.min(page + PAGE + AROUND),
        );
        let code = mem::read_vec(self.tid, start, (end - start) as usize)?;
        let Some(route) = Route::find((&code, start), (call, nr), goal) else {
            return Ok(None);
        };
        let memory = ProcMem::open(self.tid)?;
        let (permits, lane) = (self.stub + PERMITS, self.stub + lane::CODE);
        memory.write_all(goal, &bypass::code(&route.first().was, call, permits, lane))?;
        memory.write_all(lane, lane::code())?;
        Ok(Some((route, memory)))
    }

    /// Where the code for a route is.
    fn code_of(&self, route: usize) -> u64 {
        self.stub + BYPASS + (route * bypass::len()) as u64
    }

    /// Says what may be done with a descriptor, while the thread waits in a call.
    pub fn permit(&mut self, fd: i32, permit: Permit) -> io::Result<()> {
        match (0..bypass::WAITS).contains(&fd) {
            true => self.grant(fd, &permit.bytes()),
            false => Ok(()),
        }
    }

    /// Says that a descriptor up to [`bypass::WAITS`] has the lane whose record is at this address.
    pub fn permit_lane(&mut self, fd: i32, record: u64) -> io::Result<()> {
        self.grant(fd, &bypass::lane_permit(record))
    }

    fn grant(&mut self, fd: i32, permit: &[u8]) -> io::Result<()> {
        if !self.is_laid() {
            return Ok(());
        }
        if !self.permitted.contains(&fd) {
            self.permitted.push(fd);
        }
        self.store(fd, permit)
    }

    pub fn is_permitted(&self, fd: i32) -> bool {
        self.permitted.contains(&fd)
    }

    /// A descriptor has no permit any more.
    pub fn withdraw_from(&mut self, fd: i32) -> io::Result<()> {
        let had = self.permitted.extract_if(.., |one| *one == fd).next();
        had.map_or(Ok(()), |fd| self.store(fd, &[0; PERMIT_LEN]))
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

    /// If a stopped thread is on the bypass, it is put where it would be without one.
    pub fn put_aside(&self, regs: &mut Regs) {
        for (at, route) in self.routes.iter().enumerate() {
            let offset = regs.rip.wrapping_sub(self.code_of(at));
            if offset == bypass::called() as u64 {
                regs.rip = route.call() + CALL_LEN;
            } else if offset < bypass::len() as u64 || route.has(regs.rip) {
                regs.rip = route.first().at;
            }
        }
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
