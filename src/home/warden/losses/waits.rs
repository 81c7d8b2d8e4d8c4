//! Finds out from `/proc` what the threads of a command are waiting for.

use std::collections::HashSet;

use super::command::is_shell;
use super::stall::{Member, Thread, Wait};
use crate::home::mover::inject::stubs;
use crate::home::warden::fs::exclusive::inode;
use crate::image::format::areas;
use crate::sys::blocked::{self, Object};
use crate::sys::ids::Pid;
use crate::sys::stub::Snapshot;
use crate::sys::{abi, connections, procfs};

/// The pipes and sockets of a command, by their names in `/proc`.
#[derive(Default)]
struct Endpoints {
    readable: HashSet<String>,
    writable: HashSet<String>,
}

impl Endpoints {
    fn of(pids: &[Pid], inherited: &[String]) -> Endpoints {
        let mut all = Endpoints::default();
        for Pid(pid) in pids {
            for (fd, name) in procfs::fds(*pid).unwrap_or_default() {
                if inode(&name).is_some() && !inherited.contains(&name) {
                    match procfs::writes(*pid, fd).unwrap_or(false) {
                        true => all.writable.insert(name),
                        false => all.readable.insert(name),
                    };
                }
            }
        }
        all
    }

    /// Whether both ends belong to the command.
    fn is_internal(&self, name: &str) -> bool {
        let peer = || connections::other_end(inode(name)?).ok()?.0;
        match name.split_once(':') {
            Some(("pipe", _)) => self.readable.contains(name) && self.writable.contains(name),
            Some(("socket", _)) => {
                peer().is_some_and(|it| self.writable.contains(&format!("socket:[{it}]")))
            }
            _ => name == "anon_inode:[eventfd]",
        }
    }
}

/// Returns `None` if a process cannot be examined.
pub(super) fn examine(pids: &[Pid], inherited: &[String]) -> Option<Vec<Member>> {
    let endpoints = Endpoints::of(pids, inherited);
    pids.iter().map(|pid| member(*pid, &endpoints)).collect()
}

fn member(pid: Pid, endpoints: &Endpoints) -> Option<Member> {
    let (stat, channels) = (procfs::stat(pid.0).ok()?, channels(pid)?);
    let thread = |tid| Thread {
        tid: Pid(tid),
        wait: wait(pid, tid, &channels, endpoints).unwrap_or(Wait::Outside),
        wakeups: procfs::turns(tid).unwrap_or(0),
    };
    // bash catches all fatal signals for a trap on EXIT.
    let has_alarm = procfs::status(pid.0).ok()?.caught & abi::bit(libc::SIGALRM) != 0
        && !is_shell(pid)
        || procfs::timers(pid.0).is_ok_and(|it| !it.is_empty());
    Some(Member {
        pid,
        parent: Pid(stat.ppid),
        awaits_signal: has_alarm || matches!(stat.state, b'T' | b't'),
        threads: procfs::threads(pid.0)
            .ok()?
            .into_iter()
            .map(thread)
            .collect(),
    })
}

fn channels(Pid(pid): Pid) -> Option<Vec<i32>> {
    let Some(first) = stubs::deputy(pid).ok()? else {
        return Some(Vec::new());
    };
    let areas = areas::areas(pid).ok()?;
    let stubs = stubs::all(first, &areas).flat_map(|base| Snapshot::read(pid, base));
    Some(stubs.map(|it| it.channel()).collect())
}

fn wait(Pid(pid): Pid, tid: i32, channels: &[i32], endpoints: &Endpoints) -> Option<Wait> {
    let (object, has_timeout) = blocked::on(pid, tid)?;
    let name = |fd: &i32| procfs::descriptor(pid, *fd).unwrap_or_default();
    let is_internal = |fd| channels.contains(fd) || endpoints.is_internal(&name(fd));
    Some(match &object {
        Object::Child => Wait::Child,
        // Only a UNIX domain socket has this information.
        Object::Connection(fd) => {
            connections::other_end(inode(&name(fd))?).ok()?;
            Wait::LocalClient
        }
        Object::Fds(fds) if fds.is_empty() || !fds.iter().all(is_internal) => Wait::Outside,
        Object::Fds(fds) if fds.iter().all(|fd| channels.contains(fd)) => Wait::Remote,
        Object::SharedFutex if has_timeout => Wait::TimedLock,
        _ if has_timeout => Wait::Timed,
        _ => Wait::Inside,
    })
}
