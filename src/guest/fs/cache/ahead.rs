//! Decides which files home may open before the program asks, and how many.
//!
//! Such an open must not block, release a lock or change an access time. Its fd is a *spare*, which
//! the deputy closes before any other request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use crate::guest::task::FileStat;
use crate::migrate::deputy::script::{Script, Step};
use crate::sys::abi;
use crate::sys::filesystems::Filesystem;
use crate::sys::ids::Fd;
use crate::wire::warden::{self, Call};

const MAX_OPENS: usize = 48;
/// The opens that justify a check for locks, unless the program has used opens ahead before.
const MIN_OPENS: u32 = 8;
/// Also bounds the duplicates that are deferred in a row.
const MAX_FREE: usize = 2 * MAX_OPENS + 16;
const MAX_DEVICES: usize = 64;

/// How many files or directories one request opens ahead.
#[derive(Clone, Copy, Default)]
pub struct Window {
    /// One is always allowed.
    extra: usize,
    asked: usize,
    used: usize,
}

impl Window {
    /// Returns false if the window is full.
    pub fn take(&mut self) -> bool {
        let has_room = self.asked <= self.extra;
        self.asked += usize::from(has_room);
        has_room
    }

    fn restart(&mut self, was_cut_short: bool) {
        if self.used < self.asked && was_cut_short {
            // The prediction may have been right. This converges to about twice the average use.
            self.extra = self.extra.min((7 * self.extra + 2 * self.used + 4) / 8);
        } else if self.used < self.asked {
            self.extra = (self.extra + self.used).saturating_sub(1) / 2;
        } else if self.used > self.extra {
            self.extra = (self.used + self.used / 2).min(MAX_OPENS - 1);
        }
        (self.asked, self.used) = (0, 0);
    }
}

/// What home checks before it opens a file ahead.
#[derive(Clone, Copy)]
pub enum Guard {
    /// The status is the cached one, with which a read does not update the access time on such a mount.
    Unchanged(Filesystem),
    /// The file is on this device, and can be opened with `O_NOATIME`.
    Device(u64),
}

#[derive(Default)]
pub struct OpenAhead {
    /// For files and for directories.
    windows: [Window; 2],
    /// The process holds no record lock or lease.
    is_unlocked: bool,
    opens: u32,
    /// The opens ahead that the program has used.
    used: usize,
    filesystems: BTreeMap<u64, Filesystem>,
    /// Of the file that was opened last.
    device: u64,
}

/// Adds the question whether the process holds no record lock or lease. If so, its result is 1.
pub fn ask_if_unlocked(script: &mut Script) -> Step {
    let question = script.input(warden::IsUnlocked.encode().path().as_bytes());
    script.call(abi::SYS_OPEN, &[question])
}

impl OpenAhead {
    pub fn on_lock(&mut self) {
        self.is_unlocked = false;
    }

    /// Counts an open. Returns whether to ask home about locks, which gets ever rarer. `expected` gives
    /// [`OpenAhead::used`] of the program's last run.
    pub fn wants_lock_check(&mut self, expected: impl FnOnce() -> u8) -> bool {
        self.opens = self.opens.saturating_add(1);
        if self.opens == 1 {
            self.windows[0].extra = usize::from(expected()).min(MAX_OPENS - 1);
            return self.windows[0].extra > 0;
        }
        !self.is_unlocked && self.opens >= MIN_OPENS && self.opens.is_power_of_two()
    }

    /// How many files a next run should open ahead from its start on. `None` if it has opened none.
    pub fn used(&self) -> Option<u8> {
        (self.opens > 0).then_some(self.used.min(MAX_OPENS) as u8)
    }

    pub fn on_use(&mut self, is_directory: bool) {
        self.used += usize::from(!is_directory);
        self.window(is_directory).used += 1;
    }

    pub fn on_unlocked(&mut self) {
        self.is_unlocked = true;
    }

    /// Starts a request, and returns how many opens are worth predicting. `was_cut_short` says that
    /// the previous batch has become invalid without the program's doing.
    pub fn restart(&mut self, was_cut_short: bool) -> usize {
        self.windows
            .iter_mut()
            .for_each(|it| it.restart(was_cut_short));
        match self.is_unlocked {
            true => self.windows.iter().map(|it| it.extra + 1).sum(),
            false => 0,
        }
    }

    pub fn window(&mut self, is_directory: bool) -> &mut Window {
        &mut self.windows[usize::from(is_directory)]
    }

    pub fn device(&self) -> u64 {
        self.device
    }

    pub fn is_shared(&self, device: u64) -> bool {
        (self.filesystems.get(&device)).is_some_and(|it| it.is_shared())
    }

    pub fn on_filesystem(&mut self, device: u64, filesystem: Filesystem) {
        if self.filesystems.len() == MAX_DEVICES {
            self.filesystems.clear();
        }
        self.filesystems.insert(device, filesystem);
        self.device = device;
    }

    /// `None` if the file is probably not on a local filesystem that the process has used.
    pub fn guard(&self, cached: Option<&FileStat>) -> Option<Guard> {
        let device = cached.map_or(self.device, |stat| stat.dev);
        let filesystem = self.filesystems.get(&device).filter(|it| it.is_local())?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        Some(match cached {
            Some(stat) if keeps_access_time(*filesystem, stat, now) => {
                Guard::Unchanged(*filesystem)
            }
            _ => Guard::Device(device),
        })
    }
}

fn keeps_access_time(filesystem: Filesystem, stat: &FileStat, now: u64) -> bool {
    /// `relatime` allows a day. The rest covers the difference between the nodes' clocks.
    const MAX_AGE_S: u64 = 23 * 3600;
    let is_recent =
        stat.atime > stat.mtime.max(stat.ctime) && stat.atime[0].abs_diff(now) < MAX_AGE_S;
    filesystem.is_noatime() || filesystem.is_relatime() && is_recent
}

/// The fd numbers that the program does not use, as long as all requests are scripts.
#[derive(Default)]
pub struct FreeFds {
    free: BTreeSet<Fd>,
    /// Nothing is known from this number on.
    end: i32,
}

impl FreeFds {
    /// Home has found `fd` to be the lowest free one. Call this for every open of a script.
    pub fn on_allocated(&mut self, fd: Fd) {
        self.end = self.end.max(fd.0.saturating_add(1));
        self.free.insert(fd);
    }

    pub fn on_close(&mut self, fd: Fd) {
        if fd.0 < self.end {
            self.free.insert(fd);
        }
        if self.free.len() > MAX_FREE {
            *self = FreeFds::default();
        }
    }

    pub fn lowest_two(&self) -> Option<[Fd; 2]> {
        let mut free = self.free.iter().copied();
        Some([free.next()?, free.next()?])
    }

    /// Gives the program the lowest free number from `min` on.
    pub fn take(&mut self, min: Fd) -> Option<Fd> {
        let fd = *self.free.range(min..).next()?;
        self.free.take(&fd)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_what_the_program_uses() {
        let mut window = Window::default();
        let sizes = [99, 99, 99, 99, 99, 99, 99, 99, 99, 4, 0, 0, 0, 0].map(|wanted| {
            window.restart(false);
            while window.take() {}
            window.used = window.asked.min(wanted);
            window.asked
        });
        assert_eq!(sizes, [1, 2, 4, 7, 11, 17, 26, 40, 48, 48, 26, 13, 6, 3]);
    }

    #[test]
    fn a_number_is_given_only_if_all_lower_ones_are_known() {
        let mut fds = FreeFds::default();
        fds.on_allocated(Fd(5));
        [1, 9].into_iter().for_each(|fd| fds.on_close(Fd(fd)));
        let taken = [3, 3, 0, 0].map(|min| fds.take(Fd(min)));
        assert_eq!(taken, [Some(Fd(5)), None, Some(Fd(1)), None]);
    }
}
