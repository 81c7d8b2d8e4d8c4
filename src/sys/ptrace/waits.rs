//! What the kernel reports of children and traced threads.

use std::io;
use std::path::Path;

use super::seccomp_stop::deny_by_default;
use crate::sys::errno::{check, gone};
use crate::sys::status::Status;

/// The next report of any child or traced thread, without blocking; `None` when there is nothing to report (or no child).
pub fn wait_any() -> io::Result<Option<(i32, Status)>> {
    match wait_raw(-1, libc::WNOHANG) {
        Err(error) if error.raw_os_error() == Some(libc::ECHILD) => Ok(None),
        result => result,
    }
}

/// Like [`wait_any`] for one child; `ECHILD` when it is not ours (any more).
pub fn try_wait_for(pid: i32) -> io::Result<Option<Status>> {
    Ok(wait_raw(pid, libc::WNOHANG)?.map(|(_, status)| status))
}

/// Blocks until `pid` has something to report.
pub fn wait_for(pid: i32) -> io::Result<Status> {
    wait_raw(pid, 0)?.map(|(_, status)| status).ok_or_else(gone)
}

/// Blocks until any child or traced thread has something to report.
pub fn wait_for_any() -> io::Result<(i32, Status)> {
    wait_raw(-1, 0)?.ok_or_else(gone)
}

fn wait_raw(pid: i32, flags: i32) -> io::Result<Option<(i32, Status)>> {
    loop {
        let mut status = 0;
        // SAFETY: `status` is a live int.
        match check(i64::from(unsafe {
            libc::waitpid(pid, &raw mut status, libc::__WALL | flags)
        })) {
            Ok(0) => return Ok(None),
            Ok(who) => {
                let (who, status) = (who as i32, Status::decode(status));
                deny_by_default(who, status);
                return Ok(Some((who, status)));
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Blocks until there is something to report of any child or traced thread of the calling one. Gives which, if it is the end of another thread
/// of the process of `pid`.
pub fn ended_before(pid: i32) -> io::Result<Option<i32>> {
    let flags = libc::WEXITED | libc::WSTOPPED | libc::WNOWAIT | libc::__WNOTHREAD;
    let info = report(libc::P_ALL, 0, flags)?;
    // SAFETY: `waitid` has filled the child's fields.
    let who = unsafe { info.si_pid() };
    let ends = [libc::CLD_EXITED, libc::CLD_KILLED, libc::CLD_DUMPED];
    let is_other = who != pid && ends.contains(&info.si_code);
    let is_ours = || Path::new(&format!("/proc/{pid}/task/{who}")).exists();
    Ok((is_other && is_ours()).then_some(who))
}

/// Blocks until `pid` stops. When it ends instead, answers `ESRCH` and leaves its end to be reported by another wait.
pub fn wait_stop(pid: i32) -> io::Result<Status> {
    let status = wait_stopped(pid, 0)?.ok_or_else(gone)?;
    deny_by_default(pid, status);
    Ok(status)
}

/// Whether [`wait_stop`] would answer at once; `ESRCH` when the process has ended.
pub fn stop_is_there(pid: i32) -> io::Result<bool> {
    Ok(wait_stopped(pid, libc::WNOHANG | libc::WNOWAIT)?.is_some())
}

pub(super) fn wait_stopped(pid: i32, flags: i32) -> io::Result<Option<Status>> {
    let info = match report(libc::P_PID, pid, libc::WSTOPPED | flags) {
        Err(error) if error.raw_os_error() == Some(libc::ECHILD) => return Err(gone()),
        info => info?,
    };
    // SAFETY: `waitid` has filled the child's fields, or left zeros.
    let (who, code) = unsafe { (info.si_pid(), info.si_status()) };
    Ok((who != 0).then(|| Status::decode((code << 8) | 0x7f)))
}

/// The wait status of a zombie that this process traces or has as a child. It stays a zombie.
pub(super) fn zombie_status(pid: i32) -> Option<i32> {
    let flags = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
    let info = report(libc::P_PID, pid, flags).ok()?;
    // SAFETY: `waitid` has filled the child's fields, or left zeros.
    let code = unsafe { info.si_status() };
    match info.si_code {
        libc::CLD_EXITED => Some(code << 8),
        libc::CLD_KILLED | libc::CLD_DUMPED => Some(code),
        _ => None,
    }
}

/// What `waitid` tells; zeros if that is nothing.
fn report(kind: libc::idtype_t, pid: i32, flags: i32) -> io::Result<libc::siginfo_t> {
    loop {
        // SAFETY: all-zero is a valid `siginfo_t`.
        let mut info: libc::siginfo_t = unsafe { std::mem::zeroed() };
        // SAFETY: `info` is live and writable.
        let result = unsafe { libc::waitid(kind, pid as u32, &raw mut info, libc::__WALL | flags) };
        match check(i64::from(result)) {
            Ok(_) => return Ok(info),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
