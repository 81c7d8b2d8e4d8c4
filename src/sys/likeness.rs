//! Becoming like another process: what a daemon starts for that one has the user, the rights, the namespaces, the control groups and the limits
//! that it would have if that one had started it, but is not below it.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::errno::check;
use super::lent;
use super::limits;
use super::openers::reference;
use super::process::{effective_uid, pidfd_open, set_no_new_privs};
use super::procfs::{self, text};

/// Names under `/proc/PID/ns`, and the flag of each for `setns`. One's own of pids counts for children only.
const NAMESPACES: [(&str, i32); 7] = [
    ("mnt", libc::CLONE_NEWNS),
    ("pid", libc::CLONE_NEWPID),
    ("net", libc::CLONE_NEWNET),
    ("ipc", libc::CLONE_NEWIPC),
    ("uts", libc::CLONE_NEWUTS),
    ("cgroup", libc::CLONE_NEWCGROUP),
    ("time", 0x80),
];

/// The variables of a process's environment.
pub type Environment = Vec<(OsString, OsString)>;

/// Makes this process, which has one thread, like process `pid` of user `uid`, and gives that one's environment. What it starts then is. Where that user
/// could not trace what he starts, it also has the right to, if this process has it ([`lent`]).
///
/// # Errors
///
/// When it cannot be made so like it that nobody would notice; it may be between the two then, and should end.
pub fn take_on(pid: i32, uid: u32) -> io::Result<Environment> {
    // First: all that follows is of one process, or fails.
    let process = pidfd_open(pid)?;
    let status = text(pid, "status")?;
    let line = |name: &str| -> Vec<&str> {
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        value.map_or(Vec::new(), |value| value.split_whitespace().collect())
    };
    let numbers = |name: &str| -> Vec<u32> {
        let words = line(name).into_iter();
        words.filter_map(|word| word.parse().ok()).collect()
    };
    let (uids, gids) = (numbers("Uid:"), numbers("Gid:"));
    // Of a program that lends its user or group to who runs it nothing is passed on.
    let is_one = |ids: &[u32], id| ids.len() == 4 && ids.iter().all(|one| *one == id);
    if !is_one(&uids, uid) || !is_one(&gids, gids.first().copied().unwrap_or(0)) {
        return Err(unlike(
            "its real, effective and saved user or group IDs differ",
        ));
    }
    confined_alike(pid)?;
    let environment = environment(&fs::read(format!("/proc/{pid}/environ"))?);
    let root = reference(Path::new(&format!("/proc/{pid}/root")))?;
    join_groups(pid)?;
    limits::take_over(pid)?;
    take_priority(pid);
    if let Some(mask) = line("Umask:").first() {
        let mask = u32::from_str_radix(mask, 8).unwrap_or(0o022);
        // SAFETY: takes no pointers and cannot fail.
        unsafe { libc::umask(mask) };
    }
    enter(pid, &process, &root)?;
    if effective_uid() == 0 {
        let become_user = || become_user(uid, gids[0], &numbers("Groups:"));
        if uid != 0 && lent::is_wanted() {
            lent::keep(become_user)?;
        } else {
            let all = line("CapBnd:").first().copied().unwrap_or("0");
            leave_out_rights(u64::from_str_radix(all, 16).unwrap_or(0));
            become_user()?;
        }
    } else if uid != effective_uid() {
        return Err(unlike("it belongs to another user"));
    }
    if numbers("NoNewPrivs:") == [1] {
        set_no_new_privs()?;
    }
    Ok(environment)
}

fn unlike(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_owned())
}

/// A restriction that cannot be copied to another process.
pub(crate) enum Confinement {
    Label,
    Seccomp,
}

/// The restriction of `pid` that a child of `daemon` would escape.
pub(crate) fn confinement(pid: i32, daemon: i32) -> Option<Confinement> {
    // With several security modules, the first file shows the label of only one.
    let labels = |pid: i32| {
        ["current", "apparmor/current", "smack/current"]
            .map(|file| fs::read(format!("/proc/{pid}/attr/{file}")).unwrap_or_default())
    };
    let filters = |pid| procfs::status(pid).map(|status| status.filters);
    if labels(pid) != labels(daemon) {
        return Some(Confinement::Label);
    }
    (filters(pid).unwrap_or(u32::MAX) > filters(daemon).unwrap_or(0))
        .then_some(Confinement::Seccomp)
}

/// What the kernel keeps a process from is not taken over: it has to be the same already.
fn confined_alike(pid: i32) -> io::Result<()> {
    let users = |of: &str| fs::read_link(format!("/proc/{of}/ns/user"));
    let other = pid.to_string();
    if confinement(pid, std::process::id() as i32).is_some() {
        return Err(unlike("it is confined by seccomp or a security module"));
    }
    if users(&other)? != users("self")? {
        return Err(unlike("it is in another user namespace"));
    }
    Ok(())
}

fn environment(bytes: &[u8]) -> Environment {
    let variables = bytes.split(|byte| *byte == 0);
    let pair = |text: &[u8]| {
        let at = text.iter().position(|byte| *byte == b'=')?;
        let name = OsStr::from_bytes(&text[..at]).to_owned();
        (at > 0).then(|| (name, OsString::from_vec(text[at + 1..].to_vec())))
    };
    variables.filter_map(pair).collect()
}

/// The control groups in which that process is and this one is not.
fn join_groups(pid: i32) -> io::Result<()> {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let wanted = text(pid, "cgroup").unwrap_or_default();
    for line in wanted
        .lines()
        .filter(|line| !own.lines().any(|own| own == *line))
    {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else {
            continue;
        };
        let joined = mounts_of(controllers).into_iter().any(|mount| {
            let procs = mount
                .join(group.trim_start_matches('/'))
                .join("cgroup.procs");
            let file = File::options().write(true).open(procs);
            file.and_then(|mut file| file.write_all(b"0")).is_ok()
        });
        if !joined {
            return Err(unlike("it is in another control group"));
        }
    }
    Ok(())
}

/// Where the groups of these controllers may be mounted.
fn mounts_of(controllers: &str) -> Vec<PathBuf> {
    let name = controllers.trim_start_matches("name=");
    let mount = Path::new("/sys/fs/cgroup");
    match name {
        "" => vec![mount.to_owned(), mount.join("unified")],
        name => vec![mount.join(name)],
    }
}

/// Where it may not, a process keeps its own.
fn take_priority(pid: i32) {
    // SAFETY: take no pointers.
    unsafe {
        let nice = libc::getpriority(libc::PRIO_PROCESS, pid as u32);
        libc::setpriority(libc::PRIO_PROCESS, 0, nice);
    }
    if let Ok(score) = text(pid, "oom_score_adj") {
        let _ = fs::write("/proc/self/oom_score_adj", score.trim());
    }
}

/// Enters the namespaces of `process`, and its root directory.
fn enter(pid: i32, process: &OwnedFd, root: &File) -> io::Result<()> {
    let link = |of: &str, name: &str| fs::read_link(format!("/proc/{of}/ns/{name}")).ok();
    let other = pid.to_string();
    let differs = |(name, _): &&(&str, i32)| link(&other, name) != link("self", name);
    let kinds = NAMESPACES.iter().filter(differs);
    let kinds = kinds.fold(0, |all, (_, flag)| all | flag);
    if kinds != 0 {
        // SAFETY: takes no pointers.
        check(i64::from(unsafe {
            libc::setns(process.as_raw_fd(), kinds)
        }))?;
    }
    let (ours, theirs) = (fs::metadata("/")?, root.metadata()?);
    if (ours.dev(), ours.ino()) != (theirs.dev(), theirs.ino()) {
        // SAFETY: takes no pointers.
        check(i64::from(unsafe { libc::fchdir(root.as_raw_fd()) }))?;
        // SAFETY: the string is live.
        check(i64::from(unsafe { libc::chroot(c".".as_ptr()) }))?;
    }
    Ok(())
}

/// Rights that are not among `all` cannot be had any more.
fn leave_out_rights(all: u64) {
    for right in (0..64).filter(|right| all >> right & 1 == 0) {
        // SAFETY: takes no pointers. The kernel knows fewer rights than that.
        unsafe { libc::prctl(libc::PR_CAPBSET_DROP, right, 0, 0, 0) };
    }
}

fn become_user(uid: u32, gid: u32, groups: &[u32]) -> io::Result<()> {
    // SAFETY: the list is live, and as long as is said.
    check(i64::from(unsafe {
        libc::setgroups(groups.len(), groups.as_ptr())
    }))?;
    // SAFETY: takes no pointers.
    check(i64::from(unsafe { libc::setresgid(gid, gid, gid) }))?;
    // SAFETY: takes no pointers.
    check(i64::from(unsafe { libc::setresuid(uid, uid, uid) })).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::process::kill;
    use crate::sys::ptrace::wait_for;
    use crate::sys::status::Status;
    use crate::sys::trial;

    #[test]
    fn a_process_becomes_like_another() {
        let mut model = std::process::Command::new("sleep");
        let mut model = model.arg("60").env("MOS_LIKENESS", "a=b").spawn().unwrap();
        let pid = model.id() as i32;
        // It becomes its program by and by.
        while !fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.starts_with(b"sleep"))
        {
            std::thread::yield_now();
        }
        limits::set_own(limits::RLIMIT_CORE, (0, 0)).unwrap();
        let like = trial::child(|| {
            let uid = effective_uid();
            let environment = take_on(pid, uid).unwrap();
            let variable = (OsString::from("MOS_LIKENESS"), OsString::from("a=b"));
            assert!(environment.contains(&variable));
            assert!(take_on(pid, uid + 1).is_err());
            0
        });
        let status = wait_for(like).unwrap();
        kill(pid, libc::SIGKILL).unwrap();
        model.wait().unwrap();
        assert_eq!(status, Status::Exited(0));
    }

    #[test]
    fn groups_are_found_in_both_versions() {
        let paths = |name| -> Vec<String> {
            let mounts = mounts_of(name).into_iter();
            mounts.map(|path| path.display().to_string()).collect()
        };
        assert_eq!(
            paths(""),
            ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(str::to_owned)
        );
        assert_eq!(paths("cpu,cpuacct"), ["/sys/fs/cgroup/cpu,cpuacct"]);
        assert_eq!(paths("name=systemd"), ["/sys/fs/cgroup/systemd"]);
    }
}
