//! The name that a program has in the usage history.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::home::warden::exec::arguments;
use crate::home::warden::placement::scripts::is_shell;
use crate::sys::ids::Pid;
use crate::sys::mem;
use crate::sys::seccomp::Notification;

const PATH_MAX: usize = 4096;

/// The absolute path of the file that an execve(2) names.
pub fn program_of(call: &Notification) -> Option<Vec<u8>> {
    let name = mem::read_string(call.pid, call.args[0], PATH_MAX).ok()?;
    absolute_path(Pid(call.pid), name)
}

/// The program's name in the usage history, or `None` if the `execve` will fail. A shell that runs a
/// script has the script's name.
pub(super) fn name(call: &Notification) -> Option<Vec<u8>> {
    let path = mem::read_string(call.pid, call.args[0], PATH_MAX).ok()?;
    // `execvp` tries each directory of PATH in turn.
    if !may_execute(Pid(call.pid), Path::new(OsStr::from_bytes(&path))) {
        return None;
    }
    let script = is_shell(&path).then(|| script(call)).flatten();
    absolute_path(Pid(call.pid), script.unwrap_or(path))
}

/// Returns false if `path` is known not to be an executable file for process `pid`.
fn may_execute(pid: Pid, path: &Path) -> bool {
    // These would resolve to the warden's own files.
    if path.starts_with("/proc") || path.starts_with("/dev/fd") {
        return true;
    }
    let (base, rest) = path
        .strip_prefix("/")
        .map_or(("cwd", path), |rest| ("root", rest));
    let base = PathBuf::from(format!("/proc/{pid}/{base}"));
    match base.join(rest).metadata() {
        Ok(file) => file.is_file() && file.mode() & 0o111 != 0,
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied && !base.exists(),
    }
}

fn absolute_path(pid: Pid, name: Vec<u8>) -> Option<Vec<u8>> {
    if name.starts_with(b"/") {
        return Some(name);
    }
    let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
    let path = directory.join(OsString::from_vec(name));
    Some(path.into_os_string().into_vec())
}

/// The first argument, unless that is an option.
fn script(call: &Notification) -> Option<Vec<u8>> {
    let first = arguments(call, PATH_MAX).next()?.ok()?;
    let is_name = first.first().is_some_and(|byte| !b"-+".contains(byte));
    is_name.then_some(first)
}
