//! Enforces the size limit of private files on disk, and tells which files are private.

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use crate::home::private::storage::{BLOCK, Storage};
use crate::home::warden::notify;
use crate::home::warden::state::Warden;
use crate::sys::abi::{ENOSPC, O_APPEND};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, procfs, tracked};
use crate::syscall::{GROWING, Growth, ProcessMemory, grows};
use crate::wire::ctl::{LENT, STAYS};

const LONGEST_PATH: usize = 4096;

/// Whether a call of a tree with private files is for the warden; all others go on natively.
pub fn concerns_warden(storage: &Storage, call: &Notification) -> bool {
    let nr = call.nr as u64;
    if GROWING.contains(&nr) {
        let growth = grows(nr, &call.args, &ProcessMemory(call.pid));
        return growth.is_some_and(|growth| !storage.takes(growth.bytes));
    }
    notify::concerns_warden(call)
}

impl Warden {
    /// Answers a call that is about private files; false: it is another one.
    ///
    /// # Errors
    ///
    /// Those of the listener.
    pub fn private_call(&mut self, call: &Notification) -> io::Result<bool> {
        let Some(storage) = self.private.clone() else {
            return Ok(false);
        };
        if !GROWING.contains(&(call.nr as u64)) {
            return Ok(false);
        }
        let response = self.let_grow(&storage, call);
        self.listener.send(call.id, response)?;
        Ok(true)
    }

    /// Whether a file may grow by what a call writes: no tree has more private files than it is granted.
    fn let_grow(&mut self, storage: &Storage, call: &Notification) -> Response {
        let growth = grows(call.nr as u64, &call.args, &ProcessMemory(call.pid));
        let (Some(mut growth), Ok(pid)) = (growth, tracked::tgid(call.pid)) else {
            return Response::Continue;
        };
        if let Some(source) = growth.source {
            growth.bytes = growth.bytes.min(most_from(pid, source));
        }
        // Data written to a FIFO takes no space.
        let private = storage.has(pid, growth.fd)
            && !fs::metadata(format!("/proc/{pid}/fd/{}", growth.fd)).is_ok_and(|it| !it.is_file());
        if private || storage.is_stale() {
            self.refresh();
            storage.count(self.procs.keys().copied());
        }
        match !private || storage.takes(growth.bytes) || has_room(pid, &growth).unwrap_or(false) {
            true => Response::Continue,
            false => Response::Error(ENOSPC),
        }
    }

    /// Whether a guest may have the contents of the file behind its descriptor: it is a private one, which no other process and no other descriptor has.
    pub fn lends_private(&mut self, pid: i32, fd: i32) -> Response {
        if !self
            .private
            .as_ref()
            .is_some_and(|storage| storage.has(pid, fd))
        {
            return Response::Value(0);
        }
        self.refresh();
        let alone = self
            .procs
            .keys()
            .all(|other| *other == pid || !self.alive(*other));
        let file = |fd: i32| {
            let facts = fs::metadata(format!("/proc/{pid}/fd/{fd}"));
            facts.map(|facts| (facts.dev(), facts.ino())).ok()
        };
        let (own, all) = (file(fd), procfs::descriptors(pid).unwrap_or_default());
        let twice = all
            .into_iter()
            .any(|other| other != fd && file(other) == own);
        Response::Value(if alone && !twice { LENT } else { STAYS })
    }

    /// Whether the name at this address of a program is that of a private directory, or within one.
    pub fn is_private(&self, pid: i32, at: u64) -> Response {
        let private = self.private.as_ref().is_some_and(|storage| {
            let name = mem::read_string(pid, at, LONGEST_PATH);
            name.is_ok_and(|name| storage.names.cover(OsStr::from_bytes(&name).as_ref()))
        });
        Response::Value(private.into())
    }
}

/// The most that a transfer from a descriptor can move at once.
fn most_from(pid: i32, fd: i32) -> u64 {
    /// A pipe has no more.
    const OTHERS: u64 = 1 << 20;
    let facts = fs::metadata(format!("/proc/{pid}/fd/{fd}"));
    facts
        .ok()
        .filter(Metadata::is_file)
        .map_or(OTHERS, |facts| facts.len())
}

/// Whether a file has space already where a call writes.
fn has_room(pid: i32, growth: &Growth) -> io::Result<bool> {
    let (flags, position) = procfs::open_file(pid, growth.fd)?;
    let facts = fs::metadata(format!("/proc/{pid}/fd/{}", growth.fd))?;
    let end = growth
        .offset
        .unwrap_or(position)
        .saturating_add(growth.bytes);
    let whole = facts.blocks() * BLOCK >= facts.len();
    Ok(whole && end <= facts.len() && u64::from(flags) & O_APPEND == 0)
}
