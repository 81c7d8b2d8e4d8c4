//! What the processes that are saved together are to each other.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;

use crate::config::Paths;
use crate::home::checkpoint::saved::tree::Member;
use crate::sys::credentials::Credentials;
use crate::sys::{probe, process, procfs, socket};
use crate::wire::client::Client;

/// By which a program has a checkpoint taken.
const ASKS: &str = "mosmigrate";

/// Whether a process is the tool by which one of them has asked for this checkpoint: where they go on it has done so.
pub fn asks(pid: i32) -> bool {
    let name = |pid: i32| {
        let file = std::fs::metadata(format!("/proc/{pid}/exe")).ok()?;
        Some((file.dev(), file.ino()))
    };
    let tool = || procfs::comm(pid).is_ok_and(|comm| comm == ASKS);
    tool() && name(pid).is_some() && name(pid) == name(process::pid())
}

/// `top`, `others` and the descendants of both, parents before their children.
pub(super) fn family(top: i32, others: BTreeSet<i32>) -> Vec<i32> {
    let (mut found, mut seen, mut next) = (Vec::new(), BTreeSet::new(), 0);
    let is_orphan = |pid: &&i32| procfs::stat(**pid).is_ok_and(|it| !others.contains(&it.ppid));
    // The last pass finds those that were orphaned meanwhile.
    for &root in [&top]
        .into_iter()
        .chain(others.iter().filter(is_orphan))
        .chain(&others)
    {
        if seen.insert(root) && (root == top || procfs::stat(root).is_ok()) {
            found.push(root);
        }
        while let Some(&pid) = found.get(next) {
            let children = procfs::children(pid).unwrap_or_default();
            found.extend(children.into_iter().filter(|child| seen.insert(*child)));
            next += 1;
        }
    }
    found
}

/// Its parent, group and session.
pub fn kin(pid: i32, family: &[i32]) -> io::Result<Member> {
    let stat = procfs::stat(pid)?;
    Ok(Member {
        pid,
        parent: Some(stat.ppid)
            .filter(|parent| pid != family[0] && family.contains(parent))
            .unwrap_or(0),
        group: stat.pgrp,
        session: stat.session,
        foreground: stat.foreground,
        ..Member::default()
    })
}

/// One that has ended, or will have; `None`: nobody will ask for its end.
pub fn ended(pid: i32, family: &[i32]) -> Option<Member> {
    let status = match asks(pid) {
        true => 0,
        false => procfs::stat(pid).ok()?.exit_status,
    };
    let kin = kin(pid, family).ok().filter(|kin| kin.parent != 0)?;
    Some(Member {
        ended: Some(status),
        ..kin
    })
}

/// Whether `pid` has children other than a mosmigrate that requests the checkpoint.
pub fn has_children(pid: i32) -> bool {
    procfs::children(pid).is_ok_and(|children| children.into_iter().any(|child| !asks(child)))
}

/// The mosd that a restart will use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mosd {
    Running,
    /// This user has yet to start it.
    New,
}

/// Whether this process could give the processes of a tree their PIDs back.
pub(crate) fn can_restore_pids(mosd: Mosd) -> bool {
    let may_restore = |pid| Credentials::of(pid).map(|it| it.may_restore());
    let mosd_may_restore = || {
        let mosd = Client::connect(&Paths::from_env()).and_then(|it| socket::peer(&it));
        mosd.is_ok_and(|mosd| may_restore(mosd.pid).unwrap_or(mosd.uid == 0))
    };
    may_restore(process::pid()).unwrap_or(false)
        || mosd == Mosd::Running && mosd_may_restore()
        || probe::can_create_pid_namespace()
}

/// The warning to print if this node could not give processes their PIDs back.
pub fn restart_warning() -> Option<String> {
    let warning = "this checkpoint cannot be restarted on this node until mosd runs as root \
                   or user and PID namespaces are permitted: see \"mos check\"";
    (!can_restore_pids(Mosd::Running)).then(|| warning.to_owned())
}
