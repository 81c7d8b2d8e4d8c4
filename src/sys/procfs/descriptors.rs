//! The descriptors of a process.

use std::cell::RefCell;
use std::{fs, io};

use rustix::fs::{Mode, OFlags, open, readlinkat};
use rustix::path::DecInt;

use super::{bad, living, numbers, text};

/// The link of an fd in `/proc`, even if the main thread has exited.
pub(crate) fn fd_path(pid: i32, fd: i32) -> String {
    format!("/proc/{}/fd/{fd}", living(pid))
}

/// What descriptor `fd` of a process is, as [`fds`] has it.
pub fn descriptor(pid: i32, fd: i32) -> io::Result<String> {
    let target = fs::read_link(fd_path(pid, fd))?;
    Ok(target.to_string_lossy().into_owned())
}

/// Open descriptors of a process and what each is: a path, `socket:[…]`, `anon_inode:[…]`, ….
pub fn fds(pid: i32) -> io::Result<Vec<(i32, String)>> {
    STOPPED.with_borrow_mut(|stopped| match stopped {
        Some(Stopped { pid: its, fds }) if *its == pid => match fds {
            Some(fds) => Ok(fds.clone()),
            None => Ok(fds.insert(read_fds(pid)?).clone()),
        },
        _ => read_fds(pid),
    })
}

fn read_fds(pid: i32) -> io::Result<Vec<(i32, String)>> {
    let all = targets(living(pid))?.into_iter();
    Ok(all.filter_map(|(fd, target)| Some((fd, target?))).collect())
}

/// The fds of a thread, and their links. A link is missing if its fd has just been closed, or its path is too long.
pub(crate) fn targets(tid: i32) -> io::Result<Vec<(i32, Option<String>)>> {
    targets_of(tid, numbers(&format!("/proc/{tid}/fd"))?)
}

/// Like [`targets`], for some of the fds.
pub(crate) fn targets_of(tid: i32, numbers: Vec<i32>) -> io::Result<Vec<(i32, Option<String>)>> {
    // The kernel checks each component of a path in `/proc`, which takes as long as reading the link.
    let directory = open(
        format!("/proc/{tid}/fd"),
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let with_target = |fd| {
        let target = readlinkat(&directory, DecInt::new(fd), Vec::new());
        (fd, target.ok().map(|it| it.to_string_lossy().into_owned()))
    };
    Ok(numbers.into_iter().map(with_target).collect())
}

struct Stopped {
    pid: i32,
    fds: Option<Vec<(i32, String)>>,
}

thread_local! {
    static STOPPED: RefCell<Option<Stopped>> = const { RefCell::new(None) };
}

/// While this exists, the calling thread reads the [`fds`] of one process only once. The process must
/// be stopped by the first read, and may then gain only fds that do not matter to the callers.
#[must_use]
pub(crate) struct FdsReadOnce(());

impl FdsReadOnce {
    pub(crate) fn new(pid: i32) -> FdsReadOnce {
        STOPPED.set(Some(Stopped { pid, fds: None }));
        FdsReadOnce(())
    }

    /// Makes [`fds`] return this list. The caller must know that the other fds do not matter.
    pub(crate) fn replace(&self, fds: Vec<(i32, String)>) {
        STOPPED.with_borrow_mut(|stopped| {
            if let Some(stopped) = stopped {
                stopped.fds = Some(fds);
            }
        });
    }
}

impl Drop for FdsReadOnce {
    fn drop(&mut self) {
        STOPPED.set(None);
    }
}

/// The number of fds for which a process's table has room.
pub(crate) fn fd_table_size(pid: i32) -> io::Result<usize> {
    let status = text(living(pid), "status")?;
    let size = status.lines().find_map(|it| it.strip_prefix("FDSize:"));
    size.and_then(|it| it.trim().parse().ok())
        .ok_or_else(|| bad("status"))
}

/// Whether a process certainly does not have `fd` open.
pub(crate) fn is_free_fd(pid: i32, fd: i32) -> bool {
    fs::read_link(fd_path(pid, fd)).is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
}

/// The numbers of a process's descriptors.
pub fn descriptors(pid: i32) -> io::Result<Vec<i32>> {
    numbers(&format!("/proc/{}/fd", living(pid)))
}

/// Whether descriptor `fd` of a process is open for writing.
pub fn writes(pid: i32, fd: i32) -> io::Result<bool> {
    Ok(open_flags(pid, fd)? & 3 != 0)
}

/// Whether devices may transfer straight to and from a process's memory: it has a descriptor that is open for that.
pub fn transfers_directly(pid: i32) -> io::Result<bool> {
    let direct = |fd| open_flags(pid, fd).is_ok_and(|flags| flags & libc::O_DIRECT as u32 != 0);
    Ok(numbers(&format!("/proc/{}/fd", living(pid)))?
        .into_iter()
        .any(direct))
}

/// Whether calls on descriptor `fd` of a process wait until they can be carried out.
pub fn blocks(pid: i32, fd: i32) -> io::Result<bool> {
    Ok(open_flags(pid, fd)? & libc::O_NONBLOCK as u32 == 0)
}

fn open_flags(pid: i32, fd: i32) -> io::Result<u32> {
    open_file(pid, fd).map(|(flags, _)| flags)
}

/// All that the kernel tells of a descriptor of a process, by lines.
pub fn facts(pid: i32, fd: i32) -> io::Result<String> {
    text(living(pid), &format!("fdinfo/{fd}"))
}

/// How descriptor `fd` of a process is open, as `open` takes it, and its position.
pub fn open_file(pid: i32, fd: i32) -> io::Result<(u32, u64)> {
    how_open(&facts(pid, fd)?)
}

/// The same, of what [`facts`] has given.
pub fn how_open(facts: &str) -> io::Result<(u32, u64)> {
    let of = |name: &str| facts.lines().find_map(|line| line.strip_prefix(name));
    let flags = of("flags:").and_then(|value| u32::from_str_radix(value.trim(), 8).ok());
    let position = of("pos:").and_then(|value| value.trim().parse().ok());
    flags.zip(position).ok_or_else(|| bad("fdinfo"))
}

/// An entry of a list for `epoll`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub fd: i32,
    pub events: u32,
    pub data: u64,
    /// Of what is watched.
    pub inode: u64,
}

/// Those of a list, by its [`facts`].
pub fn listed(facts: &str) -> Option<Vec<Listed>> {
    let entry = |line: &str| {
        let behind = |key: &str| line.split_once(key)?.1.split_ascii_whitespace().next();
        let hex = |key: &str| u64::from_str_radix(behind(key)?, 16).ok();
        Some(Listed {
            fd: behind("tfd:")?.parse().ok()?,
            events: hex("events:")? as u32,
            data: hex("data:")?,
            inode: hex("ino:")?,
        })
    };
    facts
        .lines()
        .filter(|line| line.starts_with("tfd:"))
        .map(entry)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn fds_are_read_once_only_while_the_guard_exists() {
        let pid = std::process::id() as i32;
        let guard = FdsReadOnce::new(pid);
        fds(pid).unwrap();
        let file = rustix::fs::memfd_create("read-once", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let is_listed = || {
            fds(pid)
                .unwrap()
                .iter()
                .any(|(_, it)| it.contains("read-once"))
        };
        assert!(!is_listed());
        drop(guard);
        assert!(is_listed());
        assert!(fd_table_size(pid).unwrap() > file.as_raw_fd() as usize);
    }

    #[test]
    fn what_descriptors_are_for_is_told() {
        let (file, pid) = (
            File::open("/proc/self/exe").unwrap(),
            std::process::id() as i32,
        );
        assert!(!writes(pid, file.as_raw_fd()).unwrap());
        assert!(!transfers_directly(pid).unwrap());
    }
}
