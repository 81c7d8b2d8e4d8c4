//! Memory with contents that a program has closed to itself. Others read it by force, but not on every kernel (`proc_mem.force_override`):
//! there it is opened for the last round.

use std::io;

use crate::image::{Area, Kind};
use crate::migrate::deputy::Deputy;
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::{abi, mem};

const PROT_READ: u32 = 1;

/// What was opened: beginning, end, and the protection that it had.
#[derive(Debug, Default)]
pub struct Unprotected(Vec<(u64, u64, u32)>);

impl Unprotected {
    /// Opens what is closed and has contents, if it has to be.
    pub fn open(pid: i32, areas: &[Area], deputy: &mut Deputy) -> io::Result<Unprotected> {
        let mut opened = Unprotected::default();
        if mem::yields_to_force() {
            return Ok(opened);
        }
        let map = Pagemap::open(pid)?;
        let closed = |area: &&Area| {
            area.prot & PROT_READ == 0
                && !area.shared
                && area.kind != Kind::Stub
                && area.is_program()
        };
        for area in areas.iter().filter(closed) {
            if !map.ranges(area.start, area.end, Want::Contents)?.is_empty() {
                protect(deputy, area.start, area.end, PROT_READ)?;
                opened.0.push((area.start, area.end, area.prot));
            }
        }
        Ok(opened)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Closes all of it again.
    pub fn close(self, deputy: &mut Deputy) -> io::Result<()> {
        let mut all = self.0.into_iter();
        all.try_for_each(|(start, end, prot)| protect(deputy, start, end, prot))
    }
}

/// Has the process itself change what it may do with its memory.
pub fn protect(deputy: &mut Deputy, start: u64, end: u64, prot: u32) -> io::Result<()> {
    let args = [start, end - start, u64::from(prot), 0, 0, 0];
    deputy.call(abi::SYS_MPROTECT, args).map(drop)
}
