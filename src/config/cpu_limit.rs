//! Limits on CPU time (`RLIMIT_CPU`), and the one that `mos up` has inherited on a login node.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{Paths, read_table};
use crate::sys::limits::{self, RLIMIT_CPU};

/// In seconds. `u64::MAX` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CpuLimit {
    pub soft: u64,
    pub hard: u64,
}

impl CpuLimit {
    pub(crate) const NONE: CpuLimit = CpuLimit {
        soft: u64::MAX,
        hard: u64::MAX,
    };

    pub(crate) fn own() -> CpuLimit {
        limits::own(RLIMIT_CPU).map_or(CpuLimit::NONE, |(soft, hard)| CpuLimit { soft, hard })
    }

    /// A process that has exited has no limit.
    pub(crate) fn of(pid: i32) -> CpuLimit {
        limits::of(pid, RLIMIT_CPU).map_or(CpuLimit::NONE, |(soft, hard)| CpuLimit { soft, hard })
    }

    /// The limit that `mos up --sbatch` or `--listen` has inherited. Other clusters have none.
    pub(crate) fn of_login_node(paths: &Paths) -> CpuLimit {
        let text = read_table(&file(paths));
        match Vec::from_iter(text.split_whitespace().map(str::parse))[..] {
            [Ok(soft), Ok(hard)] => CpuLimit { soft, hard },
            _ => CpuLimit::NONE,
        }
    }

    pub(crate) fn save_for_login_node(self, paths: &Paths) -> io::Result<()> {
        std::fs::create_dir_all(paths.var())?;
        std::fs::write(file(paths), format!("{} {}\n", self.soft, self.hard))
    }

    /// What a process has set itself, if this is its limit and its job began with `inherited`. It has
    /// used `local_s` seconds on this machine.
    pub(crate) fn without(self, inherited: CpuLimit, local_s: u64) -> CpuLimit {
        // The kernel adds a second to the soft limit with each SIGXCPU.
        let has_advanced = (inherited.soft..=local_s.saturating_add(1)).contains(&self.soft);
        let is_inherited = [inherited.soft, inherited.hard].contains(&self.soft) || has_advanced;
        let unless = |is_inherited, limit| if is_inherited { u64::MAX } else { limit };
        CpuLimit {
            soft: unless(is_inherited, self.soft),
            hard: unless(self.hard == inherited.hard, self.hard),
        }
    }
}

fn file(paths: &Paths) -> PathBuf {
    paths.var().join("up.cpu-limit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_from_the_inherited_limit_is_the_jobs_own() {
        const NO: u64 = u64::MAX;
        let limit = |[soft, hard]: [u64; 2]| CpuLimit { soft, hard };
        for (present, inherited, local_s, own) in [
            ([30, 60], [30, 60], 0, [NO, NO]),
            ([10, 60], [30, 60], 0, [10, NO]),
            ([40, 60], [30, 60], 0, [40, NO]),
            ([40, 60], [30, 60], 39, [NO, NO]),
            ([60, 60], [30, 60], 0, [NO, NO]),
            ([30, 50], [30, 60], 0, [NO, 50]),
            ([10, 10], [30, 60], 9, [10, 10]),
            ([30, 60], [NO, NO], 0, [30, 60]),
        ] {
            let found = limit(present).without(limit(inherited), local_s);
            assert_eq!(found, limit(own), "{present:?} after {inherited:?}");
        }
    }
}
