//! Proves that a command is deadlocked.
//!
//! Every thread must wait, without a timeout, for a child, or for a futex, pipe or socket that only
//! the command can reach. No process may have a timer, or a handler for a signal that others may
//! send. Whatever cannot be examined counts as a way to continue.

use std::collections::HashSet;

use rustix::net::sockopt::{Timeout, socket_timeout};

use super::programs::is_build_tool;
use super::stall::State;
use crate::home::mover::inject::stubs;
use crate::home::warden::tree::children_of;
use crate::image::FileArea;
use crate::image::format::{areas, shared_anonymous};
use crate::sys::blocked::{self, Object};
use crate::sys::ids::Pid;
use crate::sys::ptrace::alarm;
use crate::sys::sharers::{self, Sharers, inode};
use crate::sys::stub::Snapshot;
use crate::sys::writers::MappedId;
use crate::sys::{abi, connections, procfs, tracked};

/// Signals that only the command's own activity raises. glibc uses 32 and 33 between threads.
const INTERNAL_SIGNALS: [i32; 11] = {
    use libc::{SIGABRT, SIGBUS, SIGCHLD, SIGFPE, SIGILL, SIGPIPE, SIGSEGV, SIGSYS, SIGTRAP};
    [
        SIGABRT, SIGBUS, SIGCHLD, SIGFPE, SIGILL, SIGPIPE, SIGSEGV, SIGSYS, SIGTRAP, 32, 33,
    ]
};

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

    /// The names of both ends of `fd`, if they belong to the command and it has no timeout.
    fn internal(&self, Pid(pid): Pid, fd: i32) -> Option<[String; 2]> {
        let name = procfs::descriptor(pid, fd).ok()?;
        if name.starts_with("pipe:") {
            let has_both = self.readable.contains(&name) && self.writable.contains(&name);
            return has_both.then(|| [name.clone(), name]);
        }
        let peer = connections::other_end(inode(&name)?).ok()?.0?;
        let peer = format!("socket:[{peer}]");
        let socket = tracked::copy_of_descriptor(pid, fd).ok()?;
        let timeouts = [Timeout::Recv, Timeout::Send].map(|it| socket_timeout(&socket, it));
        (timeouts == [Ok(None); 2] && self.writable.contains(&peer)).then_some([name, peer])
    }
}

/// What the threads of a command wait for.
#[derive(Default)]
pub(super) struct Waits {
    pids: Vec<Pid>,
    remote: Vec<Pid>,
    /// How often each thread has been scheduled.
    threads: Vec<(Pid, u64)>,
    endpoints: HashSet<String>,
    /// The shared memory that contains their futexes.
    memory: HashSet<MappedId>,
}

impl Waits {
    /// Returns `None` if the command may continue.
    pub(super) fn of(pids: &[Pid], inherited: &[String]) -> Option<Waits> {
        let endpoints = Endpoints::of(pids, inherited);
        let mut waits = Waits::default();
        for &pid in pids {
            let channels = channels(pid)?;
            waits.pids.push(pid);
            if !channels.is_empty() {
                waits.remote.push(pid);
            } else if may_get_signal(pid)? {
                return None;
            }
            for tid in procfs::threads(pid.0).ok()? {
                waits.threads.push((Pid(tid), procfs::turns(tid).ok()?));
                waits.add(pid, tid, &channels, &endpoints)?;
            }
        }
        Some(waits)
    }

    fn add(&mut self, pid: Pid, tid: i32, channels: &[i32], endpoints: &Endpoints) -> Option<()> {
        let (object, has_timeout) = blocked::on(pid.0, tid)?;
        match object {
            Object::Fds(fds) if fds.is_empty() => return None,
            Object::Fds(fds) if fds.iter().all(|fd| channels.contains(fd)) => {}
            _ if has_timeout => return None,
            Object::Child if children_of(pid).next().is_none() => return None,
            Object::Child | Object::PrivateFutex => {}
            Object::SharedFutex(address) => self.add_futex(pid, address)?,
            Object::Fds(fds) => {
                for fd in fds.into_iter().filter(|fd| !channels.contains(fd)) {
                    self.endpoints.extend(endpoints.internal(pid, fd)?);
                }
            }
        }
        Some(())
    }

    /// Returns `None` if another program could open the futex's memory by its name.
    fn add_futex(&mut self, Pid(pid): Pid, address: u64) -> Option<()> {
        let mut maps = procfs::maps(pid).ok()?.into_iter();
        let map = maps.find(|it| (it.start..it.end).contains(&address))?;
        if !map.shared || !self.memory.insert((map.dev, map.inode)) {
            return Some(());
        }
        let file = FileArea {
            path: map.name,
            offset: map.offset,
            dev: map.dev,
            inode: map.inode,
        };
        (areas::is_common(&file.path) && shared_anonymous::is_nameless(&file).ok()?).then_some(())
    }

    pub(super) fn state(&self) -> State {
        if !self.remote.is_empty() {
            State::Unknown(self.remote.clone())
        } else if self.endpoints.is_empty() && self.memory.is_empty() {
            // The lost process could not have ended any of these waits.
            State::MayContinue
        } else {
            State::Blocked(self.threads.clone())
        }
    }

    /// Completes the proof for a job with this many seccomp filters. It stops each process briefly.
    pub(super) fn is_deadlock(&self, filters: u32) -> bool {
        let is_inside = |it: Sharers| it.possible(filters).all(|pid| self.pids.contains(&pid));
        let has_not_run = |&(Pid(tid), count): &(Pid, u64)| {
            blocked::on(tid, tid).is_some() && procfs::turns(tid).is_ok_and(|it| it == count)
        };
        sharers::with_fd(|_, _, name| self.endpoints.contains(name)).is_ok_and(is_inside)
            && sharers::with_memory_fd(|id| self.memory.contains(&id)).is_ok_and(is_inside)
            && sharers::with_mapping(|it| self.memory.contains(&it.id)).is_ok_and(is_inside)
            && self.threads.iter().all(has_not_run)
            && self
                .pids
                .iter()
                .all(|it| has_alarm(*it, filters) == Some(false))
    }
}

/// Whether the process is stopped, has a POSIX timer, or is prepared for a signal from outside.
fn may_get_signal(pid: Pid) -> Option<bool> {
    let (stat, status) = (procfs::stat(pid.0).ok()?, procfs::status(pid.0).ok()?);
    let mut handlers = status.caught & !INTERNAL_SIGNALS.map(abi::bit).iter().sum::<u64>();
    // Interpreters always catch it, but only a job in the foreground can expect Ctrl-C.
    if stat.foreground != stat.pgrp {
        handlers &= !abi::bit(libc::SIGINT);
    }
    Some(
        handlers != 0 && !is_build_tool(pid)
            || matches!(stat.state, b'T' | b't')
            || !procfs::timers(pid.0).ok()?.is_empty(),
    )
}

/// Even without a handler, an alarm ends the process, and its parent may then continue.
fn has_alarm(Pid(pid): Pid, filters: u32) -> Option<bool> {
    let mut threads = procfs::threads(pid).ok()?.into_iter();
    let tid = threads.find(|tid| blocked::is_restartable(pid, *tid))?;
    // A filter of its own could kill it for the query.
    procfs::status(tid)
        .ok()
        .filter(|it| it.filters <= filters)?;
    alarm::is_armed(Pid(tid)).ok()
}

fn channels(Pid(pid): Pid) -> Option<Vec<i32>> {
    let Some(first) = stubs::deputy(pid).ok()? else {
        return Some(Vec::new());
    };
    let areas = areas::areas(pid).ok()?;
    let stubs = stubs::all(first, &areas).flat_map(|base| Snapshot::read(pid, base));
    Some(Vec::from_iter(stubs.map(|it| it.channel()))).filter(|it| !it.is_empty())
}
