//! Patches syscall sites so that permitted I/O is not intercepted ([`crate::sys::bypass`]).
//!
//! Sites are patched while all threads are in syscalls. The patches are removed before another
//! thread runs, and at every stop except one that only returns sockets to the host. No signal
//! frame, child or image therefore contains them.

use std::io;
use std::ops::Range;

use crate::config::Optimization;
use crate::guest::host::Syscall;
use crate::guest::task::trampoline::Trampoline;
use crate::image::format::gadget::{BYPASS, LAST_WRITES, PERMITS};
use crate::sys::abi::PAGE;
use crate::sys::bypass::{self, CALL_LEN, PERMIT_LEN, Permit};
use crate::sys::errno::gone;
use crate::sys::ids::{Fd, Pid};
use crate::sys::mem::{self, ProcMem};
use crate::sys::regs::Regs;
use crate::sys::{lane, procfs};

/// Patching and unpatching cost as much as this many intercepted syscalls.
const THRESHOLD: u32 = 16;
/// How far from a site's page to search for padding.
const SEARCH_DISTANCE: u64 = 2 * PAGE;
/// After this many failures, no further site is tried.
const MAX_UNPATCHABLE: usize = 32;

fn permit_address(stub: u64, fd: Fd) -> u64 {
    stub + PERMITS + fd.arg() * PERMIT_LEN as u64
}

#[derive(Debug, Default)]
pub struct Patches {
    tid: Option<Pid>,
    stub: u64,
    trampolines: Vec<Trampoline>,
    /// The offset in their code at which the syscall has been made.
    called: usize,
    unpatchable: Vec<u64>,
    permitted: Vec<Fd>,
    /// Syscalls that could have used a patch since the last removal.
    missed: u32,
}

impl Patches {
    pub fn thread(&self) -> Option<Pid> {
        self.tid.filter(|_| self.is_patched())
    }

    fn raw_tid(&self) -> io::Result<i32> {
        self.tid.map(|tid| tid.0).ok_or_else(gone)
    }

    pub fn is_patched(&self) -> bool {
        !self.trampolines.is_empty()
    }

    /// Patches the site of a syscall if that is worthwhile. Returns whether it is patched.
    pub fn patch(&mut self, stub: u64, call: &Syscall) -> bool {
        if !Optimization::SyscallPatching.is_enabled() {
            return false;
        }
        let site = call.ip().wrapping_sub(CALL_LEN);
        self.missed = self.missed.saturating_add(1);
        if self
            .trampolines
            .iter()
            .any(|trampoline| trampoline.site() == site)
        {
            return true;
        }
        let (permits, lane) = (stub + PERMITS, stub + lane::CODE);
        let code = |displaced: &[u8]| {
            (
                bypass::code(displaced, site, permits, lane),
                bypass::called(),
            )
        };
        self.missed >= THRESHOLD && self.install((stub, call), code)
    }

    /// Patches the site of a `write`, if possible. The guest then writes from `sources` to its own
    /// fd of that number, as far as `permit` allows. No other site may be patched until the removal.
    pub(crate) fn patch_for_buffer(
        &mut self,
        (stub, call): (u64, &Syscall),
        permit: Permit,
        sources: Range<u64>,
    ) -> io::Result<()> {
        let (fd, site) = (call.fd(), call.ip().wrapping_sub(CALL_LEN));
        let (permitted, table) = ((fd, permit_address(stub, fd)), stub + LAST_WRITES);
        let code = |displaced: &[u8]| {
            bypass::code_for_buffer((displaced, site), permitted, table, &sources)
        };
        match (0..bypass::WAITS).contains(&fd.0) && self.install((stub, call), code) {
            true => self.permit(fd, permit),
            false => Ok(()),
        }
    }

    /// `code` takes the instruction that the jump displaces, and also returns the offset for `called`.
    fn install(
        &mut self,
        (stub, call): (u64, &Syscall),
        code: impl FnOnce(&[u8]) -> (Vec<u8>, usize),
    ) -> bool {
        let site = call.ip().wrapping_sub(CALL_LEN);
        if self.unpatchable.contains(&site) || self.unpatchable.len() >= MAX_UNPATCHABLE {
            return false;
        }
        (self.tid, self.stub) = (Some(call.tid()), stub);
        let Ok(Some((trampoline, memory))) = self.prepare((site, call.nr), code) else {
            self.unpatchable.push(site);
            return false;
        };
        // The kernel may refuse writes to code. Padding that is already changed is harmless.
        let mut patches = trampoline.patches.iter();
        let is_patched = patches.all(|patch| memory.write_all(patch.at, &patch.patched).is_ok());
        match is_patched {
            true => self.trampolines.push(trampoline),
            false => self.unpatchable.push(site),
        }
        is_patched
    }

    /// Writes the code to which a site will jump.
    fn prepare(
        &mut self,
        (site, nr): (u64, u64),
        make_code: impl FnOnce(&[u8]) -> (Vec<u8>, usize),
    ) -> io::Result<Option<(Trampoline, ProcMem)>> {
        let target = self.code_of(self.trampolines.len());
        // Generated code may be moved or changed.
        let is_fixed = |map: &procfs::Mapping| {
            (map.start..map.end).contains(&site) && map.inode != 0 && !map.write && !map.shared
        };
        let fits = target + bypass::len() as u64 <= self.stub + lane::CODE;
        let map = procfs::maps(self.raw_tid()?)?.into_iter().find(is_fixed);
        let Some(map) = map.filter(|_| fits) else {
            return Ok(None);
        };
        let page = site - site % PAGE;
        let (start, end) = (
            map.start.max(page.saturating_sub(SEARCH_DISTANCE)),
            map.end.min(page + PAGE + SEARCH_DISTANCE),
        );
        let code = mem::read_vec(self.raw_tid()?, start, (end - start) as usize)?;
        let Some(trampoline) = Trampoline::find((&code, start), (site, nr), target) else {
            return Ok(None);
        };
        let memory = ProcMem::open(self.raw_tid()?)?;
        let (code, called) = make_code(&trampoline.first().original);
        memory.write_all(target, &code)?;
        memory.write_all(self.stub + lane::CODE, lane::code())?;
        self.called = called;
        Ok(Some((trampoline, memory)))
    }

    fn code_of(&self, trampoline: usize) -> u64 {
        self.stub + BYPASS + (trampoline * bypass::len()) as u64
    }

    /// Allows file I/O on an fd. The thread must be in a syscall.
    pub fn permit(&mut self, fd: Fd, permit: Permit) -> io::Result<()> {
        match (0..bypass::WAITS).contains(&fd.0) {
            true => self.grant(fd, &permit.bytes()),
            false => Ok(()),
        }
    }

    /// Allows socket I/O on an fd, as described by the record at this address.
    pub fn permit_socket(&mut self, fd: Fd, record: u64) -> io::Result<()> {
        self.grant(fd, &bypass::lane_permit(record))
    }

    fn grant(&mut self, fd: Fd, permit: &[u8]) -> io::Result<()> {
        if !self.is_patched() {
            return Ok(());
        }
        if !self.permitted.contains(&fd) {
            self.permitted.push(fd);
        }
        self.store(fd, permit)
    }

    pub fn is_permitted(&self, fd: Fd) -> bool {
        self.permitted.contains(&fd)
    }

    pub fn revoke(&mut self, fd: Fd) -> io::Result<()> {
        let had = self.permitted.extract_if(.., |one| *one == fd).next();
        had.map_or(Ok(()), |fd| self.store(fd, &[0; PERMIT_LEN]))
    }

    pub fn revoke_all(&mut self) -> io::Result<()> {
        while let Some(fd) = self.permitted.pop() {
            self.store(fd, &[0; PERMIT_LEN])?;
        }
        Ok(())
    }

    fn store(&self, fd: Fd, permit: &[u8]) -> io::Result<()> {
        mem::write_all(self.raw_tid()?, permit_address(self.stub, fd), permit)
    }

    /// Moves a stopped thread to the equivalent position in the original code.
    pub fn rewind(&self, regs: &mut Regs) {
        for (at, trampoline) in self.trampolines.iter().enumerate() {
            let offset = regs.rip.wrapping_sub(self.code_of(at));
            if offset == self.called as u64 {
                regs.rip = trampoline.site() + CALL_LEN;
            } else if offset < bypass::len() as u64 || trampoline.contains(regs.rip) {
                regs.rip = trampoline.first().at;
            }
        }
    }

    /// Restores the code. The thread must be neither running nor inside a patch.
    pub fn remove(&mut self) -> io::Result<()> {
        if !self.is_patched() {
            return Ok(());
        }
        self.revoke_all()?;
        let memory = ProcMem::open(self.raw_tid()?)?;
        for patch in self
            .trampolines
            .iter()
            .flat_map(|trampoline| &trampoline.patches)
        {
            // The program may have mapped something else there.
            if mem::read_vec(self.raw_tid()?, patch.at, patch.patched.len())
                .is_ok_and(|patched| patched == patch.patched)
            {
                memory.write_all(patch.at, &patch.original)?;
            }
        }
        self.trampolines.clear();
        self.missed = 0;
        Ok(())
    }
}
