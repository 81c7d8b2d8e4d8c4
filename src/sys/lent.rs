//! The right to trace (`CAP_SYS_PTRACE`), as root's mosd lends it to the wardens and movers of ordinary users where the kernel does not let
//! users trace their own processes (`kernel.yama.ptrace_scope`).
//!
//! It serves for just the processes that the kernel would let them trace otherwise. It is raised for single calls, for a process that can be
//! read without it (so it is the same user's, and has no more rights), and all threads of which have given up to gain rights
//! (`no_new_privs`, which lasts and is inherited): so it cannot become one that is more than its user meanwhile. A directory of `/proc` that
//! was opened before tells afterwards whether the number was that process's all the time.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};

use super::errno::{check, gone};
use super::process::uid;

const CAP_SYS_PTRACE: u64 = 19;
const LAST_CAP: u64 = 63;
/// Version 3 of the interface of capabilities.
const VERSION: u32 = 0x2008_0522;
/// Processes of which is remembered what they are.
const MOST_KNOWN: usize = 64;

/// The [`ptrace_scope`] at which a process may be traced by those that it has declared.
pub const DECLARED: u32 = 1;

/// Effective, permitted and inheritable capabilities: the lower words, then the higher ones.
type Sets = [u32; 6];

/// What the kernel does not let a process do to others of its user (`kernel.yama.ptrace_scope`); 0 where there is no such setting.
pub fn ptrace_scope() -> u32 {
    let text = fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope").unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}

/// Whether this process may trace all that its user may, by a right of its own.
pub fn may_trace() -> bool {
    sets().is_ok_and(|[effective, ..]| effective & bit() != 0)
}

/// Why no process here can be traced, and so none be moved by this one, in words; `None`: the kernel's setting allows it.
pub fn untraceable() -> Option<String> {
    let why = match ptrace_scope() {
        0 | DECLARED => return None,
        2 if may_trace() || is_held() => return None,
        2 => {
            "kernel.yama.ptrace_scope is 2 and mosd did not delegate CAP_SYS_PTRACE to this job: run \"mos check\" as its user"
        }
        _ => "kernel.yama.ptrace_scope is 3: see \"mos check\"",
    };
    Some(why.to_owned())
}

fn bit() -> u32 {
    1 << CAP_SYS_PTRACE
}

fn sets() -> io::Result<Sets> {
    let (header, mut sets) = ([VERSION, 0], [0; 6]);
    // SAFETY: both arrays have the layout and size that this version of the interface reads and writes.
    check(unsafe { libc::syscall(libc::SYS_capget, header.as_ptr(), sets.as_mut_ptr()) })?;
    // The kernel has the three words of each half together.
    Ok(sets)
}

fn set(effective: u32, permitted: u32) -> io::Result<()> {
    let (header, sets): (_, Sets) = ([VERSION, 0], [effective, permitted, permitted, 0, 0, 0]);
    // SAFETY: both arrays have the layout and size that this version of the interface reads.
    check(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), sets.as_ptr()) }).map(drop)
}

fn prctl(what: i32, a: u64, b: u64) -> io::Result<()> {
    // SAFETY: the operations used here take plain numbers.
    check(i64::from(unsafe { libc::prctl(what, a, b, 0u64, 0u64) })).map(drop)
}

/// Whether a user's own processes could not trace all that he starts, and this one of root's can lend them the right to.
pub fn is_wanted() -> bool {
    ptrace_scope() != 0 && may_trace()
}

/// Has this process of root's become a user's by `become_user`, with no right but this one, which programs that it executes keep. Others of that user
/// cannot look into those, having fewer rights.
///
/// # Errors
///
/// Those of `become_user`, and when this process may not trace itself. It must end then.
pub fn keep(become_user: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    for other in (0..=LAST_CAP).filter(|other| *other != CAP_SYS_PTRACE) {
        // Those beyond the kernel's last one are unknown to it.
        let _ = prctl(libc::PR_CAPBSET_DROP, other, 0);
    }
    prctl(libc::PR_SET_KEEPCAPS, 1, 0)?;
    become_user()?;
    set(0, bit())?;
    prctl(
        libc::PR_CAP_AMBIENT,
        libc::PR_CAP_AMBIENT_RAISE as u64,
        CAP_SYS_PTRACE,
    )?;
    super::process::set_no_new_privs()
}

/// Whether this process has the right lent. Lays it down until it is needed.
pub fn is_held() -> bool {
    static HELD: OnceLock<bool> = OnceLock::new();
    // Each transfer of memory asks. One of root's that becomes a user's later has it only in the programs that it executes.
    *HELD.get_or_init(|| {
        let held = || sets().is_ok_and(|[_, permitted, ..]| permitted & bit() != 0);
        uid() != 0 && held() && set(0, bit()).is_ok()
    })
}

/// The right is raised, for this thread alone.
struct Raised;

impl Raised {
    fn new() -> io::Result<Raised> {
        set(bit(), bit())?;
        Ok(Raised)
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        if set(0, bit()).is_err() {
            // Nothing may go on with it.
            super::process::exit_now(1);
        }
    }
}

/// A process that may be traced: its directory in `/proc`, which is of no other process when this one has ended.
struct Traceable(OwnedFd);

impl Traceable {
    /// Looks whether thread `tid` is of such a process.
    fn open(tid: i32) -> io::Result<Traceable> {
        let mut directory = OpenOptions::new();
        directory.read(true).custom_flags(libc::O_PATH);
        let known = Traceable(directory.open(format!("/proc/{tid}"))?.into());
        let mut before = Vec::new();
        loop {
            let mut threads = Vec::new();
            for entry in fs::read_dir(known.path("task"))? {
                threads.push(entry?.file_name());
            }
            // Those that come up later are made by these.
            if threads == before {
                break;
            }
            for thread in &threads {
                let status = known.path("task").join(thread).join("status");
                let status = fs::read_to_string(status)?;
                let word = status.lines().find_map(|l| l.strip_prefix("NoNewPrivs:"));
                if word.map(str::trim) != Some("1") {
                    return Err(io::Error::from_raw_os_error(libc::EPERM));
                }
            }
            before = threads;
        }
        known.check()?;
        Ok(known)
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}/{name}", self.0.as_raw_fd()))
    }

    /// It lives, and the kernel lets its user look into it.
    fn check(&self) -> io::Result<()> {
        fs::read_link(self.path("exe")).map(drop)
    }
}

/// Calls `act` with what is known of the process of thread `tid`.
fn with_known<T>(tid: i32, act: impl FnOnce(&Traceable) -> io::Result<T>) -> io::Result<T> {
    static KNOWN: Mutex<Option<HashMap<i32, Traceable>>> = Mutex::new(None);
    let mut all = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let all = all.get_or_insert_default();
    let stale = |known: &Traceable| known.check().is_err();
    if all.get(&tid).is_none_or(stale) {
        all.remove(&tid);
        let known = Traceable::open(tid).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => gone(),
            _ => error,
        })?;
        if all.len() >= MOST_KNOWN {
            all.clear();
        }
        all.insert(tid, known);
    }
    act(all.get(&tid).ok_or_else(gone)?)
}

/// Does something to thread `tid` for which its user needs the right to trace, by that right if it is lent to this process. `undo`: what is
/// to be done if it has met another process, as its number was given anew meanwhile.
///
/// # Errors
///
/// Those of `act`; `EPERM` for processes that are not to be traced, `ESRCH` when it has ended.
pub fn traces<T>(
    tid: i32,
    act: impl FnOnce() -> io::Result<T>,
    undo: impl FnOnce(T),
) -> io::Result<T> {
    if !is_held() {
        return act();
    }
    with_known(tid, |known| {
        let raised = Raised::new()?;
        let done = act();
        drop(raised);
        let done = done?;
        if known.check().is_err() {
            undo(done);
            return Err(gone());
        }
        Ok(done)
    })
}

/// The memory of a process, as a file. It stays that process's whatever becomes of its number.
pub fn memory(tid: i32, options: &OpenOptions) -> io::Result<File> {
    if !is_held() {
        return options.open(format!("/proc/{tid}/mem"));
    }
    with_known(tid, |known| {
        let raised = Raised::new()?;
        let file = options.open(known.path("mem"));
        drop(raised);
        file
    })
}
