//! Runs MPI launchers and build tools through `mos-tool`, which adds their defaults for a cluster.
//!
//! The execve(2) itself is not changed, because its arguments may be in a `vfork` parent's memory.
//! Instead, the new program executes `mos-tool` before its first instruction. If that fails, the
//! program runs as it is.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::Execs;
use super::arguments::arguments;
use super::inject::vdso_padding;
use crate::home::interruptible;
use crate::home::program::{TOOL_WRAPPER, Tool, WORKERS};
use crate::home::warden::link::Notifications;
use crate::image::format::areas;
use crate::migrate::tracee;
use crate::sys::ids::Pid;
use crate::sys::ptrace::{Running, Stopped, TRACEEXEC};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::status::{EVENT_EXEC, Status};
use crate::sys::{abi, errand, mem};

const PATH_MAX: usize = 4096;
const WORD: u64 = 8;

/// An execve(2) of a [`Tool`].
pub(crate) struct ToolExec {
    pub(crate) tool: Tool,
    /// Whether it runs under `mosrun --workers`.
    pub(crate) has_workers: bool,
    path: PathBuf,
    /// This binary.
    wrapper: PathBuf,
}

impl ToolExec {
    pub(crate) fn of(call: &Notification) -> Option<ToolExec> {
        let name = mem::read_string(call.pid, call.args[0], PATH_MAX).ok()?;
        let name = Path::new(OsStr::from_bytes(&name));
        let tool = Tool::run_by(name, || short_arguments(call).unwrap_or_default())?;
        let has_workers = has_variable(call, WORKERS);
        if tool != Tool::Mpirun && !has_workers {
            return None;
        }
        let proc = PathBuf::from(format!("/proc/{}", call.pid));
        let for_caller = |path: &Path| match path.strip_prefix("/") {
            Ok(relative) => proc.join("root").join(relative),
            Err(_) => proc.join("cwd").join(path),
        };
        let inode = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
        let wrapper = own_path()?;
        let wrapper_inode = inode(&wrapper)?;
        // mosrun and the wrapper have added the defaults already.
        let is_wanted = inode(&proc.join("exe"))? != wrapper_inode
            && inode(&for_caller(&wrapper))? == wrapper_inode
            && is_ordinary_binary(&for_caller(name));
        is_wanted.then(|| ToolExec {
            tool,
            has_workers,
            path: Path::new(".").join(name),
            wrapper,
        })
    }

    /// Makes a task in its exec stop execute the wrapper with the same arguments and environment.
    fn redirect(&self, task: &Stopped) -> io::Result<()> {
        let (pid, regs) = (task.pid(), task.regs()?);
        let argc = mem::read_word(pid, regs.rsp)?;
        let arguments = mem::read_vec(pid, regs.rsp + WORD, ((argc + 1) * WORD) as usize)?;
        let envp = regs.rsp + (argc + 2) * WORD;
        let mut top = regs.rsp;
        let mut push = |parts: &[&[u8]]| {
            let bytes = parts.concat();
            top -= (bytes.len() as u64).next_multiple_of(WORD);
            mem::write_all(pid, top, &bytes).map(|()| top)
        };
        let wrapper = push(&[self.wrapper.as_os_str().as_bytes(), b"\0"])?;
        let name = push(&[TOOL_WRAPPER.as_bytes(), b"\0"])?;
        let path = push(&[self.path.as_os_str().as_bytes(), b"\0"])?;
        let argv = push(&[&name.to_le_bytes(), &path.to_le_bytes(), &arguments])?;
        let mask = task.sigmask()?;
        let mask_at = push(&[&mask.to_le_bytes()])?;
        let set_mask = [abi::SIG_SETMASK, mask_at, 0, WORD, 0, 0];
        let execute = [abi::AT_FDCWD as u64, wrapper, argv, envp, 0, 0];
        let calls = [
            // The code blocks all signals first, and the wrapper would inherit that mask.
            (abi::SYS_RT_SIGPROCMASK, set_mask),
            // Unlike execve(2), this is not notified, so the wrapper stays at home.
            (abi::SYS_EXECVEAT, execute),
        ];
        let code = errand::code(&regs, mask, &calls);
        let code_at = vdso_padding(&areas::areas(pid)?)
            .ok_or_else(|| io::Error::other("its vDSO has no free space"))?;
        mem::ProcMem::open(pid)?.write_all(code_at, &code)?;
        task.set_regs(&regs.at(code_at))
    }
}

impl Execs {
    /// Answers `call` and waits for its end. The program then runs at home, even if a host expects it.
    pub(crate) fn wrap(
        &mut self,
        exec: &ToolExec,
        call: &Notification,
        listener: &Notifications,
    ) -> io::Result<()> {
        let pid = call.pid;
        let traced = match self.pending.remove(&Pid(pid)) {
            Some(_) => Ok(()),
            None => Running::seize(pid, TRACEEXEC).map(drop),
        };
        listener.reply(call, Response::Continue);
        traced?;
        // A failed execve(2) causes no stop of its own.
        tracee::interrupt(pid)?;
        let status = tracee::wait(pid)?;
        let task = Stopped::known(pid);
        match status {
            Status::Event(EVENT_EXEC, _) => exec.redirect(&task).and(task.detach(0)),
            Status::SignalStop(signo) => task.detach(signo),
            _ => interruptible::on_stop(pid).and(task.detach(0)),
        }
    }
}

/// The path of this binary, or of the one that has replaced it in an upgrade.
fn own_path() -> Option<PathBuf> {
    let path = std::env::current_exe().ok()?;
    let path = path.as_os_str().as_bytes();
    Some(OsStr::from_bytes(path.strip_suffix(b" (deleted)").unwrap_or(path)).into())
}

/// A script is not wrapped, but the binary that it runs is. Tracing would disable set-ID bits.
fn is_ordinary_binary(path: &Path) -> bool {
    let mut magic = [0; 5];
    fs::metadata(path).is_ok_and(|it| it.is_file() && it.mode() & 0o6100 == 0o100)
        && File::open(path).is_ok_and(|mut file| file.read_exact(&mut magic).is_ok())
        && magic == *b"\x7fELF\x02"
}

/// The arguments of an execve(2), without the program's name, unless they are many or long.
fn short_arguments(call: &Notification) -> Option<Vec<OsString>> {
    const MAX_COUNT: usize = 5;
    const MAX_LENGTH: usize = 64;
    let first = arguments(call, MAX_LENGTH).take(MAX_COUNT + 1);
    let first: Vec<_> = first
        .map(|it| it.ok().map(OsString::from_vec))
        .collect::<Option<_>>()?;
    (first.len() <= MAX_COUNT).then_some(first)
}

/// Whether the environment that an execve(2) passes has this variable.
fn has_variable(call: &Notification, name: &str) -> bool {
    let prefix = format!("{name}=").into_bytes();
    (call.args[2]..u64::MAX)
        .step_by(WORD as usize)
        .map_while(|address| mem::read_word(call.pid, address).ok())
        .take_while(|entry| *entry != 0)
        .any(|entry| mem::read_vec(call.pid, entry, prefix.len()).is_ok_and(|it| it == prefix))
}
