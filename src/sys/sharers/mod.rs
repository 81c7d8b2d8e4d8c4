//! Finds out which other processes share a file, a file offset or a mapping.
//!
//! An fd can be passed over a socket, or opened through `/proc`, without leaving a trace in the job.
//! All processes that can be inspected are therefore considered. The others are called *hidden*.

mod mappings;
mod offsets;
mod scan;

use std::path::PathBuf;
use std::sync::OnceLock;
use std::{fs, io};

pub(crate) use self::mappings::{SharedMappings, has_mapped_writer};
pub(crate) use self::offsets::{is_sole_owner, record_inherited};
pub(crate) use self::scan::is_of_other_user;
use self::scan::{Scanner, Table};
use super::ids::{Fd, Pid};
use super::writers::MappedId;
use super::{ancestry, limits, procfs, tracked};

static FDS: Scanner<(Fd, String)> = Scanner::new(sharable_fds);
static MAPS: Scanner<Mapped> = Scanner::new(mapped_files);

/// The fds of a process, with their link targets in `/proc`.
pub(crate) type FdTable = Vec<(Fd, String)>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mapped {
    pub id: MappedId,
    pub is_shared: bool,
}

pub(crate) fn fd_table(pid: Pid) -> io::Result<FdTable> {
    let all = procfs::fds(pid.0)?.into_iter();
    Ok(all.map(|(fd, name)| (Fd(fd), name)).collect())
}

/// `mos-software` may have thousands of files open. It has opened them itself, and so does a deputy
/// that uses them.
fn sharable_fds(pid: Pid) -> io::Result<FdTable> {
    static OWN_PROGRAM: OnceLock<Option<PathBuf>> = OnceLock::new();
    let program = |name: &str| fs::read_link(format!("/proc/{name}/exe")).ok();
    let own = OWN_PROGRAM.get_or_init(|| program("self"));
    let is_service = own.is_some()
        && program(&pid.to_string()) == *own
        && procfs::comm(pid.0).is_ok_and(|it| it == "mos-software");
    match is_service {
        true => Ok(Vec::new()),
        false => fd_table(pid),
    }
}

fn mapped_files(pid: Pid) -> io::Result<Vec<Mapped>> {
    let maps = procfs::maps(pid.0)?.into_iter().filter(|it| it.dev != 0);
    let mut files = Vec::from_iter(maps.map(|it| Mapped {
        id: (it.dev, it.inode),
        is_shared: it.shared,
    }));
    files.sort_unstable();
    files.dedup();
    Ok(files)
}

/// Parses `pipe:[…]` or `socket:[…]`.
pub(crate) fn inode(name: &str) -> Option<u64> {
    let (_, number) = name.strip_suffix(']')?.split_once(":[")?;
    number.parse().ok()
}

/// The result of a search.
#[derive(Default)]
pub(crate) struct Sharers {
    pub found: Vec<Pid>,
    pub hidden: Vec<Pid>,
}

impl Sharers {
    fn among<T>(tables: &[(Pid, Table<T>)], mut test: impl FnMut(Pid, &T) -> bool) -> Sharers {
        let mut sharers = Sharers::default();
        for (pid, table) in tables {
            match table {
                Some(table) if table.iter().any(|it| test(*pid, it)) => sharers.found.push(*pid),
                Some(_) => {}
                None => sharers.hidden.push(*pid),
            }
        }
        sharers
    }

    /// Those that were found, and the hidden ones that may be in a job with this many seccomp filters.
    pub(crate) fn possible(self, filters: u32) -> impl Iterator<Item = Pid> {
        let hidden = self.hidden.into_iter();
        (self.found.into_iter()).chain(hidden.filter(move |it| may_be_in_job(*it, filters)))
    }
}

/// The processes with an fd that passes `test`. The link target may be a former path of the file.
pub(crate) fn with_fd(test: impl Fn(Pid, Fd, &str) -> bool) -> io::Result<Sharers> {
    Ok(Sharers::among(&FDS.scan()?, |pid, (fd, name)| {
        test(pid, *fd, name)
    }))
}

pub(crate) fn with_mapping(mut test: impl FnMut(Mapped) -> bool) -> io::Result<Sharers> {
    Ok(Sharers::among(&MAPS.scan()?, |_, it| test(*it)))
}

/// A process that is exiting is hidden too, but will not use its files.
fn may_be_in_job(pid: Pid, filters: u32) -> bool {
    !is_of_other_user(pid) && tracked::may_be_in_job(pid.0, filters) && !tracked::ends(pid.0)
}

/// Whether a hidden process may be in the same job as `pid`. One that has left the session still has
/// the soft `RLIMIT_LOCKS` that marks the job.
fn is_in_job_of(hidden: Pid, pid: Pid) -> bool {
    let mark = |Pid(pid)| Some(limits::of(pid, libc::RLIMIT_LOCKS).ok()?.0);
    let has_mark =
        || mark(hidden).is_some_and(|it| it != libc::RLIM_INFINITY && mark(pid) == Some(it));
    may_be_in_job(hidden, 1) && (is_in_session_of(hidden, pid) || has_mark())
}

fn is_in_session_of(hidden: Pid, pid: Pid) -> bool {
    let sessions = [hidden, pid].map(ancestry::session);
    (sessions[0] == sessions[1] || sessions.contains(&None)) && !tracked::ends(hidden.0)
}

/// The other processes that have one of these pipes or sockets of `pid`, or `None` if a hidden one may.
/// Hidden processes that are older, such as the shell that ran su(1), are assumed to have none.
pub(crate) fn of_stream(pid: Pid, names: [&str; 2]) -> Option<Vec<Pid>> {
    let sharers = with_fd(|other, _, name| other != pid && names.contains(&name)).ok()?;
    let start_time = |Pid(pid)| procfs::stat(pid).map(|it| it.start_time).ok();
    let may_share = |&other: &Pid| {
        is_in_job_of(other, pid)
            || is_in_session_of(other, pid) && start_time(other) >= start_time(pid)
    };
    (!sharers.hidden.iter().any(may_share)).then_some(sharers.found)
}

/// The processes that may have this file open. Unlike [`with_fd`], this allows for a changed path.
pub(crate) fn with_path(path: &str) -> io::Result<Vec<Pid>> {
    let has_path = |pid: Pid, fd: Fd, former: &str| {
        may_be_renamed(former) && procfs::descriptor(pid.0, fd.0).is_ok_and(|it| it == path)
    };
    Ok(with_fd(|pid, fd, name| name == path || has_path(pid, fd, name))?.found)
}

fn may_be_renamed(name: &str) -> bool {
    name.starts_with('/') && name != "/dev/null" && !name.starts_with("/dev/pts/")
}

/// The processes that have one of these memfds or files of `/dev/shm` open.
pub(crate) fn with_memory_fd(is_wanted: impl Fn(MappedId) -> bool) -> io::Result<Sharers> {
    with_fd(|pid, fd, name| {
        // On other filesystems, stat(2) can block.
        ["/memfd:", "/dev/shm/", "/dev/zero"]
            .iter()
            .any(|it| name.starts_with(it))
            && tracked::file_of(pid.0, fd.0).is_ok_and(&is_wanted)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::process;

    #[test]
    fn the_fds_of_the_software_service_are_not_read() {
        // In procfs, a thread stands for its process, but has a name of its own.
        let count_as = |name: &str| {
            let count = || sharable_fds(Pid(process::gettid())).unwrap().len();
            let thread = std::thread::Builder::new().name(name.to_owned());
            thread.spawn(count).unwrap().join().unwrap()
        };
        assert_eq!(count_as("mos-software"), 0);
        assert!(count_as("mos-warden") > 0);
    }
}
