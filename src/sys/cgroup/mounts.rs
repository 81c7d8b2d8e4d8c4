//! Finds the directories of cgroups.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use super::{Cgroup, Version};
use crate::sys::filesystems::unescape;

/// Always searched for cgroup v2, which may be mounted after the mount table was read.
const DEFAULT_MOUNT: &str = "/sys/fs/cgroup";

pub struct Mount {
    version: Version,
    /// In cgroup v1, these include the controllers.
    options: String,
    /// The cgroup at the mount point. A container may see only a subtree.
    root: PathBuf,
    dir: PathBuf,
}

/// The caller's cgroup mounts at the time of the first call.
pub fn all() -> &'static [Mount] {
    static MOUNTS: OnceLock<Vec<Mount>> = OnceLock::new();
    MOUNTS.get_or_init(|| {
        let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
        parse(&String::from_utf8_lossy(&table))
    })
}

fn parse(mountinfo: &str) -> Vec<Mount> {
    let mut mounts: Vec<Mount> = mountinfo.lines().filter_map(parse_line).collect();
    if mounts.iter().all(|it| it.dir != Path::new(DEFAULT_MOUNT)) {
        mounts.push(Mount {
            version: Version::V2,
            options: String::new(),
            root: "/".into(),
            dir: DEFAULT_MOUNT.into(),
        });
    }
    mounts
}

fn parse_line(line: &str) -> Option<Mount> {
    let (mount, filesystem) = line.split_once(" - ")?;
    let (mut paths, mut filesystem) = (mount.split(' ').skip(3), filesystem.split(' '));
    Some(Mount {
        version: match filesystem.next()? {
            "cgroup" => Version::V1,
            "cgroup2" => Version::V2,
            _ => return None,
        },
        options: filesystem.nth(1)?.to_owned(),
        root: unescape(paths.next()?),
        dir: unescape(paths.next()?),
    })
}

/// The mounted cgroups in `membership` (`/proc/PID/cgroup`) that may have `controller`, and their
/// ancestors.
pub fn ancestors(mounts: &[Mount], membership: &str, controller: &str) -> Vec<Cgroup> {
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let entries = membership
        .lines()
        .filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let mut found = Vec::new();
    for (controllers, path) in entries {
        let matches = |mount: &&Mount| match mount.version {
            Version::V1 => has_controller(controllers) && has_controller(&mount.options),
            Version::V2 => controllers.is_empty(),
        };
        for mount in mounts.iter().filter(matches) {
            // A cgroup outside the caller's cgroup namespace starts with "/..".
            let inside = Path::new(path).strip_prefix(&mount.root).ok();
            let inside = inside.filter(|path| !path.starts_with(Component::ParentDir));
            found.extend(
                inside
                    .into_iter()
                    .flat_map(Path::ancestors)
                    .map(|path| Cgroup {
                        version: mount.version,
                        name: mount.root.join(path),
                        dir: mount.dir.join(path),
                    }),
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dirs(mountinfo: &str, membership: &str) -> Vec<String> {
        let found = ancestors(&parse(mountinfo), membership, "memory");
        found
            .iter()
            .map(|it| it.dir.display().to_string())
            .collect()
    }

    #[test]
    fn ancestors_are_found_in_both_versions() {
        let mounts = "1 0 0:1 / /m rw shared:2 - cgroup cgroup rw,memory,hugetlb\n\
                      2 0 0:2 / /c rw - cgroup cgroup rw,cpu\n";
        assert_eq!(
            dirs(mounts, "4:memory,hugetlb:/a/b\n3:cpu:/c\n0::/d\n"),
            [
                "/m/a/b",
                "/m/a",
                "/m/",
                "/sys/fs/cgroup/d",
                "/sys/fs/cgroup/"
            ]
        );
    }

    #[test]
    fn a_container_sees_only_its_subtree() {
        let v1 = "1 0 0:1 /docker/a\\134x2db /my\\040m ro - cgroup cgroup rw,memory\n";
        assert_eq!(
            dirs(v1, "4:memory:/docker/a\\x2db/j:1\n"),
            ["/my m/j:1", "/my m/"]
        );
        assert!(dirs(v1, "4:memory:/docker/other\n").is_empty());
        let v2 = "1 0 0:1 / /sys/fs/cgroup ro - cgroup2 cgroup2 rw\n";
        assert_eq!(dirs(v2, "0::/\n"), ["/sys/fs/cgroup/"]);
        assert!(dirs(v2, "0::/../other\n").is_empty());
    }
}
