//! Runs the scenarios `tests/data/beds/up_*.sh`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::bed::{Bed, TWO_MACHINES};
use super::require;

fn bed() -> Option<Bed> {
    let has_ssh =
        require::tools(&["ssh"]) && require::that(Path::new("/usr/sbin/sshd").exists(), "sshd");
    has_ssh.then_some(Bed {
        network: "sshd",
        ..TWO_MACHINES
    })
}

pub fn expect(scenario: &str, lines: &[&str]) {
    if let Some(bed) = bed() {
        bed.expect(&format!("up_{scenario}"), lines);
    }
}

/// For a scenario that waits for time limits.
pub fn expect_long(scenario: &str, variables: &[(&str, &str)], lines: &[&str]) {
    if let Some(bed) = bed() {
        let limit = Duration::from_secs(1200);
        bed.expect_with(&format!("up_{scenario}"), variables, limit, lines);
    }
}

/// An empty memory cgroup for a scenario's home. It is removed when this is dropped.
pub struct MemoryGroup {
    directory: PathBuf,
    limit_file: PathBuf,
}

impl MemoryGroup {
    pub fn create(name: &str) -> Option<MemoryGroup> {
        let (parent, limit) = match Path::new("/sys/fs/cgroup/memory").exists() {
            true => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            false => ("/sys/fs/cgroup", "memory.max"),
        };
        let directory = Path::new(parent).join(format!("mos-{name}-{}", std::process::id()));
        let group = MemoryGroup {
            limit_file: directory.join(limit),
            directory,
        };
        let exists = fs::create_dir(&group.directory).is_ok() && group.limit_file.exists();
        require::that(exists, "a memory cgroup (root)").then_some(group)
    }

    pub fn limit_file(&self) -> &str {
        self.limit_file.to_str().unwrap()
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.directory);
    }
}
