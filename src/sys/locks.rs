//! Locks that a process has on files, as `/proc/PID/fdinfo` tells of them, and how another one gets them.

use std::io::ErrorKind;

use serde::{Deserialize, Serialize};

use super::{abi, procfs};

/// Whose a lock is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// The process (`fcntl`).
    #[default]
    Process,
    /// The open file (`fcntl` with `F_OFD_SETLK`).
    OpenFile,
    /// The same, of all of it (`flock`).
    Whole,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lock {
    pub owner: Owner,
    pub writes: bool,
    /// From there on, so many bytes; 0: all that follow.
    pub start: i64,
    pub len: i64,
}

/// Those of a descriptor, by what the kernel tells of it.
pub fn parse(facts: &str) -> Vec<Lock> {
    let lines = facts.lines().filter_map(|line| line.strip_prefix("lock:"));
    lines.filter_map(one).collect()
}

/// Returns the inode numbers of the files on which a process holds `fcntl` record locks.
///
/// The process loses these locks when it closes any descriptor for the file, so mos must not open
/// such a file in it.
///
/// # Errors
///
/// If the process has exited.
pub fn locked_inodes(pid: i32) -> std::io::Result<Vec<u64>> {
    let tid = procfs::living(pid);
    let locked = |fd| {
        let info = procfs::text(tid, &format!("fdinfo/{fd}")).ok()?;
        let inode = info.lines().find_map(|line| line.strip_prefix("ino:"))?;
        let held = parse(&info).iter().any(|lock| lock.owner == Owner::Process);
        inode.trim().parse().ok().filter(|_| held)
    };
    Ok(procfs::descriptors(pid)?
        .into_iter()
        .filter_map(locked)
        .collect())
}

/// Whether a process certainly holds no lock or lease that it could lose by opening and closing a file.
pub(crate) fn is_unlocked(pid: i32) -> bool {
    let tid = procfs::living(pid);
    procfs::targets(tid).is_ok_and(|fds| !fds.is_empty() && are_unlocked(tid, &fds))
        && procfs::living(pid) == tid
}

/// Like [`is_unlocked`], for these fds of a thread and their links.
pub(crate) fn are_unlocked(tid: i32, fds: &[(i32, Option<String>)]) -> bool {
    let is_safe = |line: &str| one(line).is_some_and(|lock| lock.owner != Owner::Process);
    let is_unlocked = |fd| match procfs::text(tid, &format!("fdinfo/{fd}")) {
        Ok(info) => {
            let mut locks = info.lines().filter_map(|line| line.strip_prefix("lock:"));
            locks.all(is_safe)
        }
        // Another thread has closed it, unless this one has exited.
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    // A pool's worker may have thousands of these, and a link is read in half the time.
    let has_no_file = |target: &str| target.starts_with("pipe:[") || target.starts_with("socket:[");
    (fds.iter()).all(|(fd, target)| target.as_deref().is_some_and(has_no_file) || is_unlocked(fd))
}

/// `1: POSIX  ADVISORY  WRITE 359 00:13:11691 0 EOF`
fn one(line: &str) -> Option<Lock> {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let [_, owner, _, how, _, _, start, end] = words[..] else {
        return None;
    };
    let start: i64 = start.parse().ok()?;
    Some(Lock {
        owner: match owner {
            "POSIX" => Owner::Process,
            "OFDLCK" => Owner::OpenFile,
            "FLOCK" => Owner::Whole,
            _ => return None,
        },
        writes: how == "WRITE",
        start,
        len: end.parse::<i64>().map_or(0, |end| end - start + 1),
    })
}

impl Lock {
    /// The call by which a process takes it for its descriptor `fd`, with [`Lock::encode`] at address `place`.
    pub fn call(&self, fd: i32, place: u64) -> (u64, [u64; 6]) {
        let fd = fd as u64;
        let command = match self.owner {
            Owner::Whole => {
                let how = if self.writes {
                    libc::LOCK_EX
                } else {
                    libc::LOCK_SH
                };
                return (
                    abi::SYS_FLOCK,
                    [fd, (how | libc::LOCK_NB) as u64, 0, 0, 0, 0],
                );
            }
            Owner::OpenFile => libc::F_OFD_SETLK,
            Owner::Process => libc::F_SETLK,
        };
        (abi::SYS_FCNTL, [fd, command as u64, place, 0, 0, 0])
    }

    /// A `struct flock`.
    pub fn encode(&self) -> Vec<u8> {
        let kind = if self.writes {
            libc::F_WRLCK
        } else {
            libc::F_RDLCK
        };
        let words = [
            u64::from(kind as u16),
            self.start as u64,
            self.len as u64,
            0,
        ];
        words.into_iter().flat_map(u64::to_le_bytes).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::super::{nameless, procfs, trial};
    use super::*;

    #[test]
    fn locks_are_told_as_they_were_taken() {
        let file = nameless::create(&std::env::temp_dir()).unwrap();
        let lock = |owner: Owner, start: i64, len: i64| Lock {
            owner,
            writes: true,
            start,
            len,
        };
        let all = [
            lock(Owner::Process, 5, 10),
            lock(Owner::OpenFile, 20, 0),
            lock(Owner::Whole, 0, 0),
        ];
        for lock in all {
            let bytes = lock.encode();
            let (nr, args) = lock.call(file.as_raw_fd(), bytes.as_ptr() as u64);
            assert_eq!(trial::call(nr, args), 0, "{lock:?}");
        }
        let mut told = parse(&procfs::facts(std::process::id() as i32, file.as_raw_fd()).unwrap());
        told.sort_by_key(|lock| (lock.owner == Owner::Whole, lock.start));
        assert_eq!(told, all);
    }
}
