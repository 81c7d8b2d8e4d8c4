//! Memory and swap limits.

use super::{Cgroup, Cgroups, Version, field};

/// cgroup v1 shows the absence of a limit as a number near `i64::MAX`.
const UNLIMITED: u64 = 1 << 62;
const LIMITS: &[&str] = &["memory.max", "memory.high"];

/// What a process's cgroups allow, in bytes. `u64::MAX` means unlimited.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget {
    pub limit: u64,
    /// The part of the limit that is unused or reclaimable.
    pub available: u64,
    pub swap_limit: u64,
    pub swap_free: u64,
}

impl Cgroups {
    /// The limits beyond which the OOM killer is invoked.
    pub fn memory(&self) -> MemoryBudget {
        budget(&self.ancestors("memory"), &["memory.max"], Dirty::Used)
    }

    /// Also respects `memory.high`, beyond which processes are throttled.
    pub fn unthrottled_memory(&self) -> MemoryBudget {
        budget(&self.ancestors("memory"), LIMITS, Dirty::Used)
    }

    /// Like [`Cgroups::unthrottled_memory`], once the dirty page cache has been written.
    pub(crate) fn memory_after_writeback(&self) -> MemoryBudget {
        budget(&self.ancestors("memory"), LIMITS, Dirty::Free)
    }

    /// How many processes an OOM killer has ended in the innermost memory cgroup, or on the machine if
    /// there is none.
    pub(crate) fn oom_kills(&self) -> Option<u64> {
        let count = |cgroup: &Cgroup| match cgroup.version {
            Version::V1 => field(&cgroup.text("memory.oom_control"), "oom_kill"),
            Version::V2 => field(&cgroup.text("memory.events"), "oom_kill"),
        };
        (self.ancestors("memory").iter().find_map(count))
            .or_else(|| field(&std::fs::read_to_string("/proc/vmstat").ok()?, "oom_kill"))
    }
}

/// What the dirty page cache counts as.
#[derive(Clone, Copy)]
enum Dirty {
    Used,
    Free,
}

fn budget(cgroups: &[Cgroup], v2_limits: &[&str], dirty: Dirty) -> MemoryBudget {
    let reclaimable = |cgroup: &Cgroup| reclaimable(cgroup, dirty);
    let [mut memory, mut swap, mut both] = [Allowance::UNLIMITED; 3];
    for cgroup in cgroups {
        match cgroup.version {
            Version::V1 => {
                let limit = ["memory.limit_in_bytes"];
                memory.restrict(cgroup, &limit, "memory.usage_in_bytes", reclaimable);
                let limit = ["memory.memsw.limit_in_bytes"];
                both.restrict(cgroup, &limit, "memory.memsw.usage_in_bytes", reclaimable);
            }
            Version::V2 => {
                memory.restrict(cgroup, v2_limits, "memory.current", reclaimable);
                swap.restrict(cgroup, &["memory.swap.max"], "memory.swap.current", |_| 0);
            }
        }
    }
    if both.limit != u64::MAX {
        memory.free = memory.free.min(both.free);
        swap.limit = both.limit.saturating_sub(memory.limit);
        swap.free = both.free - memory.free;
    }
    MemoryBudget {
        limit: memory.limit,
        available: memory.free,
        swap_limit: swap.limit,
        swap_free: swap.free,
    }
}

#[derive(Clone, Copy)]
struct Allowance {
    limit: u64,
    free: u64,
}

impl Allowance {
    const UNLIMITED: Allowance = Allowance {
        limit: u64::MAX,
        free: u64::MAX,
    };

    /// Applies one cgroup's limits. `limits` and `usage` are filenames.
    fn restrict(
        &mut self,
        cgroup: &Cgroup,
        limits: &[&str],
        usage: &str,
        reclaimable: impl Fn(&Cgroup) -> u64,
    ) {
        let limit = limits.iter().filter_map(|file| cgroup.number(file)).min();
        if let Some(limit) = limit.filter(|limit| *limit < UNLIMITED) {
            let used = cgroup
                .number(usage)
                .unwrap_or(0)
                .saturating_sub(reclaimable(cgroup));
            self.limit = self.limit.min(limit);
            self.free = self.free.min(limit.saturating_sub(used));
        }
    }
}

/// Clean page cache, and cached dentries and inodes, which only version 2 reports.
/// The file LRU lists exclude tmpfs and locked pages.
fn reclaimable(cgroup: &Cgroup, counted: Dirty) -> u64 {
    let keys = match cgroup.version {
        Version::V1 => [
            "total_active_file",
            "total_inactive_file",
            "total_dirty",
            "total_writeback",
        ],
        Version::V2 => [
            "active_file",
            "inactive_file",
            "file_dirty",
            "file_writeback",
        ],
    };
    let stat = cgroup.text("memory.stat");
    let [active, inactive, dirty, writeback] = keys.map(|key| field(&stat, key).unwrap_or(0));
    let unwritten = match counted {
        Dirty::Used => dirty + writeback,
        Dirty::Free => 0,
    };
    (active + inactive).saturating_sub(unwritten) + field(&stat, "slab_reclaimable").unwrap_or(0)
}

impl MemoryBudget {
    /// How much can still be allocated on a machine with `swap` bytes of free swap space.
    pub fn with_swap(&self, swap: u64) -> u64 {
        self.available.saturating_add(self.swap_free.min(swap))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::cgroup::Mock;

    fn left(cgroup: &Mock, swap: u64) -> u64 {
        budget(std::slice::from_ref(&cgroup.0), LIMITS, Dirty::Used).with_swap(swap)
    }

    #[test]
    fn the_high_limit_of_an_ancestor_applies() {
        let [inner, outer] = [(); 2].map(|()| Mock::new(Version::V2));
        inner.set("memory.max", "100");
        outer.set("memory.high", "80");
        outer.set("memory.current", "70");
        outer.set("memory.stat", "inactive_file 20\nfile_dirty 15");
        let both = [&inner, &outer].map(|Mock(it)| Cgroup {
            version: it.version,
            name: it.name.clone(),
            dir: it.dir.clone(),
        });
        let left = [Dirty::Used, Dirty::Free].map(|dirty| budget(&both, LIMITS, dirty));
        assert_eq!(
            left.map(|it| (it.limit, it.available)),
            [(80, 15), (80, 30)]
        );
    }

    #[test]
    fn clean_page_cache_and_permitted_swap_are_available() {
        let cgroup = Mock::new(Version::V2);
        assert_eq!(left(&cgroup, 0), u64::MAX);
        for (file, text, expected) in [
            ("memory.current", "70", [u64::MAX; 2]),
            ("memory.max", "max", [u64::MAX; 2]),
            ("memory.max", "100", [30, 70]),
            (
                "memory.stat",
                "slab_reclaimable 9\nslab_unreclaimable 7",
                [39, 79],
            ),
            ("memory.stat", "anon 5\ninactive_file 20", [50, 90]),
            (
                "memory.stat",
                "inactive_file 20\nfile_dirty 4\nfile_writeback 1",
                [45, 85],
            ),
            (
                "memory.stat",
                "file 60\nshmem 40\ninactive_file 2\nactive_file 18",
                [50, 90],
            ),
            ("memory.swap.max", "max", [50, 90]),
            ("memory.swap.current", "15", [50, 90]),
            ("memory.swap.max", "25", [50, 60]),
            ("memory.max", "10", [0, 10]),
        ] {
            cgroup.set(file, text);
            assert_eq!(
                [left(&cgroup, 0), left(&cgroup, 40)],
                expected,
                "{file}: {text}"
            );
        }
    }

    #[test]
    fn v1_limits_memory_and_swap_together() {
        let cgroup = Mock::new(Version::V1);
        cgroup.set("memory.limit_in_bytes", "9223372036854771712");
        assert_eq!(left(&cgroup, 0), u64::MAX);
        cgroup.set("memory.limit_in_bytes", "100");
        cgroup.set("memory.usage_in_bytes", "70");
        assert_eq!(left(&cgroup, 40), 70);
        cgroup.set("memory.memsw.limit_in_bytes", "120");
        cgroup.set("memory.memsw.usage_in_bytes", "85");
        assert_eq!(left(&cgroup, 40), 35);
        cgroup.set("memory.stat", "total_inactive_file 4\ntotal_active_file 6");
        assert_eq!(left(&cgroup, 40), 45);
    }
}
