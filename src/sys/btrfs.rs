//! The quotas of Btrfs, as sysfs shows them. At one, a file cannot even be truncated.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A filesystem may have thousands of qgroups, so a result is reused for this long.
const MAX_AGE: Duration = Duration::from_millis(100);

/// The first half of `f_fsid`, which is the same in all subvolumes. Overlayfs may report another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Volume(pub u32);

struct Reading {
    volume: Volume,
    room: u64,
    at: Instant,
}

impl Volume {
    /// The bytes that are left in its fullest qgroup, or 0 if that is unknown.
    pub(crate) fn room(self) -> u64 {
        static LAST: Mutex<Option<Reading>> = Mutex::new(None);
        let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|it| it.volume != self || it.at.elapsed() > MAX_AGE);
        let read = || Reading {
            volume: self,
            room: self.room_in(Path::new("/sys/fs/btrfs")).unwrap_or(0),
            at: Instant::now(),
        };
        last.get_or_insert_with(read).room
    }

    /// If no filesystem has this ID, it may be any.
    fn room_in(self, sysfs: &Path) -> io::Result<u64> {
        let mut candidates = subdirectories(sysfs)?;
        candidates.retain(|it| Volume::named(it).is_some());
        if candidates.is_empty() {
            // A container may mask the directory.
            return Err(ErrorKind::NotFound.into());
        }
        if let Some(own) = candidates.iter().find(|it| Volume::named(it) == Some(self)) {
            candidates = vec![own.clone()];
        }
        let mut room = u64::MAX;
        for filesystem in candidates {
            let qgroups = match subdirectories(&filesystem.join("qgroups")) {
                // Its quotas are not enabled.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                qgroups => qgroups?,
            };
            for qgroup in qgroups {
                room = room.min(room_of_qgroup(&qgroup)?);
            }
        }
        Ok(room)
    }

    /// The volume of a directory that is named after a UUID.
    fn named(directory: &Path) -> Option<Volume> {
        let digits = directory.file_name()?.to_str()?.replace('-', "");
        let uuid = u128::from_str_radix(&digits, 16).ok()?;
        Some(Volume((uuid >> 96) as u32 ^ (uuid >> 32) as u32))
    }
}

fn subdirectories(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.map(|it| Ok(it?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|it| it.is_dir());
    Ok(paths)
}

fn room_of_qgroup(qgroup: &Path) -> io::Result<u64> {
    let read = |name: &str| -> io::Result<u64> {
        let text = fs::read_to_string(qgroup.join(name))?;
        text.trim().parse().map_err(io::Error::other)
    };
    let mut room = u64::MAX;
    for (limit, usage) in [
        ("max_referenced", "referenced"),
        ("max_exclusive", "exclusive"),
    ] {
        if let limit @ 1.. = read(limit)? {
            room = room.min(limit.saturating_sub(read(usage)?.saturating_add(read("rsv_data")?)));
        }
    }
    Ok(room)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_qgroup_of_a_volume_counts() {
        let sysfs = std::env::temp_dir().join(format!("mos-btrfs-{}", std::process::id()));
        let limited = sysfs.join("00000003-0000-0000-0000-000100000000/qgroups");
        for (qgroup, [max_referenced, max_exclusive]) in [("0_5", [0, 0]), ("0_256", [900, 500])] {
            fs::create_dir_all(limited.join(qgroup)).unwrap();
            for (name, value) in [
                ("max_referenced", max_referenced),
                ("max_exclusive", max_exclusive),
                ("referenced", 300),
                ("exclusive", 100),
                ("rsv_data", 50),
            ] {
                fs::write(limited.join(qgroup).join(name), format!("{value}\n")).unwrap();
            }
        }
        fs::write(limited.join("enabled"), "1\n").unwrap();
        fs::create_dir(sysfs.join("00000007-0000-0000-0000-000000000000")).unwrap();
        let rooms = [2, 7, 9].map(|id| Volume(id).room_in(&sysfs).ok());
        let masked = Volume(2).room_in(&limited.join("0_5"));
        fs::remove_dir_all(&sysfs).unwrap();
        assert_eq!(rooms, [Some(350), Some(u64::MAX), Some(350)]);
        assert!(masked.is_err() && Volume(2).room_in(&sysfs).is_err());
    }
}
