//! Reads the limits and the freezer state of a process's cgroups, in cgroup v1 and v2.
//!
//! A limit applies to all descendants of a cgroup, so every visible ancestor is examined. A missing
//! or unreadable file means that there is no limit.

mod cpu;
mod memory;
mod mounts;
mod pids;

use std::fs;
use std::path::PathBuf;

pub use cpu::CpuQuota;
pub use memory::MemoryBudget;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// The cgroups of a process: the contents of `/proc/PID/cgroup`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cgroups(String);

impl Cgroups {
    pub fn of(pid: i32) -> Cgroups {
        Cgroups(super::procfs::text(pid, "cgroup").unwrap_or_default())
    }

    pub fn own() -> Cgroups {
        let text = fs::read("/proc/self/cgroup").unwrap_or_default();
        Cgroups(String::from_utf8_lossy(&text).into_owned())
    }

    /// Whether freezing has been requested. It may not have completed: a process that waits for its
    /// frozen warden cannot be frozen itself.
    pub fn is_frozen(&self) -> bool {
        self.ancestors("freezer").iter().any(|it| match it.version {
            Version::V1 => matches!(it.text("freezer.state").trim(), "FREEZING" | "FROZEN"),
            Version::V2 => it.number("cgroup.freeze") == Some(1),
        })
    }

    /// The cgroups that may apply `controller` to the process, innermost first in each hierarchy.
    fn ancestors(&self, controller: &str) -> Vec<Cgroup> {
        mounts::ancestors(mounts::all(), &self.0, controller)
    }
}

struct Cgroup {
    version: Version,
    /// The pathname in its hierarchy, as in `/proc/PID/cgroup`.
    name: PathBuf,
    dir: PathBuf,
}

impl Cgroup {
    fn text(&self, file: &str) -> String {
        fs::read_to_string(self.dir.join(file)).unwrap_or_default()
    }

    /// `None` also for `max` and `-1`, which mean unlimited.
    fn number(&self, file: &str) -> Option<u64> {
        self.text(file).trim().parse().ok()
    }
}

/// A value in a file of `KEY VALUE` lines.
fn field(text: &str, key: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}

/// A temporary directory in place of a cgroup.
#[cfg(test)]
struct Mock(Cgroup);

#[cfg(test)]
impl Mock {
    fn new(version: Version) -> Mock {
        let name = PathBuf::from(format!("mos-cgroup-{:x}", super::unix::random_u64()));
        let dir = std::env::temp_dir().join(&name);
        fs::create_dir(&dir).unwrap();
        Mock(Cgroup { version, name, dir })
    }

    fn set(&self, file: &str, text: &str) {
        fs::write(self.0.dir.join(file), format!("{text}\n")).unwrap();
    }
}

#[cfg(test)]
impl Drop for Mock {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0.dir).unwrap();
    }
}
