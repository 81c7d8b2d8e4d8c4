//! `mosrun --survive`: provides journals, and reports unprotected processes.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use super::recovery::home_room_mb;
use crate::home::mover::recovery::Protection;
use crate::home::warden::Warden;
use crate::home::warden::outage::tell_user;
use crate::home::warden::placement::Renewal;
use crate::home::warden::tree::Request;
use crate::image::store::journal::{self, Cost, Usage};
use crate::sys::ids::Pid;
use crate::sys::{limits, locks, nameless, procfs, room, tracked};
use crate::wire::control::Target;
use crate::wire::events::{Change, Event};

const DIRECTORY: &str = "/var/tmp";

impl Warden {
    pub(crate) fn create_journal(&mut self, pid: Pid) -> io::Result<File> {
        create_journal(pid).inspect_err(|error| {
            self.on_unprotectable(pid, &format!("its journal cannot be created: {error}"));
        })
    }

    pub(crate) fn on_journal_request(
        &mut self,
        pid: Pid,
        name: &str,
        mode: u32,
        value: u64,
    ) -> i64 {
        match name {
            journal::RECOVER => {
                self.recover(pid);
                0
            }
            journal::FORKS => 1,
            journal::BUDGET => {
                let (now, wanted) = (Instant::now(), Cost::unpack(value));
                self.point_budget.lend(now, wanted, mode == 1).pack() as i64
            }
            journal::USAGE => {
                let summary = self.summary.as_mut().filter(|it| !it.is_hint());
                summary
                    .map(|it| it.protection.add(Usage::unpack(value)))
                    .is_some()
                    .into()
            }
            journal::REOPENS => reopen_flags(pid, value as i32).map_or(-1, i64::from),
            journal::SPACE => may_grow(pid, value).unwrap_or(true).into(),
            journal::FITS => Protection::of(pid.0)
                .is_some_and(|it| it.size >> 20 <= home_room_mb(pid))
                .into(),
            _ => self
                .tree
                .get(pid)
                .and_then(|it| self.survivors.mode(it))
                .map_or(0, |it| it as i64),
        }
    }

    /// A host has ended the protection of its guest. `why` is empty if that is exiting.
    pub(crate) fn on_unprotected(&mut self, pid: Pid, why: &str, bytes: u64) {
        if !why.is_empty() && self.tree.is(pid, |it| it.settings().survives) {
            self.on_unprotectable(pid, why);
        } else if !why.is_empty() && why != journal::IN_BURST {
            // The notice waits until the gap has lasted, and so does the note of a burst.
            self.note_unprotected(why);
        }
        self.survivors.on_side_effect(&self.tree, pid, why, bytes);
    }

    pub(crate) fn renew_protection(&mut self, pid: Pid, now: Instant) {
        match self.survivors.on_due(&self.tree, pid, now) {
            Some(Renewal::RoundTrip(node)) => {
                self.send_to(pid, Target::Home);
                self.submit(pid, Request::queued(Target::Node(node)));
            }
            Some(Renewal::Overdue(why)) => self.on_unprotectable(pid, &why),
            None => {}
        }
    }

    /// Tells the user, once for the job.
    pub(super) fn on_unprotectable(&mut self, pid: Pid, why: &str) {
        if !self.survivors.is_first_notice() {
            return;
        }
        let text = format!("would not survive the loss of its node: {why}");
        tell_user(&self.tree, pid, &format!("process {pid} {text}"));
        self.note_unprotected(why);
        Event::of(pid, Change::Warning(text)).report();
    }

    fn note_unprotected(&mut self, why: &str) {
        if self.survivors.is_first_note(why) {
            self.summarize(|it| it.note(format!("a process was unprotected: {why}")));
        }
    }
}

/// The flags of `fd`, if it has no duplicate, closing it releases no lock, and a recovery could open its
/// file by name.
fn reopen_flags(pid: Pid, fd: i32) -> Option<u32> {
    let (tid, has_appended) = (procfs::living(pid.0), Protection::of(pid.0)?.has_appended);
    let (facts, path) = (
        procfs::facts(tid, fd).ok()?,
        procfs::descriptor(tid, fd).ok()?,
    );
    let file = std::fs::metadata(path).ok()?;
    let (flags, _) = procfs::how_open(&facts).ok()?;
    let has_file =
        |fd: &i32| tracked::file_of(tid, *fd).is_ok_and(|it| it == (file.dev(), file.ino()));
    let may_reopen = has_appended
        && !facts.contains("lock:")
        && locks::is_unlocked(pid.0)
        && procfs::descriptors(tid)
            .ok()?
            .into_iter()
            .filter(has_file)
            .eq([fd])
        && (file.uid(), file.mode() & 0o600) == (procfs::status(pid.0).ok()?.uid, 0o600);
    may_reopen.then_some(flags)
}

/// Journals must not take the space that programs need, nor much of the memory behind a tmpfs.
fn may_grow(pid: Pid, fd: u64) -> io::Result<bool> {
    const MIN_MEMORY: u64 = 128 << 20;
    const MAX_RESERVE: u64 = 4 << 30;
    let status = rustix::fs::statfs(format!("/proc/{}/fd/{fd}", procfs::living(pid.0)))?;
    let [total, free] = [status.f_blocks, status.f_bavail].map(|it| it * status.f_bsize as u64);
    Ok(match status.f_type {
        libc::TMPFS_MAGIC => free > total / 2 && !room::is_short(pid.0, MIN_MEMORY)?,
        _ => free >= MAX_RESERVE.min(total / 20),
    })
}

fn create_journal(pid: Pid) -> io::Result<File> {
    if limits::of(pid.0, limits::RLIMIT_FSIZE)?.0 != u64::MAX {
        return Err(io::Error::other("the file size is limited (ulimit -f)"));
    }
    let environment = std::fs::read(format!("/proc/{}/environ", procfs::living(pid.0)))?;
    let mut variables = environment.split(|byte| *byte == 0);
    let chosen = variables.find_map(|it| str::from_utf8(it.strip_prefix(b"FREEZE_DIR=")?).ok());
    let directory = chosen.filter(|it| it.starts_with('/')).unwrap_or(DIRECTORY);
    nameless::as_user(procfs::status(pid.0)?.uid, || {
        nameless::create(directory.as_ref())
    })
    .map_err(|error| io::Error::other(format!("{directory}: {error}")))
}
