//! Starts programs on a host that already exists: the process's own, or an idle one.
//!
//! The home kernel performs every execve(2), because it owns the fds, credentials and paths. Both
//! kinds of host then share one pipeline:
//!
//! 1. *Acquire* the channel to the host, and trace the process.
//! 2. *Load*: wait for the exec, and optionally for the dynamic linker to map the libraries.
//! 3. *Inject* syscalls that map a stub and notify the warden.
//! 4. *Resume*: write the stub and the image, return the channel, and notify the host.
//!
//! If a step fails or the warden is killed, the program runs at home. A process has at most one
//! pending exec, which children do not inherit. Idle hosts belong to the job, not to a process.

mod arguments;
mod idle;
mod inject;
mod loader;
mod tools;

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

pub(crate) use self::arguments::arguments;
pub use self::idle::IdleHosts;
pub use self::inject::NewProgram;
use self::loader::{Detour, Loaders};
pub(crate) use self::tools::ToolExec;
use crate::config::Optimization;
use crate::home::filter::{LIBRARIES_MAPPED, NEEDS_STUB};
use crate::home::interruptible;
use crate::home::mover::inject::stubs;
use crate::home::warden::link::Notifications;
use crate::home::warden::migration::Departure;
use crate::home::warden::migration::admission::refused;
use crate::home::warden::tree::{Process, Tree};
use crate::migrate::tracee;
use crate::sys::abi::EBUSY;
use crate::sys::errno::gone;
use crate::sys::errno::is_shortage;
use crate::sys::ids::{Fd, Pid};
use crate::sys::ptrace::{Running, Stopped, TRACEEXEC};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::status::{EVENT_EXEC, EVENT_STOP, Status};
use crate::sys::{mem, process, stub, tracked};
use crate::wire::channel::{ANSWER_LEN, KIND_REPLY};
use crate::wire::control::Outcome;

/// A channel to a host, and how the deputy will use it.
struct Channel {
    socket: OwnedFd,
    /// Its number in the process.
    fd: Fd,
    stub_base: u64,
    /// What the stub prints if the channel breaks.
    lost_message: String,
    /// Whether the host fetches pages on demand.
    fetches: bool,
}

pub struct PendingExec {
    stage: ExecStage,
    channel: Channel,
    credentials: (u32, u32),
    pidfd: OwnedFd,
    start: Option<StartFromHome>,
}

/// Present if the process was at home before the exec.
#[derive(Clone, Copy)]
pub struct StartFromHome {
    pub departure: Departure,
    pub remote_ns: u64,
}

pub enum ExecStage {
    Awaited,
    /// The execve(2) has failed. The process is released at its next stop.
    Cancelled,
    Loading(Detour),
    /// The program is untraced and runs the injected syscalls.
    Injected(Box<NewProgram>),
}

/// The end of a start from home, which completes the process's current request.
pub type StartResult = (Departure, Outcome);

#[derive(Default)]
pub struct Execs {
    pending: HashMap<Pid, PendingExec>,
    loaders: Loaders,
}

impl Execs {
    pub fn is_pending(&self, pid: Pid) -> bool {
        self.pending.contains_key(&pid)
    }

    /// Whether a process is a deputy, or will be one again after its exec.
    pub fn is_deputy(&self, pid: Pid) -> bool {
        self.is_pending(pid) || stubs::is_deputy(pid.0).unwrap_or_else(|error| is_shortage(&error))
    }

    pub fn fds(&self) -> impl Iterator<Item = (Pid, RawFd)> {
        let all = self.pending.iter();
        all.map(|(pid, exec)| (*pid, exec.pidfd.as_raw_fd()))
    }

    pub fn forget(&mut self, pid: Pid) {
        self.pending.remove(&pid);
    }

    fn stage(&self, pid: Pid) -> Option<&ExecStage> {
        self.pending.get(&pid).map(|exec| &exec.stage)
    }

    fn begin(
        &mut self,
        pid: Pid,
        channel: Channel,
        start: Option<StartFromHome>,
    ) -> io::Result<()> {
        let exec = PendingExec {
            stage: ExecStage::Awaited,
            channel,
            credentials: inject::credentials(pid)?,
            pidfd: process::pidfd_open(pid.0)?,
            start,
        };
        let task = Running::seize(pid.0, TRACEEXEC)?;
        if start.is_some() {
            // No host would report a failed execve(2), so stop at its end in any case.
            task.interrupt()?;
        }
        self.pending.insert(pid, exec);
        Ok(())
    }

    /// A deputy is about to execute a program that stays on its host. `fd` is its channel.
    pub fn begin_on_own_host(
        &mut self,
        tree: &Tree,
        call: &Notification,
        pid: Pid,
        fd: Fd,
        fetches: bool,
    ) -> Response {
        if matches!(self.stage(pid), Some(ExecStage::Awaited)) {
            // The request was restarted after a signal.
            return Response::Value(0);
        }
        if tree.is(pid, Process::is_busy) || call.pid != pid.0 {
            return Response::Error(EBUSY);
        }
        Channel::of_deputy(pid, fd, call.ip, fetches)
            .and_then(|channel| self.begin(pid, channel, None))
            .inspect_err(|error| log::debug!("{pid} executes its program here: {error}"))
            .map_or(Response::Error(EBUSY), |()| Response::Value(0))
    }

    /// A process at home is about to execute a program. Returns false if `host` cannot be used.
    pub fn begin_on_idle_host(
        &mut self,
        pid: Pid,
        host: idle::IdleHost,
        start: StartFromHome,
    ) -> bool {
        let node = start.departure.node;
        host.into_channel(pid)
            .and_then(|channel| self.begin(pid, channel, Some(start)))
            .inspect_err(|error| log::debug!("{pid} cannot use an idle host on {node}: {error}"))
            .is_ok()
    }

    pub fn cancel(&mut self, pid: Pid) {
        if let Some(exec) = self.pending.get_mut(&pid) {
            exec.stage = ExecStage::Cancelled;
            // If it was killed, the next wait reports that.
            let _ = tracee::interrupt(pid.0);
        }
    }

    /// Handles the pending ptrace events of `pid`.
    pub fn advance(&mut self, pid: Pid) -> Option<StartResult> {
        loop {
            let exec = self.pending.get_mut(&pid)?;
            if matches!(exec.stage, ExecStage::Injected(_)) {
                return None;
            }
            let status = tracee::wait_nohang(pid.0).transpose()?;
            if let Err(why) = status.and_then(|it| exec.on_stop(pid, it, &mut self.loaders)) {
                return self.abort(pid, &why);
            }
        }
    }

    /// Whether a syscall comes from code that this module has injected.
    pub fn claims(&mut self, call: &Notification) -> bool {
        let pid = Pid(call.pid);
        match ((call.nr as u64, call.args[0]), self.stage(pid)) {
            (LIBRARIES_MAPPED, Some(ExecStage::Loading(_)))
            | (NEEDS_STUB, Some(ExecStage::Injected(_))) => true,
            (NEEDS_STUB, Some(_)) => {
                self.forget(pid);
                false
            }
            _ => false,
        }
    }

    /// Serves a syscall that [`Execs::claims`] has accepted.
    pub fn on_syscall(
        &mut self,
        call: &Notification,
        tree: &Tree,
        listener: &Notifications,
    ) -> Option<StartResult> {
        let pid = Pid(call.pid);
        let exec = self.pending.get_mut(&pid)?;
        if matches!(exec.stage, ExecStage::Loading(_)) {
            let interrupted = tracee::interrupt(pid.0);
            listener.reply(call, Response::Value(0));
            let why = exec.inject(pid, interrupted).err()?;
            return self.abort(pid, &why);
        }
        let PendingExec {
            stage: ExecStage::Injected(program),
            channel,
            start,
            ..
        } = self.pending.remove(&pid)?
        else {
            return None;
        };
        let installed = program
            .install(pid, &channel, start, tree)
            .and_then(|message| {
                listener.answer_at(call.id, channel.socket.as_fd(), channel.fd.0)?;
                Ok(message)
            });
        match installed {
            Ok(message) => {
                // The socket buffer is empty, so this does not block.
                let mut socket = TcpStream::from(channel.socket);
                if socket.write_all(&message).is_err() {
                    // The stub notices, and runs the program at home.
                    let _ = socket.shutdown(Shutdown::Both);
                }
                start.map(|start| (start.departure, Outcome::Done))
            }
            Err(why) => {
                // It may have exited.
                let _ = listener.respond(call, Response::Value(0));
                runs_at_home(pid, start, &why)
            }
        }
    }

    fn abort(&mut self, pid: Pid, why: &io::Error) -> Option<StartResult> {
        runs_at_home(pid, self.pending.remove(&pid)?.start, why)
    }
}

fn runs_at_home(pid: Pid, start: Option<StartFromHome>, why: &io::Error) -> Option<StartResult> {
    log::info!("the new program of process {pid} runs at home: {why}");
    start.map(|start| (start.departure, refused(why)))
}

impl PendingExec {
    /// An error means that the process is no longer traced and runs at home.
    fn on_stop(&mut self, pid: Pid, status: Status, loaders: &mut Loaders) -> io::Result<()> {
        let failed = match self.stage {
            ExecStage::Cancelled => true,
            ExecStage::Awaited if self.start.is_some() => {
                if interruptible::resume_execve(pid.0, status) {
                    return Ok(());
                }
                matches!(status, Status::Event(EVENT_STOP, _) | Status::SyscallStop)
            }
            _ => false,
        };
        let signo = match status {
            Status::SignalStop(signo) => signo,
            _ => 0,
        };
        match status {
            Status::Exited(_) | Status::Signaled(..) => Err(gone()),
            Status::Event(EVENT_EXEC, _) => self.on_exec(pid, loaders),
            _ if failed => Stopped::known(pid.0).detach(signo).and(Err(gone())),
            Status::GroupStop(_) => tracee::listen(pid.0),
            _ => tracee::cont(pid.0, signo),
        }
    }

    fn on_exec(&mut self, pid: Pid, loaders: &mut Loaders) -> io::Result<()> {
        if self.channel.fetches
            && Optimization::EarlyLoading.is_enabled()
            && let Ok(Some(detour)) = loaders.patch(pid)
        {
            self.stage = ExecStage::Loading(detour);
            // If it was killed, the next wait reports that.
            let _ = tracee::cont(pid.0, 0);
            return Ok(());
        }
        let interrupted = tracee::interrupt(pid.0).and_then(|()| tracee::cont(pid.0, 0));
        self.inject(pid, interrupted)
    }
}

impl Channel {
    /// The channel of a deputy whose stub contains address `ip`.
    fn of_deputy(pid: Pid, fd: Fd, ip: u64, fetches: bool) -> io::Result<Channel> {
        let stub_base = stub::first_of(ip).ok_or_else(gone)?;
        let mut len = [0; 4];
        mem::read_exact(pid.0, stub_base + stub::LOST_LEN, &mut len)?;
        let (at, capacity) = stub::LOST;
        let len = (u32::from_le_bytes(len) as usize).min(capacity);
        let message = mem::read_vec(pid.0, stub_base + at, len)?;
        Ok(Channel {
            socket: tracked::copy_of_descriptor(pid.0, fd.0)?,
            fd,
            stub_base,
            lost_message: String::from_utf8_lossy(&message).into_owned(),
            fetches,
        })
    }
}

/// Announces the next guest to a host: its pid (0 if unchanged) and the length of its image.
fn announcement(pid: Pid, len: u64) -> [u8; ANSWER_LEN] {
    let mut answer = [0; ANSWER_LEN];
    answer[..4].copy_from_slice(&KIND_REPLY.to_le_bytes());
    answer[8..].copy_from_slice(&((pid.0 as u64) << 32 | len).to_le_bytes());
    answer
}
