//! Measures the memory that the machine, the cgroups and the node's share leave to a job.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::home::warden::link::nodes;
use crate::home::warden::tree::Tree;
use crate::sys::cgroup::{Cgroups, MemoryBudget};
use crate::sys::ids::Pid;
use crate::sys::{load, pagemap, process, procfs};

/// How long an estimate of the memory that a process shares with its parent is used.
const ESTIMATE_AGE: Duration = Duration::from_secs(5);
/// The same for a deputy whose size has not changed, and which writes none of the program's memory.
const DEPUTY_ESTIMATE_AGE: Duration = Duration::from_secs(120);
/// A deputy's buffers may add this many bytes.
const DEPUTY_SLACK: u64 = 256 << 10;

/// Amounts in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub limit: u64,
    pub free: u64,
    /// The free swap space that may be used besides.
    pub swap: u64,
    /// The limit is not that of the machine, whose other programs may exit at any time.
    pub is_dedicated: bool,
}

impl Room {
    /// What the kernel allows `pid`.
    pub fn of(pid: Pid) -> Room {
        Room::within(Cgroups::of(procfs::living(pid.0)).unthrottled_memory())
    }

    fn within(budget: MemoryBudget) -> Room {
        let [total, available, swap] = load::memory()
            .map_or([u32::MAX; 3], |it| [it.total, it.available, it.swap_free])
            .map(|megabytes| u64::from(megabytes) << 20);
        Room {
            limit: budget.limit.min(total),
            free: budget.available.min(available),
            swap: budget.swap_free.min(swap),
            is_dedicated: budget.available < available,
        }
    }
}

/// What a process shares with its parent.
struct Estimate {
    shared: u64,
    /// All of its anonymous memory, if it was a deputy.
    deputy_size: Option<u64>,
    at: Instant,
}

impl Estimate {
    fn holds(&self, now: Instant, deputy_size: Option<u64>) -> bool {
        let sizes = self.deputy_size.zip(deputy_size);
        now < self.at + ESTIMATE_AGE
            || sizes.is_some_and(|(then, now)| then.abs_diff(now) <= DEPUTY_SLACK)
    }
}

#[derive(Default)]
pub(crate) struct Account {
    /// The result of [`Account::share`], once mosd has been asked.
    share: Option<u64>,
    last_free: Option<(u64, Instant)>,
    shared: HashMap<Pid, Estimate>,
}

impl Account {
    /// Like [`Room::of`], but within the node's share.
    pub fn room(&mut self, tree: &Tree, pid: Pid) -> Room {
        self.within_share(tree, Room::of(pid))
    }

    /// Like [`Account::room`], but dirty page cache is free: the kernel waits for it, and kills nothing.
    pub fn room_after_writeback(&mut self, tree: &Tree, pid: Pid) -> Room {
        let budget = Cgroups::of(procfs::living(pid.0)).memory_after_writeback();
        self.within_share(tree, Room::within(budget))
    }

    fn within_share(&mut self, tree: &Tree, room: Room) -> Room {
        let unused = self.unused_share(tree);
        match unused < room.free {
            true => Room {
                limit: self.share(),
                free: unused,
                swap: 0,
                is_dedicated: true,
            },
            false => room,
        }
    }

    /// The free part of [`Account::room`], for frequent callers.
    pub fn recent_free(&mut self, tree: &Tree, pid: Pid) -> u64 {
        const MAX_AGE: Duration = Duration::from_millis(50);
        let last = self.last_free.filter(|(_, at)| at.elapsed() < MAX_AGE);
        let current = last.unwrap_or_else(|| (self.room(tree, pid).free, Instant::now()));
        self.last_free.insert(current).0
    }

    /// The limit of `mosd --memory`, or `u64::MAX` if the kernel has one that is as low. Slurm
    /// enforces such a limit by polling.
    fn share(&mut self) -> u64 {
        *self.share.get_or_insert_with(|| {
            // The cgroup of mosd also lowers its total, but need not contain the job.
            let of_mosd =
                nodes::mosd_pid().map_or(0, |it| Cgroups::of(it.0).unthrottled_memory().limit);
            let enforced = Room::of(Pid(process::pid())).limit.min(of_mosd) >> 20;
            let total = nodes::own_load().map(|it| u64::from(it.mem_total));
            total
                .filter(|it| (1..enforced).contains(it))
                .map_or(u64::MAX, |it| it << 20)
        })
    }

    pub fn unused_share(&mut self, tree: &Tree) -> u64 {
        match self.share() {
            u64::MAX => u64::MAX,
            share => share.saturating_sub(self.used_by(tree, tree.pids())),
        }
    }

    /// The anonymous memory of these processes at home, without what they share with their parents.
    pub fn used_by(&mut self, tree: &Tree, pids: impl IntoIterator<Item = Pid>) -> u64 {
        let now = Instant::now();
        self.shared
            .retain(|_, it| now < it.at + DEPUTY_ESTIMATE_AGE);
        let used = |pid: Pid| {
            let all = procfs::own_bytes(pid.0).unwrap_or(0);
            let deputy_size = tree.is(pid, |it| !it.is_home()).then_some(all);
            let known = self.shared.remove(&pid);
            let estimate = known
                .filter(|it| it.holds(now, deputy_size))
                .unwrap_or_else(|| Estimate {
                    shared: shared_bytes(pid, all),
                    deputy_size,
                    at: now,
                });
            let used = all.saturating_sub(estimate.shared);
            self.shared.insert(pid, estimate);
            used
        };
        pids.into_iter().map(used).sum()
    }
}

/// The anonymous memory that home would gain without a process.
pub(crate) fn private_bytes(pid: Pid) -> u64 {
    let all = procfs::own_bytes(pid.0).unwrap_or(0);
    all.saturating_sub(shared_bytes(pid, all))
}

/// The part of `all` that `pid` shares with its parent. It may share more with its children.
fn shared_bytes(pid: Pid, all: u64) -> u64 {
    const NEGLIGIBLE: u64 = 2 << 20;
    let estimate = || {
        let of_parent = procfs::own_bytes(procfs::stat(pid.0).ok()?.ppid).ok()?;
        Some(pagemap::estimate_inherited(pid.0).ok()?.min(of_parent))
    };
    (all > NEGLIGIBLE).then(estimate).flatten().unwrap_or(0)
}
