//! Finds open file descriptions that only one process has, so that no other can use their offset.

use crate::sys::{connections, process, procfs};

/// Whether no other process shares `fd` of `pid`. It may have been inherited or sent, so all are scanned.
pub fn is_sole_owner(pid: i32, fd: i32) -> bool {
    let Ok(processes) = procfs::processes() else {
        return false;
    };
    // Check this first: an fd that is received meanwhile is found below.
    if is_sending(pid, &processes) {
        return false;
    }
    let has = |other: i32| match procfs::descriptors(other) {
        Ok(fds) => fds
            .into_iter()
            .any(|theirs| process::same_open_file((pid, fd), (other, theirs)) == Some(true)),
        Err(_) => may_share(other, pid),
    };
    let told = process::same_open_file((pid, fd), (pid, fd)) == Some(true);
    told && !processes
        .into_iter()
        .any(|other| other != pid && has(other))
}

/// Whether any fds are in flight on a UNIX domain socket of `pid`. The kernel does not show which.
fn is_sending(pid: i32, processes: &[i32]) -> bool {
    let other_end = |(_, name): (i32, String)| {
        let own = inode(&name).filter(|_| name.starts_with("socket:"))?;
        let other = connections::other_end(own).ok()?.0?;
        Some(format!("socket:[{other}]"))
    };
    let table = |pid: i32| procfs::fds(pid).unwrap_or_default().into_iter();
    let ends: Vec<String> = table(pid).filter_map(other_end).collect();
    let have_come = |other: i32, fd: i32| {
        let facts = procfs::facts(other, fd).unwrap_or_default();
        let count = facts.lines().find_map(|line| line.strip_prefix("scm_fds:"));
        count.is_some_and(|count| count.trim() != "0")
    };
    let is_sent =
        |other: &i32| table(*other).any(|(fd, name)| ends.contains(&name) && have_come(*other, fd));
    !ends.is_empty() && processes.iter().filter(|other| **other != pid).any(is_sent)
}

/// Parses `pipe:[…]` or `socket:[…]`.
pub fn inode(name: &str) -> Option<u64> {
    let (_, number) = name.strip_suffix(']')?.split_once(":[")?;
    number.parse().ok()
}

/// A live process that cannot be inspected is assumed to share the files of its session.
pub fn may_share(other: i32, pid: i32) -> bool {
    let session = |pid| {
        procfs::stat(pid)
            .ok()
            .filter(|stat| !stat.is_over())
            .map(|stat| stat.session)
    };
    session(other).is_some_and(|its| session(pid).is_none_or(|own| own == its))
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
        let pid = owner.id() as i32;
        assert!(!is_sole_owner(pid, 0));
        assert!(!is_sole_owner(pid, 1_000_000));
        child.kill().unwrap();
        child.wait().unwrap();
        // Children of other tests have all descriptors until they execute a program.
        let until = Instant::now() + Duration::from_secs(30);
        for fd in [0, 1] {
            while !is_sole_owner(pid, fd) {
                assert!(Instant::now() < until);
            }
        }
        owner.kill().unwrap();
        owner.wait().unwrap();
    }
}
