//! `mosrun --survive`: provides journals, and reports unprotected processes.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use crate::home::mover::recovery::Protection;
use crate::home::warden::Warden;
use crate::home::warden::memory::Journals;
use crate::home::warden::outage::tell_user;
use crate::home::warden::placement::Renewal;
use crate::home::warden::site_limits::local_time;
use crate::home::warden::tree::Request;
use crate::image::store::journal;
use crate::sys::btrfs::Volume;
use crate::sys::ids::{Fd, Pid};
use crate::sys::{locks, process, procfs, tracked};
use crate::wire::control::Target;
use crate::wire::events::{Change, Event};
use crate::wire::warden::{self, Word};

impl Warden {
    pub(crate) fn create_journal(&mut self, pid: Pid) -> io::Result<File> {
        Journals::create(pid).inspect_err(|error| {
            self.on_unprotectable(pid, &format!("its journal cannot be created: {error}"));
        })
    }

    /// Returns the encoded reply, or `None` for a request about something else.
    pub(crate) fn on_journal_request(&mut self, pid: Pid, request: warden::Request) -> Option<u64> {
        use warden::Request::*;
        Some(match request {
            Recover => {
                self.recover(pid);
                0
            }
            RecoversForks => true.pack(),
            TakeBudget(cost, leaves_reserve) => {
                let (now, root) = (Instant::now(), self.tree.job().root);
                self.point_budget.add_startup_time(|| local_time(root));
                self.point_budget.lend(now, cost, leaves_reserve).pack()
            }
            ShareLinkSpeed(speed) => match self.tree.get(pid).and_then(|it| it.node()) {
                Some(node) => self.point_budget.best_speed(node, speed, Instant::now()),
                None => 0,
            },
            CpuDelay => {
                let tid = process::gettid();
                let (_, wait_ns) = procfs::schedule(tid).unwrap_or_default();
                let timeslices = procfs::turns(tid).unwrap_or(0);
                self.point_budget.cpu_delay(wait_ns, timeslices).as_micros() as u64
            }
            ReportUsage(usage) => {
                self.summarize(|it| it.journals.measure(pid));
                let summary = self.summary.as_mut().filter(|it| it.is_explicit());
                summary.map(|it| it.protection.add(usage)).is_some().pack()
            }
            ReopenFlags(fd) => {
                let flags = reopen_flags(pid, fd.0).filter(|_| self.followers.may_close(pid, fd));
                flags.map_or(-1, i64::from).pack()
            }
            MayDeferWrites(is_btrfs, volume, room_mb) => {
                let has_room = !is_btrfs || Volume(volume).room() >> 20 >= room_mb.into();
                (has_room && !self.losses.has_any_failed_write).pack()
            }
            IsJobTerminal(id) => self.tree.stderr().is_terminal_session(id as i32).pack(),
            JournalMayGrow(fd) => self.may_journal_grow(pid, fd).pack(),
            CompactJournal(len) => self.compact_journal(pid, len).pack(),
            FitsAtHome => Protection::of(pid.0)
                .is_some_and(|it| self.has_ample_room(pid, it.size))
                .pack(),
            GetProtection(known_roles) => {
                let mode = self.tree.get(pid).and_then(|it| self.survivors.mode(it));
                let roles = known_roles & self.pools.workers.role_flag(pid);
                warden::Protection { mode, roles }.pack()
            }
            _ => return None,
        })
    }

    fn may_journal_grow(&mut self, pid: Pid, fd: Fd) -> bool {
        if let Some(summary) = self.summary.as_mut().filter(|it| it.is_explicit()) {
            summary.journals.on_use(pid, fd);
        }
        let room = || self.memory.room(&self.tree, pid);
        self.journals.may_grow(pid, fd.arg(), room).unwrap_or(true)
    }

    fn compact_journal(&mut self, pid: Pid, len: u64) -> bool {
        let Some(protection) = Protection::of(pid.0).filter(|it| it.has_point()) else {
            return false;
        };
        // A mover may be reading the journal.
        if self.recoveries.is_pending(pid)
            || self.movers.holds(pid)
            || !self.may_journal_grow(pid, Fd::from_arg(protection.journal))
        {
            return false;
        }
        (self.journals.compact(pid, protection, len))
            .inspect_err(|error| log::info!("cannot compact the journal of process {pid}: {error}"))
            .unwrap_or(false)
    }

    pub(crate) fn check_journals(&mut self) {
        let begun = Instant::now();
        let room = self
            .journals
            .any_owner()
            .map(|pid| self.memory.room(&self.tree, pid));
        if self.journals.on_check(room, begun) {
            self.discard_journals();
        }
    }

    /// Frees the journals that are in memory.
    pub(super) fn discard_journals(&mut self) {
        const WHY: &str = "its recovery point was discarded to free memory; set TMPDIR to a disk";
        let is_in_use = |pid| self.recoveries.is_pending(pid);
        for pid in self.journals.discard(is_in_use) {
            self.on_unprotectable(pid, WHY);
        }
    }

    /// A host has ended the protection of its guest. `why` is empty if that is exiting.
    pub(crate) fn on_unprotected(&mut self, pid: Pid, why: &str, bytes: u64) {
        if !why.is_empty() && self.tree.is(pid, |it| it.settings().survives) {
            self.on_unprotectable(pid, why);
        } else if !why.is_empty() && why != journal::IN_BURST && !self.is_replaceable(pid) {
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
        if self.is_replaceable(pid) || !self.survivors.is_first_notice() {
            return;
        }
        let text = format!("would not survive the loss of its node: {why}");
        tell_user(&self.tree, pid, &format!("process {pid} {text}"));
        self.note_unprotected(why);
        Event::of(pid, Change::Warning(text)).report();
    }

    /// Whether its pool would replace it after a loss.
    pub(crate) fn is_replaceable(&self, pid: Pid) -> bool {
        self.tree.is(pid, |it| {
            self.pools.workers.is_replaceable(pid, it.settings().nmigs)
        })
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
