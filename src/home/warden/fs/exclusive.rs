//! Finds open file descriptions that only one process has, so that no other can use their offset.

use std::io;

use crate::sys::ids::{Fd, Pid};
use crate::sys::{connections, process, procfs};

/// Whether no other process shares `fd` of `pid`. It may have been inherited or sent, so all are scanned.
pub fn is_sole_owner(pid: Pid, fd: Fd) -> bool {
    let Ok(others) = other_processes(pid) else {
        return false;
    };
    // Check this first: an fd that is received meanwhile is found below.
    if has_fds_in_flight(pid, &others) {
        return false;
    }
    let is_same = |other: Pid, theirs: Fd| {
        process::same_open_file((pid.0, fd.0), (other.0, theirs.0)) == Some(true)
    };
    let shares = |other: Pid| match procfs::descriptors(other.0) {
        Ok(fds) => fds.into_iter().any(|theirs| is_same(other, Fd(theirs))),
        Err(_) => may_share(other, pid),
    };
    let can_compare = is_same(pid, fd);
    can_compare && !others.into_iter().any(shares)
}

/// All processes of this node except `pid`.
pub fn other_processes(pid: Pid) -> io::Result<Vec<Pid>> {
    let all = procfs::processes()?.into_iter().map(Pid);
    Ok(all.filter(|other| *other != pid).collect())
}

/// The fds of a process, with their link targets in `/proc`.
pub type FdTable = Vec<(Fd, String)>;

pub fn fd_table(pid: Pid) -> io::Result<FdTable> {
    let all = procfs::fds(pid.0)?.into_iter();
    Ok(all.map(|(fd, name)| (Fd(fd), name)).collect())
}

/// Whether any fds are in flight on a UNIX domain socket of `pid`. The kernel does not show which.
fn has_fds_in_flight(pid: Pid, others: &[Pid]) -> bool {
    let peer_name = |(_, name): (Fd, String)| {
        let own = inode(&name).filter(|_| name.starts_with("socket:"))?;
        let peer = connections::other_end(own).ok()?.0?;
        Some(format!("socket:[{peer}]"))
    };
    let table = |pid| fd_table(pid).unwrap_or_default().into_iter();
    let peers: Vec<String> = table(pid).filter_map(peer_name).collect();
    let has_queued_fds = |other: Pid, fd: Fd| {
        let fdinfo = procfs::facts(other.0, fd.0).unwrap_or_default();
        let count = fdinfo
            .lines()
            .find_map(|line| line.strip_prefix("scm_fds:"));
        count.is_some_and(|count| count.trim() != "0")
    };
    let is_receiver = |other: &Pid| {
        table(*other).any(|(fd, name)| peers.contains(&name) && has_queued_fds(*other, fd))
    };
    !peers.is_empty() && others.iter().any(is_receiver)
}

/// Parses `pipe:[…]` or `socket:[…]`.
pub fn inode(name: &str) -> Option<u64> {
    let (_, number) = name.strip_suffix(']')?.split_once(":[")?;
    number.parse().ok()
}

/// A live process that cannot be inspected is assumed to share the files of its session. One that is
/// exiting may be closed to inspection too, but will not use them.
pub fn may_share(other: Pid, pid: Pid) -> bool {
    let session = |Pid(pid)| {
        procfs::stat(procfs::living(pid))
            .ok()
            .filter(|stat| !stat.exiting)
            .map(|stat| stat.session)
    };
    session(other).is_some_and(|sid| session(pid).is_none_or(|own| own == sid))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::Stdio;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::sys::spawn::{fresh, in_new_session};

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
