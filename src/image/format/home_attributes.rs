//! What a process has at its home alone, so that no move carries it and a checkpoint must.

use std::io;
use std::os::unix::fs::MetadataExt;

use serde::{Deserialize, Serialize};

use crate::image::format::calls::Calls;
use crate::image::format::error::ImageError;
use crate::sys::inject::Injector;
use crate::sys::limits::{self, RLIMIT_NOFILE, RLIMIT_STACK};
use crate::sys::{abi, mem, mounts, process, procfs};

/// Limits that are saved even if inherited: the process may already exceed the default of the first two,
/// and the third differs for each job.
const ALWAYS_SAVED: [u32; 3] = [RLIMIT_NOFILE, RLIMIT_STACK, libc::RLIMIT_LOCKS];
const PR_SET_PDEATHSIG: u64 = 1;
const PR_GET_PDEATHSIG: u64 = 2;
const PR_SET_CHILD_SUBREAPER: u64 = 36;
const PR_GET_CHILD_SUBREAPER: u64 = 37;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// Soft and hard limit of its open files and stack, and of each other resource for which it has others than mosrun had.
    pub limits: Vec<(u32, (u64, u64))>,
    /// It adopts the orphans among its descendants.
    pub adopts: bool,
    /// The signal that it gets when its parent ends; 0: none.
    pub orphan_signal: u32,
    /// The target of `/proc/PID/exe`.
    pub executable: Option<String>,
}

/// That of a process that stands still, as a mover of its tree sees it. `has_parent`: that is saved with it.
///
/// # Errors
///
/// In words, when it would go on with rights that it has given up.
pub fn of(calls: &mut impl Calls, pid: i32, has_parent: bool) -> io::Result<Standing> {
    let [its, ours] = [procfs::living(pid), process::pid()];
    check_credentials(pid)?;
    let executable = std::fs::read_link(format!("/proc/{its}/exe")).ok();
    let (its, ours) = (limits::all(its)?, limits::all(ours)?);
    let is_own = |limit: &&(u32, _)| ALWAYS_SAVED.contains(&limit.0) || !ours.contains(limit);
    let mut ask = |what: u64| {
        let told = calls.call_out(abi::SYS_PRCTL, [what, 0, 0, 0, 0, 0], 1, 4);
        told.map(|(_, word)| mem::word32(&word, 0))
    };
    Ok(Standing {
        executable: executable.and_then(|path| path.into_os_string().into_string().ok()),
        limits: its.iter().filter(is_own).copied().collect(),
        adopts: ask(PR_GET_CHILD_SUBREAPER)? != 0,
        orphan_signal: if has_parent {
            ask(PR_GET_PDEATHSIG)?
        } else {
            0
        },
    })
}

/// # Errors
///
/// If a restart would give `pid` back a user ID or root directory that it has given up.
pub fn check_credentials(pid: i32) -> io::Result<()> {
    let [its, ours] = [procfs::living(pid), process::pid()];
    let root =
        |pid: i32| std::fs::metadata(format!("/proc/{pid}/root")).map(|it| (it.dev(), it.ino()));
    let same_root = root(its)? == root(ours)? || mounts::has_mirrored_root(its);
    if procfs::status(its)?.users != procfs::status(ours)?.users || !same_root {
        return Err(ImageError::ChangedCredentials(pid).into());
    }
    Ok(())
}

impl Standing {
    /// Has a process have it, as far as its hard limits allow. `room`: memory for what calls point to.
    pub(crate) fn set(&self, injector: &mut Injector, room: u64) -> io::Result<()> {
        let pid = injector.pid()?;
        let now = limits::all(pid)?;
        for (resource, (soft, hard)) in &self.limits {
            let Some((_, (_, most))) = now.iter().find(|(known, _)| known == resource) else {
                continue;
            };
            let both = [soft, hard].map(|limit| limit.min(most).to_le_bytes());
            mem::write_all(pid, room, &both.concat())?;
            injector.call(abi::SYS_SETRLIMIT, [(*resource).into(), room, 0, 0, 0, 0])?;
        }
        let words = [
            (PR_SET_CHILD_SUBREAPER, self.adopts.into()),
            (PR_SET_PDEATHSIG, self.orphan_signal.into()),
        ];
        for (what, value) in words.into_iter().filter(|(_, value)| *value != 0) {
            injector.call(abi::SYS_PRCTL, [what, value, 0, 0, 0, 0])?;
        }
        Ok(())
    }
}
