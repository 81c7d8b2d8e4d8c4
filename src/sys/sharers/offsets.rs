//! Finds open file descriptions that only one process has, so that no other can use their offset.

use std::sync::OnceLock;

use super::scan::Table;
use super::{FDS, Sharers, fd_table, inode, is_in_job_of, is_in_session_of};
use crate::sys::ids::{Fd, Pid};
use crate::sys::{ancestry, connections, process, procfs, tracked};

/// The device and inode numbers of the files that this process's job was started with.
static INHERITED: OnceLock<Vec<(u64, u64)>> = OnceLock::new();

/// Call before `mosrun` executes the program. Without this, every file counts as inherited.
pub(crate) fn record_inherited(Pid(mosrun): Pid) {
    // The only fds that it closes meanwhile are its own.
    let file = |fd| match tracked::file_of(mosrun, fd) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        result => Some(result),
    };
    let fds = procfs::descriptors(mosrun);
    if let Ok(files) = fds.and_then(|fds| fds.into_iter().filter_map(file).collect()) {
        INHERITED.get_or_init(|| files);
    }
}

fn is_inherited(pid: Pid, fd: Fd) -> bool {
    let known = INHERITED.get().zip(tracked::file_of(pid.0, fd.0).ok());
    known.is_none_or(|(files, file)| files.contains(&file))
}

/// Whether no other process shares `fd` of `pid`.
///
/// A hidden process of the job may share any file. Another one in the same session, such as su(1), may
/// share a file that the job has inherited, or any file if `pid` has a socket to a hidden process.
pub(crate) fn is_sole_owner(pid: Pid, fd: Fd) -> bool {
    let is_same = |other: Pid, theirs: Fd| {
        process::same_open_file((pid.0, fd.0), (other.0, theirs.0)) == Some(true)
    };
    // A worker usually shares its output with its parent, which saves the scan.
    let has_it = |other: i32| {
        let mut fds = procfs::descriptors(other).into_iter().flatten();
        fds.any(|it| is_same(Pid(other), Fd(it)))
    };
    if ancestry::lineage(pid.0).nth(1).is_some_and(has_it) {
        return false;
    }
    // Check this before the scan: an fd that is received meanwhile is found below.
    let peers = Peers::of(pid);
    if peers == Peers::Receiving || !is_same(pid, fd) {
        return false;
    }
    let own = procfs::descriptor(pid.0, fd.0).unwrap_or_default();
    let is_shared = |other: Pid, theirs: Fd, name: &str| {
        other != pid && (name == own || super::may_be_renamed(name)) && is_same(other, theirs)
    };
    let Ok(Sharers { found, hidden }) = super::with_fd(is_shared) else {
        return false;
    };
    let may_be_outside = peers == Peers::Hidden || is_inherited(pid, fd);
    let may_share =
        |other: Pid| is_in_job_of(other, pid) || may_be_outside && is_in_session_of(other, pid);
    found.is_empty() && !hidden.into_iter().any(may_share)
}

/// The other ends of a process's UNIX domain sockets, from the least to the most doubtful.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Peers {
    Visible,
    Hidden,
    /// Fds are in flight. The kernel does not show which.
    Receiving,
}

impl Peers {
    fn of(pid: Pid) -> Peers {
        let peer_name = |(_, name): (Fd, String)| {
            let own = inode(&name).filter(|_| name.starts_with("socket:"))?;
            let peer = connections::other_end(own).ok()?.0?;
            Some(format!("socket:[{peer}]"))
        };
        let names = Vec::from_iter(fd_table(pid).into_iter().flatten().filter_map(peer_name));
        if names.is_empty() {
            return Peers::Visible;
        }
        let worst = |tables: Vec<_>| names.iter().map(|it| Peers::named(it, pid, &tables)).max();
        FDS.scan().ok().and_then(worst).unwrap_or(Peers::Receiving)
    }

    fn named(peer: &str, pid: Pid, tables: &[(Pid, Table<(Fd, String)>)]) -> Peers {
        let receivers = Sharers::among(tables, |other, (fd, name)| {
            other != pid && name == peer && has_queued_fds(other, *fd)
        });
        if !receivers.found.is_empty() {
            Peers::Receiving
        } else if Sharers::among(tables, |_, it| it.1 == peer)
            .found
            .is_empty()
        {
            Peers::Hidden
        } else {
            Peers::Visible
        }
    }
}

fn has_queued_fds(pid: Pid, fd: Fd) -> bool {
    let fdinfo = procfs::facts(pid.0, fd.0).unwrap_or_default();
    let count = fdinfo
        .lines()
        .find_map(|line| line.strip_prefix("scm_fds:"));
    count.is_some_and(|count| count.trim() != "0")
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::Stdio;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::sys::spawn::{fresh, in_new_session};
    use crate::sys::trial::Crowd;

    #[test]
    fn a_file_of_the_parent_needs_no_scan() {
        let crowd = Crowd::start();
        let member = crowd.member();
        let before = super::super::scan::SCANS.get();
        assert!(!is_sole_owner(member, Fd(0)));
        assert_eq!(super::super::scan::SCANS.get(), before);
    }

    #[test]
    fn a_file_that_a_child_has_inherited_is_shared() {
        let file = File::open("/dev/null").unwrap();
        let [mut owner, mut child] = [file.try_clone().unwrap(), file].map(|stdin| {
            let mut command = fresh("sleep");
            // A process of another user in the same session, such as su, would count as a sharer.
            in_new_session(&mut command);
            command
                .arg("100")
                .stdin(stdin)
                .stdout(Stdio::null())
                .spawn()
                .unwrap()
        });
        let pid = Pid(owner.id() as i32);
        assert!(!is_sole_owner(pid, Fd(0)));
        assert!(!is_sole_owner(pid, Fd(1_000_000)));
        child.kill().unwrap();
        child.wait().unwrap();
        // Children of other tests have all descriptors until they execute a program.
        let until = Instant::now() + Duration::from_secs(30);
        for fd in [0, 1].map(Fd) {
            while !is_sole_owner(pid, fd) {
                assert!(Instant::now() < until);
            }
        }
        owner.kill().unwrap();
        owner.wait().unwrap();
    }
}
