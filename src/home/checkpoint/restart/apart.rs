//! Processes that cannot have their numbers on this node go on in a pid namespace of their own, together with their warden.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use super::attend::Attendant;
use super::preflight::warn;
use crate::home::checkpoint::saved::tree::Tree;
use crate::sys::credentials::Credentials;
use crate::sys::launch::NOT_STARTED;
use crate::sys::poll::{self, Interest};
use crate::sys::unix::{SIGCHLD, SignalFd};
use crate::sys::{namespace, numbers, process, procfs, unix};
use crate::wire::pid_counter::PidCounter;

/// How often the first process of the namespace looks whether it is alone.
const LOOK: Duration = Duration::from_millis(200);
/// Numbers that the warden, its mover and their threads may take while the processes are made.
const OURS: i32 = 300;

/// Their numbers must not be others' here, or not for long.
pub fn must_be_free(tree: &Tree) -> io::Result<()> {
    // Others need a mosd that has the capability. That of their own user namespace is of no use.
    if !(namespace::is_root() && Credentials::of(process::pid())?.may_restore()) {
        PidCounter::save()?.restore()?;
    }
    const SOON: Duration = Duration::from_secs(3);
    let pids = || tree.members.iter().map(|member| member.pid);
    let most = std::fs::read_to_string("/proc/sys/kernel/pid_max")?;
    let most: i32 = most.trim().parse().unwrap_or(i32::MAX);
    if let Some(pid) = pids().find(|pid| *pid >= most) {
        return Err(io::Error::other(format!(
            "cannot restore pid {pid}: kernel.pid_max is {most} on this node"
        )));
    }
    let until = Instant::now() + SOON;
    while let Some(pid) = pids().find(|pid| process::exists(*pid)) {
        if Instant::now() >= until {
            let by = procfs::comm(pid).unwrap_or_default();
            return Err(io::Error::other(format!(
                "cannot restore pid {pid}: it is in use by {by}"
            )));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Runs `restart` in a child in a new pid namespace.
pub fn start(tree: &Tree, restart: impl FnOnce() -> io::Result<i32>) -> io::Result<Attendant> {
    let (child, _until_then) = spawn(tree, Parent::Caller, restart)?;
    attendant(tree, child)
}

/// The parent of the processes that [`spawn`] creates.
#[derive(Clone, Copy)]
pub enum Parent {
    Caller,
    CallersParent,
}

impl Parent {
    fn fork(self, child: impl FnOnce() -> i32) -> io::Result<i32> {
        match self {
            Parent::Caller => process::fork(child),
            Parent::CallersParent => namespace::fork_sibling(child),
        }
    }
}

/// Creates a pid namespace, and a process in it that runs `restart` once the returned pipe is closed.
pub fn spawn(
    tree: &Tree,
    parent: Parent,
    restart: impl FnOnce() -> io::Result<i32>,
) -> io::Result<(i32, PipeWriter)> {
    // Root may lack the capability too, as in a container.
    let as_user = namespace::unshare(namespace::NEW_PID).is_err();
    if as_user {
        namespace::unshare_user()?;
        namespace::unshare(namespace::NEW_PID)?;
        if namespace::is_root() {
            warn(
                "without CAP_SYS_ADMIN, the job restarts in a user namespace, where it lacks root's privileges",
            );
        }
    }
    let (mut begins, until_then) = io::pipe()?;
    parent.fork(|| i32::from(adopt_orphans(&begins).is_err()))?;
    let mut until_then = Some(until_then);
    let inside = || {
        process::set_parent_death_signal(process::SIGKILL)?;
        until_then = None;
        begins.read_to_end(&mut Vec::new())?;
        drop(begins);
        namespace::mount_own_proc()?;
        process::number_next(gap(tree))?;
        if as_user {
            namespace::keep_choice_of_numbers()?;
        }
        restart()
    };
    let child = parent.fork(|| {
        inside().unwrap_or_else(|error: io::Error| {
            eprintln!("mosrun: {}", crate::sys::terminal::printable(&error));
            NOT_STARTED
        })
    })?;
    Ok((child, until_then.expect("only the child closes it")))
}

/// Prepares to wait for a `child` from [`spawn`].
pub fn attendant(tree: &Tree, child: i32) -> io::Result<Attendant> {
    let leads = tree.members[0].group == tree.members[0].pid;
    if leads {
        // Groups outside have no number there, so it could not tell whether its own has the terminal.
        process::lead_group(child)?;
    }
    Attendant::new(child, leads.then_some(child))
}

/// The first of [`OURS`] numbers that none of them has.
fn gap(tree: &Tree) -> i32 {
    let is_free = |from: &i32| {
        tree.members
            .iter()
            .all(|member| (member.pid - from).abs() > OURS)
    };
    (1..).map(|step| step * OURS).find(is_free).unwrap_or(OURS)
}

/// The life of the first process there. All others would end with it, so it is the last.
fn adopt_orphans(begins: &PipeReader) -> io::Result<()> {
    numbers::copy(begins.as_raw_fd(), 0, false)?;
    process::close_range(1, u32::MAX)?;
    io::stdin().read_to_end(&mut Vec::new())?;
    let mut ends = SignalFd::new(&[SIGCHLD])?;
    while process::exists(-1) {
        poll::wait(&[(ends.as_raw_fd(), Interest::Read)], Some(LOOK))?;
        while ends.take().is_some() {}
        while let Ok(Some(_)) = unix::reap(-1, false) {}
    }
    Ok(())
}
