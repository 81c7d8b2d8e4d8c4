//! Operations on whole filesystems.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::mem::offset_of;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Mutex;

use rustix::fs::{AtFlags, StatFs, StatxFlags};

use super::errno::check;
use super::mem::word64;
use super::stub::script::Test;

/// Writes all modified data and metadata to disk and waits for completion (sync(2)).
pub fn sync_all() {
    // SAFETY: takes no arguments.
    unsafe { libc::sync() }
}

/// The type of the mounted filesystem that `/proc/PID/maps` shows as `device`.
pub fn type_of(device: u64) -> Option<String> {
    let number = format!("{}:{}", libc::major(device), libc::minor(device));
    let mounts = fs::read("/proc/self/mountinfo").ok()?;
    let mounts = String::from_utf8_lossy(&mounts);
    let mount = mounts
        .lines()
        .find(|line| line.split(' ').nth(2) == Some(&number))?;
    Some(mount.split_once(" - ")?.1.split(' ').next()?.to_owned())
}

/// Each mount point, and whether its filesystem is on a disk of this machine.
pub(crate) fn disk_mounts() -> Vec<(PathBuf, bool)> {
    let mounts = super::mount_table::own().into_iter();
    Vec::from_iter(mounts.map(|it| (it.point.clone(), it.is_disk())))
}

/// The mount points of the lines that only one of two `mountinfo` tables has. The root stands for
/// any that is not valid UTF-8.
pub(crate) fn changed_mount_points(old: &[u8], new: &[u8]) -> Vec<PathBuf> {
    let [old, new] =
        [old, new].map(|it| HashSet::<&[u8]>::from_iter(it.split(|byte| *byte == b'\n')));
    let point = |line: &&[u8]| {
        let field = line.split(|byte| *byte == b' ').nth(4)?;
        Some(unescape(str::from_utf8(field).unwrap_or("/")))
    };
    old.symmetric_difference(&new).filter_map(point).collect()
}

/// Decodes a path in `/proc/PID/mountinfo`.
pub(super) fn unescape(path: &str) -> PathBuf {
    let escapes = [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ];
    escapes
        .iter()
        .fold(path.to_owned(), |path, (code, text)| {
            path.replace(code, text)
        })
        .into()
}

/// Each mount point, paired with each path of the same directory in another mount. Further mounts
/// may hide either path.
pub(crate) fn bind_mounts() -> Vec<(PathBuf, PathBuf)> {
    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let mounts = Vec::from_iter(table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        Some((
            fields.next()?,
            unescape(fields.next()?),
            unescape(fields.next()?),
        ))
    }));
    let mut pairs = Vec::new();
    for (device, root, point) in &mounts {
        for (_, outer_root, outer_point) in mounts.iter().filter(|it| it.0 == *device) {
            let path = root
                .strip_prefix(outer_root)
                .map(|rest| outer_point.join(rest));
            pairs.extend(
                path.ok()
                    .filter(|it| it != point)
                    .map(|it| (point.clone(), it)),
            );
        }
    }
    pairs
}

/// The size of `struct statfs`, whose first word is one of these types.
pub(crate) const STATFS_LEN: usize = 120;
pub(crate) const PROCFS: u64 = libc::PROC_SUPER_MAGIC as u64;

const CEPH: u64 = 0x00c3_6400;
const GPFS: u64 = 0x4750_4653;
const LUSTRE: u64 = 0x0bd0_0bd0;
const NFS: u64 = libc::NFS_SUPER_MAGIC as u64;
const ZFS: i64 = 0x2fc1_2fc1;

/// What can be known of the limits at which a buffered write fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteLimits {
    /// statfs(2) and quotactl(2) show all of them.
    Shown,
    /// Btrfs and ZFS have quotas of their own, and overlayfs hides those of its upper filesystem.
    Hidden,
    /// They are hidden too, and the error may come with a later write or with the close.
    OnServer,
}

/// Whether the filesystem of each device [`Filesystem::has_lagging_status`].
#[derive(Default)]
pub(crate) struct LaggingDevices(Mutex<BTreeMap<u64, bool>>);

impl LaggingDevices {
    /// `None` if the filesystem must be asked. One on a block device has no server.
    pub(crate) fn get(&self, device: u64) -> Option<bool> {
        match libc::major(device) {
            0 => self.0.lock().ok()?.get(&device).copied(),
            _ => Some(false),
        }
    }

    pub(crate) fn insert(&self, device: u64, filesystem: Filesystem) -> bool {
        if let Ok(mut known) = self.0.lock() {
            known.insert(device, filesystem.has_lagging_status());
        }
        filesystem.has_lagging_status()
    }
}

/// The status of a file that a process has opened. Unlike that from stat(2), it is never older than the
/// contents that the process sees, and so can identify them.
pub(crate) fn current_status(path: &str) -> std::io::Result<fs::Metadata> {
    static DEVICES: LaggingDevices = LaggingDevices(Mutex::new(BTreeMap::new()));
    let status = fs::metadata(path)?;
    let may_lag = match DEVICES.get(status.dev()) {
        Some(known) => known,
        None => DEVICES.insert(status.dev(), Filesystem::from(rustix::fs::statfs(path)?)),
    };
    if !may_lag {
        return Ok(status);
    }
    // This updates the kernel's cache.
    let (flags, fields) = (AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS);
    rustix::fs::statx(rustix::fs::CWD, path, flags, fields)?;
    fs::metadata(path)
}

/// The type and mount flags in a `struct statfs`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filesystem {
    pub(crate) kind: u64,
    flags: u64,
    has_blocks: bool,
}

impl From<StatFs> for Filesystem {
    fn from(status: StatFs) -> Filesystem {
        Filesystem {
            kind: status.f_type as u64,
            flags: status.f_flags as u64,
            has_blocks: status.f_blocks > 0,
        }
    }
}

impl Filesystem {
    pub(crate) fn parse(statfs: &[u8]) -> Filesystem {
        Filesystem {
            kind: word64(statfs, offset_of!(StatFs, f_type)),
            flags: word64(statfs, offset_of!(StatFs, f_flags)),
            has_blocks: word64(statfs, offset_of!(StatFs, f_blocks)) > 0,
        }
    }

    pub(crate) fn of(file: &fs::File) -> std::io::Result<Filesystem> {
        Ok(rustix::fs::fstatfs(file)?.into())
    }

    pub(crate) fn follows_links(self) -> bool {
        const ST_NOSYMFOLLOW: u64 = 0x2000;
        self.flags & ST_NOSYMFOLLOW == 0
    }

    /// Checks that an `fstatfs` in a script reports the same mount flags.
    pub(crate) fn same_flags(self) -> Test {
        Test::equals(offset_of!(StatFs, f_flags), !0, self.flags)
    }

    /// Whether it stores ordinary files, and needs no server to open or read them.
    pub(crate) fn is_local(self) -> bool {
        const EROFS: i64 = 0xe0f5_e1e2;
        const SQUASHFS: i64 = 0x7371_7368;
        [
            libc::BTRFS_SUPER_MAGIC,
            libc::EXT4_SUPER_MAGIC,
            libc::F2FS_SUPER_MAGIC,
            libc::OVERLAYFS_SUPER_MAGIC,
            libc::TMPFS_MAGIC,
            libc::XFS_SUPER_MAGIC,
            EROFS,
            SQUASHFS,
            ZFS,
        ]
        .contains(&(self.kind as i64))
    }

    /// `None` if any write may fail, or if truncating a file may not undo one, as with FUSE or procfs.
    pub(crate) fn write_limits(self) -> Option<WriteLimits> {
        const BCACHEFS: i64 = 0xca45_1a4e;
        const BEEGFS: u64 = 0x1983_0326;
        match self.kind as i64 {
            libc::EXT4_SUPER_MAGIC
            | libc::F2FS_SUPER_MAGIC
            | libc::TMPFS_MAGIC
            | libc::XFS_SUPER_MAGIC => Some(WriteLimits::Shown),
            libc::BTRFS_SUPER_MAGIC | libc::OVERLAYFS_SUPER_MAGIC | BCACHEFS | ZFS => {
                Some(WriteLimits::Hidden)
            }
            _ => ([BEEGFS, CEPH, GPFS, LUSTRE, NFS].contains(&self.kind))
                .then_some(WriteLimits::OnServer),
        }
    }

    /// Whether it stores ordinary files that other machines may change. Generated files take no space.
    pub(crate) fn is_shared(self) -> bool {
        self.has_blocks && !self.is_local()
    }

    /// Whether an open may give a file's new contents while stat(2) still reports its old status, as with
    /// the attribute cache of FUSE. The listed filesystems revalidate both.
    fn has_lagging_status(self) -> bool {
        !self.is_local() && ![NFS, CEPH, GPFS, LUSTRE].contains(&self.kind)
    }

    pub(crate) fn is_automounter(self) -> bool {
        self.kind as i64 == libc::AUTOFS_SUPER_MAGIC
    }

    /// Whether stat(2) is known to report the same device for its files as `/proc/PID/maps`.
    pub(crate) fn has_one_device(self) -> bool {
        match self.kind as i64 {
            libc::BTRFS_SUPER_MAGIC | libc::OVERLAYFS_SUPER_MAGIC => false,
            kind => self.is_local() || kind == libc::NFS_SUPER_MAGIC,
        }
    }

    /// Whether reads never update access times.
    pub(crate) fn is_noatime(self) -> bool {
        self.flags & (libc::ST_NOATIME | libc::ST_RDONLY) != 0
    }

    pub(crate) fn is_relatime(self) -> bool {
        self.flags & libc::ST_RELATIME != 0
    }
}

pub(crate) const O_NOATIME: u64 = libc::O_NOATIME as u64;

/// The `struct open_how` for an open that does not follow the links in `/proc/PID/fd`.
pub(crate) fn open_how(flags: u64) -> Vec<u8> {
    [flags, 0, libc::RESOLVE_NO_MAGICLINKS]
        .map(u64::to_le_bytes)
        .concat()
}

/// A `struct file_handle` of the largest size.
pub(crate) type FileHandle = [u8; 8 + libc::MAX_HANDLE_SZ as usize];

/// The input of name_to_handle_at(2).
pub(crate) fn empty_handle() -> FileHandle {
    std::array::from_fn(|index| {
        if index == 0 {
            libc::MAX_HANDLE_SZ as u8
        } else {
            0
        }
    })
}

/// On a network filesystem, this contains the server's name for the file.
pub(crate) fn handle_of(file: &fs::File) -> Option<FileHandle> {
    let (mut handle, mut mount) = (empty_handle(), 0i32);
    let (nr, fd, to) = (
        libc::SYS_name_to_handle_at,
        file.as_raw_fd(),
        handle.as_mut_ptr(),
    );
    // SAFETY: the path is a C string, `handle` has the room that its header states, and `mount` is an int.
    let result = unsafe {
        libc::syscall(
            nr,
            fd,
            c"".as_ptr(),
            to,
            &raw mut mount,
            libc::AT_EMPTY_PATH,
        )
    };
    (result == 0).then_some(handle)
}

/// Gives the calling thread an fd table of its own, without any fd. It must not use an earlier one.
pub(crate) fn use_empty_fd_table() -> std::io::Result<()> {
    let flags = libc::CLOSE_RANGE_UNSHARE;
    // SAFETY: takes no pointers, and the other threads keep their fds.
    check(unsafe { libc::syscall(libc::SYS_close_range, 0, u32::MAX, flags) }).map(drop)
}
