//! What home says of files that are open there.

use std::io;

use crate::guest::descriptors::{Lives, Medium};
use crate::guest::files::FileFacts;
use crate::guest::openings::opens;
use crate::guest::process::Guest;
use crate::image::calls::Calls;
use crate::sys::abi;
use crate::sys::seccomp::Notification;
use crate::syscall::streams::Transfer;
use crate::syscall::{Change, GuestMemory, ProcessMemory};
use crate::wire::control::HomeFile;

/// Whether an open may be of the program interface, whose result is no descriptor.
pub fn may_ask_home(call: &Notification) -> bool {
    const BEGINNING: &[u8] = b"/proc/";
    opens(call.nr as u64, &call.args).is_some_and(|(path, _)| {
        let beginning = ProcessMemory(call.pid).read_vec(path, BEGINNING.len());
        beginning.is_ok_and(|beginning| beginning == BEGINNING)
    })
}

impl Guest {
    /// Forgets what a call may make untrue: before it is made, and after it, as other threads may have learnt it again meanwhile.
    pub fn doubt_descriptors(&mut self, call: &Notification) {
        if let Some(change) =
            Change::intended(call.nr as u64, &call.args).filter(|change| self.is_real(call, change))
        {
            self.descriptors.doubt(&change);
        }
    }

    /// A message that has nothing but bytes gives nobody a descriptor; and an answer of the program interface may be the number of one that is open.
    pub fn is_real(&self, call: &Notification, change: &Change) -> bool {
        match change {
            Change::Sent => {
                Transfer::of(call.nr as u64, &call.args, &ProcessMemory(call.pid)).is_none()
            }
            Change::Opened(fd) => {
                matches!(self.descriptors.lives(*fd), Lives::Home) || !may_ask_home(call)
            }
            _ => true,
        }
    }

    /// Whether a descriptor is of a regular file, whose transfers the kernel does not interrupt. Home is asked once.
    pub fn is_file(&mut self, t: usize, fd: u64) -> io::Result<bool> {
        if let Some(medium) = self.descriptors.learnt(fd as i32).medium {
            return Ok(medium == Medium::File);
        }
        // One that is not open may be anything later.
        let Ok(facts) = self.file_facts(t, fd)? else {
            return Ok(false);
        };
        self.descriptors.learn(fd as i32).medium = Some(match (facts.regular, facts.pipe) {
            (true, _) => Medium::File,
            (_, true) => Medium::Stream,
            _ => Medium::Other,
        });
        Ok(facts.regular)
    }

    /// Whether it is of one that has its contents on a disk, or in memory.
    pub fn is_stored_file(&mut self, t: usize, fd: u64) -> io::Result<bool> {
        let stored = |facts: FileFacts| facts.regular && facts.blocks > 0;
        Ok(self.file_facts(t, fd)?.is_ok_and(stored))
    }

    /// Which file of home's is behind a descriptor, if one is.
    pub fn home_file(&mut self, t: usize, fd: u64) -> io::Result<Option<HomeFile>> {
        let home = self.meta.seat.home.node;
        let facts = self.file_facts(t, fd)?.ok();
        Ok(facts.map(|facts| facts.at(home)))
    }

    /// What `fstat` says of a descriptor, or `-errno`.
    pub fn file_facts(&mut self, t: usize, fd: u64) -> io::Result<Result<FileFacts, i64>> {
        if self.descriptors.hidden.contains(fd as i32) {
            return Ok(Err(-i64::from(abi::EBADF)));
        }
        let len = FileFacts::STAT as u64;
        let deputy = &mut self.threads[t].deputy;
        let (value, stat) = deputy.call_out(abi::SYS_FSTAT, [fd, 0, 0, 0, 0, 0], 1, len)?;
        Ok(match value {
            0.. => Ok(FileFacts::of(&stat)),
            _ => Err(value),
        })
    }
}
