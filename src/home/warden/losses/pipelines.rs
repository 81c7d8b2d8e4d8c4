//! Output whose reader cannot tell that a loss has cut it short.
//!
//! A shell ignores the status of a command that writes to a pipeline or a command substitution. Any
//! other parent is trusted to act on a status, but may then fail in such a place itself.

use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use super::command::{Command, is_shell};
use crate::home::warden::tree::{Tree, lineage};
use crate::sys::ids::{Fd, Pid};
use crate::sys::job::exit;
use crate::sys::{process, procfs, tracked};

/// The fd with which `pid` writes to a pipe that a shell of the job has made for its output.
/// `inherited` has the names of the pipes that the job was started with.
pub(super) fn unchecked_output(tree: &Tree, inherited: &[String], pid: Pid) -> Option<Fd> {
    let shells = lineage(pid).skip(1);
    let shells = Vec::from_iter(shells.take_while(|it| tree.is_alive(*it) && is_shell(*it)));
    let caller = lineage(pid)
        .nth(shells.len() + 1)
        .filter(|it| tree.is_alive(*it));
    if caller.is_some_and(|it| is_substituted(pid, it)) {
        return Some(Fd(1));
    }
    let outermost = *shells.last()?;
    // These come from the caller of the shells, or take the output of a whole script.
    let of_caller = caller.and_then(|it| procfs::fds(it.0).ok());
    let mut foreign = Vec::from_iter(of_caller.into_iter().flatten().map(|(_, name)| name));
    foreign.extend(
        [1, 2]
            .iter()
            .flat_map(|fd| procfs::descriptor(outermost.0, *fd)),
    );
    // A child that has just been forked may not have moved the pipe to fd 1 yet.
    let is_subshell = is_shell(pid);
    let is_output = |(fd, name): &(i32, String)| {
        let is_pipe = name.starts_with("pipe:");
        // ksh93 uses socket pairs.
        (*fd == 1 && (is_pipe || name.starts_with("socket:")) || is_subshell && is_pipe)
            && !inherited.contains(name)
            && !foreign.contains(name)
            && procfs::writes(pid.0, *fd).unwrap_or(false)
    };
    let mut fds = procfs::fds(pid.0).ok()?.into_iter();
    fds.find(is_output).map(|(fd, _)| Fd(fd))
}

/// Whether `parent` captures the output of `child`, as backticks do, with no sign that it checks the
/// status. Asking for `pipefail` is such a sign.
pub(super) fn may_ignore_status(parent: Pid, child: Pid) -> bool {
    let arguments = std::fs::read(format!("/proc/{child}/cmdline")).unwrap_or_default();
    let has_pipefail = String::from_utf8_lossy(&arguments).contains("pipefail");
    // A shell moves its output to another fd during a redirection.
    let mut outputs = procfs::fds(child.0).unwrap_or_default();
    outputs.retain(|(fd, name)| {
        *fd != 2 && name.starts_with("pipe:") && procfs::writes(child.0, *fd).unwrap_or(false)
    });
    let is_captured = |(fd, name): &(i32, String)| {
        outputs.iter().any(|it| it.1 == *name) && !procfs::writes(parent.0, *fd).unwrap_or(true)
    };
    is_substituted(child, parent)
        || !has_pipefail && procfs::fds(parent.0).is_ok_and(|it| it.iter().any(is_captured))
}

/// Whether `pid` writes to a `<(...)` of a bash that has since executed `reader` without a fork. bash
/// allocates those fds downwards from 63, far above the others.
fn is_substituted(pid: Pid, reader: Pid) -> bool {
    const LOWEST: i32 = 48;
    let name = |Pid(pid), fd| procfs::descriptor(pid, fd).ok();
    let is_inherited_input = |(flags, _)| flags as i32 & (libc::O_ACCMODE | libc::O_CLOEXEC) == 0;
    name(pid, 1).is_some_and(|it| it.starts_with("pipe:"))
        && name(reader, LOWEST - 1).is_none()
        && (LOWEST..64).any(|fd| {
            name(reader, fd) == name(pid, 1)
                && procfs::open_file(reader.0, fd).is_ok_and(is_inherited_input)
        })
}

/// An ancestor of a lost process that has unchecked output. It may yet handle the loss.
pub(crate) struct Writer {
    pub pid: Pid,
    pub name: String,
    pub command: Command,
    pidfd: OwnedFd,
    /// Keeps the reader from seeing the end of the output until the writer's status is known.
    pipe: Option<OwnedFd>,
    pipe_name: String,
    /// At the previous check.
    was_closed: bool,
}

impl Writer {
    pub(super) fn watch(pid: Pid, output: Fd, command: &Command) -> std::io::Result<Writer> {
        Ok(Writer {
            pid,
            name: procfs::comm(pid.0)?,
            command: command.clone(),
            pidfd: process::pidfd_open(pid.0)?,
            pipe: Some(tracked::copy_of_descriptor(pid.0, output.0)?),
            pipe_name: procfs::descriptor(pid.0, output.0)?,
            was_closed: false,
        })
    }

    /// Releases the pipe if the process has closed it and keeps running. That takes two checks,
    /// because many programs close their output just before they exit with a failure.
    pub(super) fn check_pipe(&mut self) {
        let Pid(pid) = self.pid;
        let is_output = |(fd, name): &(i32, String)| {
            *name == self.pipe_name && procfs::writes(pid, *fd).unwrap_or(true)
        };
        let is_closed = self.pipe.is_some()
            && procfs::fds(pid).is_ok_and(|it| !it.iter().any(is_output))
            && procfs::stat(procfs::living(pid)).is_ok_and(|it| !it.exiting);
        if std::mem::replace(&mut self.was_closed, is_closed) && is_closed {
            self.pipe = None;
        }
    }

    /// Becomes readable when the process has exited.
    pub(super) fn fd(&self) -> RawFd {
        self.pidfd.as_raw_fd()
    }

    /// Its wait status. Before Linux 6.15, that is unknown once it has been reaped.
    pub(crate) fn status(&self) -> Option<i32> {
        let zombie = procfs::stat(self.pid.0).ok().filter(procfs::Stat::is_over);
        exit::status_of(&self.pidfd).or(zombie.map(|it| it.exit_status))
    }
}
