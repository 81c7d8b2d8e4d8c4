//! Whether home can resume the process, and what that requires of the other subsystems.
//!
//! Only the gate, `recovery` and `rollback` ask for the journal itself.

use crate::guest::task::Task;
use crate::image::format::ranges::{Range, overlaps};
use crate::migrate::deputy::SigInfo;
use crate::sys::ids::{Fd, Pid};
use crate::wire::channel::PROGRAM;

pub(super) struct PointNeeds {
    /// The deputy's pages and file mappings.
    ranges: Vec<Range>,
    has_pages: bool,
    /// The task log has results since the point, which a recovery may be unable to reproduce.
    has_results: bool,
}

/// The signals that a process gets at the end of its replay, each with its thread.
pub(super) type HeldSignals = Vec<(Pid, Box<SigInfo>)>;

impl Task {
    /// Whether home can still resume the process from its departure or its last recovery point.
    pub fn can_roll_back(&self) -> bool {
        self.image.journey.way_back.is_some()
    }

    pub(crate) fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    pub(crate) fn journal(&self) -> Option<Fd> {
        self.journal
    }

    /// Whether it repeats logged requests, and so must neither have an effect nor migrate.
    pub(crate) fn is_replaying(&self) -> bool {
        self.held_signals.is_some()
    }

    /// Its pending signals have come after the last logged request.
    pub(crate) fn begin_replay(&mut self) {
        let held = self.held_signals.get_or_insert_default();
        for thread in &mut self.threads {
            let tid = thread.tid();
            let received = std::mem::take(&mut thread.deputy_mut().signals);
            held.extend(thread.pending.drain(..).chain(received).map(|it| (tid, it)));
        }
    }

    /// The caller must collect the signals.
    pub(crate) fn end_replay(&mut self) {
        for (tid, info) in self.held_signals.take().into_iter().flatten().rev() {
            if let Some(index) = self.thread_with_tid(tid) {
                self.current(index).deputy().signals.push_front(info);
            }
        }
    }

    /// Whether it has a journal in which this host has stored a point, or from which it was recovered.
    pub(crate) fn has_point(&self) -> bool {
        self.last_point.is_some()
    }

    /// Whether the recovery of its parent would repeat its fork.
    pub(crate) fn is_provisional(&self) -> bool {
        self.parent_journal.is_some()
    }

    /// Whether data and memory may reach or leave the process other than through its deputies.
    pub(crate) fn may_bypass_gate(&self) -> bool {
        !self.has_journal() && !self.is_provisional()
    }

    /// The flag for a request of the program. With it, the stub discards its rollback state.
    pub(crate) fn program_flag(&self) -> u64 {
        match self.can_roll_back() || self.is_provisional() {
            true => 0,
            false => PROGRAM,
        }
    }

    /// The ranges in which the deputy's memory must stay as it is until the next point.
    pub(crate) fn needed_at_home(&self) -> &[Range] {
        self.last_point.as_ref().map_or(&[], |it| &it.ranges)
    }

    /// The same for one range, where a point of another host may need anything.
    pub(crate) fn is_needed_at_home(&self, range: Range) -> bool {
        self.has_journal() && (!self.has_point() || overlaps(self.needed_at_home(), range))
    }

    /// Whether the deputy's copy of the pages must stay until the next point.
    pub(crate) fn needs_home_copy(&self) -> bool {
        self.has_journal() && self.last_point.as_ref().is_none_or(|it| it.has_pages)
    }

    /// Call when this guest is lost. If it is provisional, its parent fails too, and is recovered.
    pub(crate) fn fail_provisional_fork(&self) {
        if let Some(parent) = self.vfork_parent.as_ref().filter(|_| self.is_provisional()) {
            parent.vfork_failed();
        }
    }

    /// Call when this guest exits.
    pub(crate) fn end_vfork_without_exec(&self) {
        if let Some(parent) = &self.vfork_parent {
            parent.set_vfork_exited(true);
        }
    }

    pub(crate) fn set_journal(&mut self, journal: Option<Fd>) {
        if let Some(fd) =
            std::mem::replace(&mut self.journal, journal).or(self.parent_journal.take())
        {
            self.fds.unhide(fd);
        }
        if let Some(fd) = journal {
            self.fds.hide(fd);
        }
        self.last_point = None;
        for thread in &mut self.threads {
            thread.deputy_mut().is_protected = journal.is_some();
        }
    }

    pub(crate) fn set_fds_covered(&mut self) {
        self.are_fds_covered = true;
    }

    pub(crate) fn was_woken(&self) -> bool {
        self.was_woken
    }

    pub(crate) fn on_point(&mut self, ranges: Vec<Range>, has_pages: bool) {
        self.last_point = Some(PointNeeds {
            ranges,
            has_pages,
            has_results: false,
        });
        self.inbox.set_vfork_exited(false);
        self.forget_undo();
    }

    /// The journal has got the pages that the last point needs of the deputy's copy.
    pub(crate) fn on_home_copy_saved(&mut self) {
        if let Some(point) = &mut self.last_point {
            point.has_pages = false;
        }
    }

    /// The task log has got an entry from which other processes may have drawn conclusions.
    pub(crate) fn on_logged_result(&mut self) {
        if let Some(point) = &mut self.last_point {
            point.has_results = true;
        }
    }

    /// Whether a recovery would have to reproduce results, and so may fail.
    pub(crate) fn has_logged_results(&self) -> bool {
        self.last_point.as_ref().is_some_and(|it| it.has_results)
    }

    /// Starts an empty undo list.
    pub(crate) fn forget_undo(&mut self) {
        self.image.journey.way_back = Some(Default::default());
        (self.are_fds_covered, self.was_woken) = (false, false);
    }

    /// Whether the file cache may open files at home.
    pub(crate) fn may_batch_opens(&self) -> bool {
        !self.can_roll_back() || self.are_fds_covered
    }

    /// Whether it depends on its departure alone, and so has to give up at its first effect.
    pub(crate) fn rolls_back_to_departure(&self) -> bool {
        self.can_roll_back() && !self.has_journal()
    }
}
