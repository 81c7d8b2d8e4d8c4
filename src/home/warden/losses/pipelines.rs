//! Output whose reader cannot tell that a loss has cut it short.
//!
//! A shell ignores the status of a command that writes to a pipeline or a command substitution. Any
//! other parent is trusted to act on a status, but may then fail in such a place itself.

use std::ops::Range;

use super::programs::is_shell;
use crate::home::warden::tree::{Tree, lineage};
use crate::sys::ids::{Fd, Pid};
use crate::sys::{procfs, tracked};

/// bash allocates the fds of `<(...)` and `>(...)` downwards from 63, far above the others.
const SUBSTITUTIONS: Range<i32> = 48..64;

/// `pid`, followed by those of its ancestors that can be inspected. Any other can be neither examined
/// nor watched, so it is taken to pass on its output and the failure of its child.
pub(super) fn visible_lineage(pid: Pid) -> impl Iterator<Item = Pid> {
    lineage(pid).filter(move |it| *it == pid || !tracked::is_concealed(it.0))
}

/// The fd with which `pid` writes to a pipe that a shell of the job has made for its output.
/// `inherited` has the names of the pipes that the job was started with.
pub(super) fn unchecked_output(tree: &Tree, inherited: &[String], pid: Pid) -> Option<Fd> {
    let shells = visible_lineage(pid).skip(1);
    let shells = Vec::from_iter(shells.take_while(|it| tree.is_alive(*it) && is_shell(*it)));
    let caller = visible_lineage(pid)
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
    // As in `tool 2>&1 >file | tee log`. The shell does check the status of a command that only shares
    // its errors' pipe, or that has `2> >(...)`.
    let is_own_errors = |name: &String| {
        let has = |Pid(pid), fd| procfs::descriptor(pid, fd).is_ok_and(|it| it == *name);
        !has(shells[0], 1)
            && !has(shells[0], 2)
            && !SUBSTITUTIONS.into_iter().any(|fd| has(pid, fd))
    };
    let is_output = |(fd, name): &(i32, String)| {
        let is_pipe = name.starts_with("pipe:");
        // ksh93 uses socket pairs.
        (*fd == 1 && (is_pipe || name.starts_with("socket:"))
            || is_pipe && (is_subshell || *fd == 2 && is_own_errors(name)))
            && !inherited.contains(name)
            && !foreign.contains(name)
            && procfs::writes(pid.0, *fd).unwrap_or(false)
    };
    let mut fds = procfs::fds(pid.0).ok()?.into_iter();
    fds.find(is_output).map(|(fd, _)| Fd(fd))
}

/// The fd with which `child` writes to a pipe that `parent` only reads, unlike that of a jobserver.
pub(super) fn captured_output(parent: Pid, child: Pid) -> Option<Fd> {
    let pipes = |Pid(pid), is_output| {
        let mut fds = procfs::fds(pid).unwrap_or_default();
        fds.retain(|(fd, name)| {
            name.starts_with("pipe:") && procfs::writes(pid, *fd).is_ok_and(|it| it == is_output)
        });
        fds
    };
    let (inputs, outputs) = (pipes(parent, false), pipes(parent, true));
    // A shell moves its output to another fd during a redirection.
    let is_captured = |(_, name): &(i32, String)| {
        inputs.iter().any(|it| it.1 == *name) && !outputs.iter().any(|it| it.1 == *name)
    };
    pipes(child, true)
        .into_iter()
        .find(is_captured)
        .map(|it| Fd(it.0))
}

/// Those of the standard output and error of `writer` that are pipes to any of `readers`.
pub(super) fn outputs_read_by(Pid(writer): Pid, readers: &[Pid]) -> Vec<Fd> {
    let is_read = |pipe: &String| {
        readers.iter().any(|&Pid(pid)| {
            let mut fds = procfs::fds(pid).into_iter().flatten();
            fds.any(|(fd, name)| name == *pipe && procfs::writes(pid, fd).is_ok_and(|it| !it))
        })
    };
    let mut outputs = vec![Fd(1), Fd(2)];
    outputs.retain(|&Fd(fd)| {
        procfs::descriptor(writer, fd).is_ok_and(|it| it.starts_with("pipe:") && is_read(&it))
    });
    outputs
}

/// Whether `pid` writes to a `<(...)` of a bash that has since executed `reader` without a fork.
fn is_substituted(pid: Pid, reader: Pid) -> bool {
    let name = |Pid(pid), fd| procfs::descriptor(pid, fd).ok();
    let is_inherited_input = |(flags, _)| flags as i32 & (libc::O_ACCMODE | libc::O_CLOEXEC) == 0;
    name(pid, 1).is_some_and(|it| it.starts_with("pipe:"))
        && name(reader, SUBSTITUTIONS.start - 1).is_none()
        && SUBSTITUTIONS.into_iter().any(|fd| {
            name(reader, fd) == name(pid, 1)
                && procfs::open_file(reader.0, fd).is_ok_and(is_inherited_input)
        })
}
