//! Finds out which other processes share a file, a file offset or a mapping.
//!
//! An fd can be passed over a socket, or opened through `/proc`, without leaving a trace in the job.
//! All processes that can be inspected are therefore considered. The others are called *hidden*.

mod scan;

use std::io;

use self::scan::{Scanner, Table, is_of_other_user};
use super::ids::{Fd, Pid};
use super::writers::MappedId;
use super::{procfs, tracked};

static FDS: Scanner<(Fd, String)> = Scanner::new(fd_table);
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
