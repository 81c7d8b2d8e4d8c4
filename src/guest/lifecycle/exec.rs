//! `execve`. The home kernel executes the program, which then runs at home, replaces the guest in
//! place, or is brought here by a mover.

use std::io;

use crate::config::Optimization;
use crate::guest::host::Syscall;
use crate::guest::lifecycle::loader::load_program;
use crate::guest::lifecycle::start::{StartAt, StartFrom, start_threads};
use crate::guest::mm::Memory;
use crate::guest::task::{Action, Current, Ending, ExecBy, FileStat, Task, ThreadIndex, batched};
use crate::guest::{Guest, forward};
use crate::image::restore::successor::{self, actions_after};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::listed::Given;
use crate::migrate::deputy::mirror::mirrored_all;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::{self, GuestMemory, Plan};
use crate::wire::ctl::SUCCESSOR_AT;
use crate::wire::warden;

const PATH_MAX: usize = 4096;
const EXECUTE_BITS: u32 = 0o111;
/// Tracing would drop the privileges of programs with either of these.
const SET_ID_BITS: u32 = 0o6000;
const CAPABILITIES: &[u8] = b"security.capability\0";

impl Guest {
    pub(in crate::guest) fn exec(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
    ) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        if self.mm.release_unmapped(current)? {
            // The lease must end before the new program starts, but last if the syscall fails.
            return Ok(Action::GoHome(
                "calls exec with a leased copy of a mapped file",
            ));
        }
        let plan = syscall::plan_exec(
            call.nr,
            call.args,
            &current.memory(),
            &forward::home_layout(current, call),
        );
        if matches!(plan, Plan::Forward(_)) {
            // The kernel reads the robust list, and a warden that waits for the exec serves no page fault.
            self.mm.unstash(current)?;
            self.ipc.mailboxes().park_for_exec(current)?;
            self.cpu.report_children(current)?;
            if current.thread_mut().exec_by().is_none() {
                *current.thread_mut().exec_by() = announce(current, call, &self.mm)?;
                current.collect_signals()?;
            }
            if *current.thread_mut().exec_by() != Some(ExecBy::Warden) {
                self.cpu.report_final(current)?;
            }
            // The new program inherits the deputy's mask.
            current.sync_mask()?;
            current.collect_signals()?;
        }
        Ok(Action::execute(plan))
    }

    /// Replaces the guest with the program that home describes in `len` bytes. On failure that runs
    /// at home.
    pub(in crate::guest) fn exec_in_place(&mut self, call: &Syscall, len: u64) {
        if let Err(error) = self.try_exec_in_place(call, len)
            && !self.task.has_ended()
        {
            let pid = self.task.home_pid();
            log::info!("process {pid} called exec; the new program runs at home: {error}");
            self.task.end(Ending::HomeGone);
        }
    }

    fn try_exec_in_place(&mut self, call: &Syscall, len: u64) -> io::Result<()> {
        let (stub, current) = (self.task.stub(), &mut self.task.first());
        let actions = mirrored_all(&actions_after(&current.program().actions), stub);
        let description = current
            .deputy()
            .set_actions_and_read(&actions, (stub + SUCCESSOR_AT, len))?;
        let (task, files) = load_program(
            current,
            call,
            self.mm.cache(),
            &successor::read(&description)?,
        )?;
        let next = Guest::assemble(task, self.ipc.on_exec(), StartFrom::Exec(self, files));
        std::mem::replace(self, next).fs.on_program_end();
        self.protect_start()?;
        start_threads(&mut self.task, StartAt::Entry)
    }
}

/// Whether the local process can be cleared for another program.
pub(super) fn is_replaceable(task: &Task, mm: &Memory) -> bool {
    let fds = task.fds();
    task.host().minimal_elf().is_some()
        && task.is_single_threaded()
        && !task.migration().has_begun()
        && !mm.is_in_post_copy()
        && task.may_bypass_gate()
        && !task.image().seat.private
        && !task.program().code_is_fixed
        && !fds.has_procfs()
        && fds.mail_fds().next().is_none()
        && fds.shared_memory().is_empty()
}

/// Has home intercept the new program, if it is to start on this node.
fn announce(current: &mut Current, call: &Syscall, mm: &Memory) -> io::Result<Option<ExecBy>> {
    if !current.keeps_programs()? && current.deputy().call_warden(warden::KeepsNode)? != Ok(true) {
        return Ok(None);
    }
    let Some(path) = program_path(current, call) else {
        return Ok(None);
    };
    let Some(size) = traceable_size(current.deputy(), &path)? else {
        return Ok(None);
    };
    let in_place = Optimization::ExecInPlace.is_enabled()
        && current.thread().home_tid() == current.home_pid()
        && size <= successor::LONGEST
        && is_replaceable(current, mm);
    let request = warden::ExecInPlace(current.thread().channel_fd(), true);
    if in_place && current.deputy().call_warden(request)?.is_ok() {
        return Ok(Some(ExecBy::Warden));
    }
    let request = warden::ExecOn(current.host().node());
    let reply = current.deputy().call_warden(request)?;
    Ok(reply.is_ok().then_some(ExecBy::Mover))
}

/// Withdraws the announcement of an exec that has failed or was interrupted.
pub fn cancel_exec(current: &mut Current) -> io::Result<()> {
    let request = match current.thread_mut().exec_by().take() {
        None => return Ok(()),
        Some(ExecBy::Mover) => warden::Request::ExecOn(0.into()),
        Some(ExecBy::Warden) => warden::Request::ExecInPlace(Fd(0), false),
    };
    current.deputy().tell_warden(request)?;
    current.collect_signals()
}

fn program_path(current: &Current, call: &Syscall) -> Option<Vec<u8>> {
    let (directory, address) = match call.nr {
        abi::SYS_EXECVE => (Fd(abi::AT_FDCWD), call.args[0]),
        _ => (call.fd(), call.args[1]),
    };
    let path = current.memory().read_cstr(address, PATH_MAX).ok()?;
    let prefix = match path.first() {
        _ if directory == Fd(abi::AT_FDCWD) => String::new(),
        Some(b'/') => String::new(),
        None | Some(0) => format!("/proc/thread-self/fd/{directory}"),
        _ => format!("/proc/thread-self/fd/{directory}/"),
    };
    Some([prefix.as_bytes(), &path].concat())
}

/// The size of a program, if it exists and is unprivileged.
fn traceable_size(deputy: &mut Deputy, path: &[u8]) -> io::Result<Option<u64>> {
    let path = Given::Text(path);
    let results = deputy.list(&[
        batched(abi::SYS_STAT, [path, Given::Room(FileStat::LEN)]),
        batched(abi::SYS_GETXATTR, [path, Given::Text(CAPABILITIES)]),
    ])?;
    let [(0, stat), (..=0, _)] = &results[..] else {
        return Ok(None);
    };
    let stat = FileStat::parse(stat);
    Ok(
        (stat.is_regular() && stat.mode & EXECUTE_BITS != 0 && stat.mode & SET_ID_BITS == 0)
            .then_some(stat.size),
    )
}
