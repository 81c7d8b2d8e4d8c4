//! The lines of `/proc/PID/mountinfo`, as far as they say where a filesystem comes from.

use std::path::{Path, PathBuf};

use super::filesystems::unescape;

const DISKS: &str = "bcachefs btrfs erofs ext2 ext3 ext4 f2fs overlay squashfs xfs zfs";
const IN_MEMORY: &str = "devtmpfs hugetlbfs ramfs rootfs tmpfs";

pub(crate) struct MountEntry {
    pub(crate) device: u64,
    pub(crate) point: PathBuf,
    /// The filesystem type.
    pub(crate) kind: String,
    /// The server's address if the mount has one, and otherwise its source without any path.
    pub(crate) server: String,
    /// The mounted directory, as the server names it.
    pub(crate) export: PathBuf,
}

impl MountEntry {
    fn parse(line: &str) -> Option<MountEntry> {
        let (mount, filesystem) = line.split_once(" - ")?;
        let (mut mount, mut filesystem) = (mount.split(' ').skip(2), filesystem.split(' '));
        let ((major, minor), root) = (mount.next()?.split_once(':')?, mount.next()?);
        let (kind, source) = (filesystem.next()?, filesystem.next()?);
        let (server, export) = source.split_once(":/").unwrap_or((source, ""));
        let address = (filesystem.next()?.split(',')).find_map(|it| it.strip_prefix("addr="));
        Some(MountEntry {
            device: libc::makedev(major.parse().ok()?, minor.parse().ok()?),
            point: unescape(mount.next()?),
            kind: kind.to_owned(),
            server: address.unwrap_or(server).to_owned(),
            export: unescape(&format!("/{export}{root}")),
        })
    }

    pub(crate) fn is_disk(&self) -> bool {
        DISKS.split(' ').any(|it| it == self.kind)
    }

    /// Whether files at or below it may be on shared storage. This includes an automounter's.
    pub(crate) fn may_be_shared(&self) -> bool {
        let is_system = ["/proc", "/sys", "/dev"].map(|it| self.point.starts_with(it));
        !self.is_disk()
            && !IN_MEMORY.split(' ').any(|it| it == self.kind)
            && !is_system.contains(&true)
    }

    /// Whether both name the same server, which for FUSE says little.
    pub(crate) fn has_server_of(&self, other: &MountEntry) -> bool {
        (&self.kind, &self.server) == (&other.kind, &other.server)
    }

    /// Where this mount has the file that `other` has at `path`, if they have the same server.
    pub(crate) fn translate(&self, other: &MountEntry, path: &Path) -> Option<PathBuf> {
        let exported = other.export.join(path.strip_prefix(&other.point).ok()?);
        let rest = exported.strip_prefix(&self.export).ok()?;
        self.has_server_of(other).then(|| match rest.iter().next() {
            Some(_) => self.point.join(rest),
            None => self.point.clone(),
        })
    }
}

pub(crate) fn parse(table: &[u8]) -> Vec<MountEntry> {
    let table = String::from_utf8_lossy(table);
    Vec::from_iter(table.lines().filter_map(MountEntry::parse))
}

/// Those of this process.
pub(crate) fn own() -> Vec<MountEntry> {
    parse(&std::fs::read("/proc/self/mountinfo").unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_translated_only_to_mounts_of_its_server() {
        let home = parse(
            b"1 0 0:40 / /home rw shared:1 - nfs4 a:/srv/home rw,clientaddr=10.0.0.9,addr=10.0.0.1\n\
              2 0 0:41 /u /work rw - lustre 10.0.0.3@o2ib:/scratch rw,flock",
        );
        let local = parse(
            b"1 0 0:50 / /home rw - nfs4 a:/srv/home rw,addr=10.0.0.2\n\
              2 0 0:51 / /all\\040files rw - nfs4 b:/srv rw,addr=10.0.0.1\n\
              3 0 0:52 / /fake rw - fuse a:/srv rw,addr=10.0.0.1\n\
              4 0 0:53 / /scratch rw - lustre 10.0.0.3@o2ib:/scratch rw,flock\n\
              5 0 0:54 / /apps rw - lustre 10.0.0.3@o2ib:/apps rw,flock",
        );
        let find = |mount, path: &str| {
            Vec::from_iter((local.iter()).filter_map(|it| it.translate(mount, path.as_ref())))
        };
        assert_eq!(
            find(&home[0], "/home/u/data"),
            [Path::new("/all files/home/u/data")]
        );
        assert_eq!(find(&home[1], "/work/data"), [Path::new("/scratch/u/data")]);
    }
}
