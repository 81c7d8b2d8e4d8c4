//! Omits the points in a burst of effects that the budget cannot afford, such as a database transaction.
//!
//! During such a *gap*, the stub treats the process as unprotected, but everything else stays in place.
//! The next point therefore ends the gap, without a renewal.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use super::journal::PointError;
use super::{Priority, Protection, classify};
use crate::guest::host::Syscall;
use crate::guest::rollback;
use crate::guest::task::{Current, Forwarded};
use crate::image::store::journal::Mode;
use crate::migrate::fault;
use crate::sys::abi;
use crate::sys::ids::Pid;
use crate::syscall::table;

/// A longer burst ends the protection, since the process is faster without it.
const MAX_EFFECTS: u32 = 2048;
const SYNCS: [&str; 2] = ["fsync", "fdatasync"];

#[derive(Default)]
pub struct Gap {
    effects: u32,
    /// The ID of each thread's last syscall without a point.
    skipped: HashMap<Pid, u64>,
    /// `None` until a deputy is idle after the last of them.
    ends_at: Option<Instant>,
}

impl Gap {
    pub fn deadline(&self) -> Instant {
        self.ends_at.unwrap_or_else(Instant::now)
    }

    /// Whether the burst has paused for this long. Call when a deputy is idle.
    pub fn is_over(&mut self, now: Instant, pause: Duration) -> bool {
        *self.ends_at.get_or_insert(now + pause) <= now
    }

    pub fn postpone(&mut self, until: Instant) {
        self.ends_at = Some(until);
    }
}

impl Protection {
    pub fn is_in_gap(&self) -> bool {
        self.gap.is_some()
    }

    /// Whether an effect would follow the last point too closely for the budget of `--workers`.
    pub(super) fn is_in_burst(&self) -> bool {
        let since_point = self.schedule.since_point(Instant::now());
        self.mode() == Mode::Implied
            && (self.is_in_gap() || since_point < self.account.budget.affordable_interval())
    }

    /// Whether the next point must wait for the reply to this request.
    pub fn has_skipped(&self, sent: &Forwarded) -> bool {
        let id = (self.gap.as_ref()).and_then(|it| it.skipped.get(&sent.call.tid()));
        id == Some(&sent.call.id()) && !classify::is_logged(sent)
    }

    /// Call before the only request of a syscall with an effect. Returns true if it is to have no point.
    pub fn skips_point(&mut self, current: &mut Current, call: &Syscall) -> io::Result<bool> {
        let (now, budget) = (Instant::now(), &self.account.budget);
        let (time, reserve) = (budget.usual_time(), budget.burst_reserve());
        let is_in_burst = self.is_in_burst();
        let is_sync = SYNCS.contains(&table::find(call.nr).map_or("", |row| row.name));
        // The point before the first effect of a burst is soon useless, so it too must leave the reserve.
        let may_begin_burst = self.expects_bursts && !is_sync;
        if !current.has_point() || !(is_in_burst || may_begin_burst) || !is_brief(current, call)? {
            return Ok(false);
        }
        self.account.begin(current, Priority::Required);
        if (is_sync || !self.is_in_gap())
            && (!is_in_burst || self.schedule.claim_burst_point(now, time, is_sync))
            && self.account.affords(current, reserve)?
        {
            return Ok(false);
        }
        if !self.is_in_gap() {
            rollback::begin_gap(current)?;
            self.account.settle(current);
            log::debug!(target: "mos::recovery", "process {}: gap", current.home_pid());
        }
        match call.nr {
            abi::SYS_WRITE | abi::SYS_WRITEV => self.appends.forget_sizes(),
            abi::SYS_PWRITE64 => self.appends.forget_size(call.fd()),
            _ => {}
        }
        let gap = self.gap.get_or_insert_default();
        if gap.effects > 0 {
            fault::point(fault::GAP_POINT)?;
        }
        gap.skipped.insert(call.tid(), call.id());
        (gap.effects, gap.ends_at) = (gap.effects + 1, None);
        self.expects_bursts = gap.effects > 1;
        if gap.effects > MAX_EFFECTS {
            self.on_error(current, &PointError::TooExpensive, true)?;
        }
        Ok(true)
    }
}

/// Whether a syscall waits for no other thread or process. Pipes and sockets are excluded even if it does
/// not, because heavy traffic is to end the protection, and use direct streams.
fn is_brief(current: &mut Current, call: &Syscall) -> io::Result<bool> {
    #[rustfmt::skip]
    const BRIEF: [&str; 35] = [
        "chmod", "close", "dup", "dup2", "dup3", "epoll_create1", "epoll_ctl", "fallocate", "fchmod",
        "fchmodat", "fchown", "fdatasync", "fsync", "ftruncate", "getdents64", "link", "linkat", "lseek",
        "mkdir", "mkdirat", "pipe", "pipe2", "pwrite64", "pwritev", "rename", "renameat", "renameat2",
        "rmdir", "setxattr", "symlink", "symlinkat", "umask", "unlink", "unlinkat", "utimensat",
    ];
    const CREATES: i32 = libc::O_CREAT | libc::O_EXCL;
    let [_, second, third, ..] = call.args.map(|it| it as i32);
    // Even if the file is a FIFO.
    let opens_at_once = |flags: i32| {
        flags & libc::O_ACCMODE == libc::O_RDWR
            || flags & libc::O_NONBLOCK != 0
            || flags & CREATES == CREATES
    };
    Ok(match table::find(call.nr).map_or("", |row| row.name) {
        "read" | "readv" | "write" | "writev" => current.is_regular_file(call.fd())?,
        // The program interface, whose replies may depend on this host.
        "open" | "openat" if classify::opens_below(current, call, b"/proc/") => false,
        "open" if opens_at_once(second) => true,
        "openat" if opens_at_once(third) => true,
        "open" | "openat" => rollback::is_repeatable_open(current, call)?,
        "fcntl" => !matches!(second, libc::F_SETLKW | libc::F_OFD_SETLKW),
        "flock" => second & (libc::LOCK_NB | libc::LOCK_UN) != 0,
        "ioctl" => [libc::FIOCLEX, libc::FIONCLEX].contains(&(second as _)),
        name => BRIEF.contains(&name),
    })
}

/// Whether a gap must end before a syscall without an effect, since it may keep the deputy busy for long.
pub fn may_block_deputy(call: &Syscall) -> bool {
    crate::syscall::traces::waits(call.nr) && call.nr != abi::SYS_CLOCK_NANOSLEEP
}
