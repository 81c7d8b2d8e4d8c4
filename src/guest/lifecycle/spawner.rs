//! Creates and ends threads, and the channels and local processes that `fork` also needs.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, Opened, Task, Thread, ThreadIndex, padded};
use crate::migrate::deputy::ticket::Ticket;
use crate::migrate::deputy::{Deputy, checked};
use crate::migrate::target::{self, Reception};
use crate::migrate::{fault, tracee};
use crate::sys::abi::{self, EAGAIN, ESRCH};
use crate::sys::ids::{Fd, Pid};
use crate::sys::ktls;
use crate::sys::procfs;
use crate::sys::ptrace::{Stopped, wait_stop};
use crate::sys::seccomp::Response;
use crate::sys::{mem, stub};
use crate::syscall::fork::{self, CLONE_PARENT, Fork};
use crate::wire::channel::{CODE, DATA, Request, STACK_TOP, STAGE, STUB_SIZE, THREAD, stub_of};

/// What deputy threads share, whatever flags the program uses.
const DEPUTY_FLAGS: u64 = fork::CLONE_VM
    | fork::CLONE_FS
    | fork::CLONE_FILES
    | fork::CLONE_SIGHAND
    | fork::CLONE_THREAD
    | fork::CLONE_SYSVSEM;
pub enum NewChannel {
    /// This end, and the fd at home.
    Open((OwnedFd, Fd)),
    /// Home has no free fd.
    Full,
    /// The syscall is postponed until mosd is back.
    Later,
}

#[derive(Default)]
pub struct Spawner {
    /// In the guest's pid namespace, all threads have their home tids.
    pids_match: bool,
    /// The address by which home reaches this node.
    address: Option<Ipv4Addr>,
    postponed: Vec<Syscall>,
    /// Exited local threads that have not been reaped.
    zombies: Vec<Pid>,
    /// The stubs and home tids of deputies that may still be exiting.
    retired_stubs: Vec<(u64, Pid)>,
}

impl Spawner {
    pub(super) fn new(pids_match: bool) -> Spawner {
        Spawner {
            pids_match,
            ..Spawner::default()
        }
    }

    pub(super) fn inherited(&self) -> Spawner {
        Spawner {
            address: self.address,
            ..Spawner::new(self.pids_match)
        }
    }

    pub(super) fn on_exec(&mut self) -> Spawner {
        Spawner {
            zombies: std::mem::take(&mut self.zombies),
            ..self.inherited()
        }
    }

    pub fn set_tid_address(&self, current: &mut Current, call: &Syscall) -> Action {
        current.thread_mut().set_clear_tid(call.args[0]);
        match self.pids_match {
            true => Action::Native,
            false => Action::Reply(current.thread().home_tid().0.into()),
        }
    }

    pub(super) fn open_channel(&mut self, current: &mut Current, call: &Syscall) -> NewChannel {
        match self.connect(current) {
            Ok(channel) => channel.map_or(NewChannel::Full, NewChannel::Open),
            // Most likely mosd, which accepts the connection, has exited.
            Err(error) => {
                log::debug!("process {}: no new channel: {error}", current.home_pid());
                self.postponed.push(*call);
                current.control().lose_mosd();
                NewChannel::Later
            }
        }
    }

    pub fn retry_postponed(&mut self, task: &Task) {
        if !self.postponed.is_empty() && (task.is_leaving() || task.control().has_mosd()) {
            task.inbox().requeue(self.postponed.drain(..));
        }
    }

    fn connect(&mut self, current: &mut Current) -> io::Result<Option<(OwnedFd, Fd)>> {
        let (port, mut control) = (current.host().port(), current.shared_control());
        let address = match self.address {
            Some(address) => address,
            None => *self.address.insert(current.deputy().channel_peer()?),
        };
        let encrypted = ktls::is_active(&current.deputy().end());
        let mut issued = None;
        // A failed attempt may have used its ticket.
        let mut ticket = || {
            // This host's `EMFILE` must not be taken for the deputy's.
            let token = target::announce_channel(&mut control).map_err(io::Error::other)?;
            let (ticket, keys) = Ticket::issue(&token, encrypted);
            issued = Some((token, keys));
            Ticket::parse(&ticket)
        };
        // The fallback has a low fd for a while, which a recovery would not close.
        let (pid, mut places) = (current.home().pid, vec![current.high_fd()]);
        if current.can_roll_back() {
            places.extend(current.high_fds().filter(|it| *it < current.high_fd()));
        }
        let mut fd = current.open_high(places, |deputy, min| {
            (deputy.open_channel_at((pid, min), (address, port), ticket()?)).map(Opened::High)
        })?;
        if fd.is_none() {
            fd = current.open_high(current.high_fds(), |deputy, _| {
                (deputy.open_channel(address, port, ticket()?)).map(Opened::Low)
            })?;
        }
        let (Some(fd), Some((token, keys))) = (fd, issued) else {
            return Ok(None);
        };
        fault::point(fault::CHANNEL_POINT)?;
        let channel = control.channels(&[token]).and_then(|mut channels| {
            let (_, channel) = channels.pop_first().ok_or(io::ErrorKind::NotConnected)?;
            if let Some(keys) = keys {
                keys.install(&channel)?;
            }
            Ok(Some((channel, fd)))
        });
        channel.or_else(|error| current.deputy().close_next(fd.arg()).and(Err(error)))
    }

    /// Creates a thread at home and then here, for a stopped caller. Returns the syscall's result.
    pub(super) fn create_thread(
        &mut self,
        current: &mut Current,
        fork: &Fork,
        (channel, fd): (OwnedFd, Fd),
    ) -> io::Result<i64> {
        let base = self.free_stub(current)?;
        write_stub(current, base, fd)?;
        let request = Request {
            flags: THREAD | current.program_flag(),
            nr: abi::SYS_CLONE,
            args: padded([DEPUTY_FLAGS, base + STACK_TOP - 8]),
            ..Request::default()
        };
        let home_tid = match checked(current.deputy().rpc_taking_fd(request)?.0) {
            Ok(tid) => Pid::from_arg(tid),
            Err(error) => {
                current.close_at_home(fd)?;
                return Ok(-i64::from(error.raw_os_error().unwrap_or(EAGAIN)));
            }
        };
        let mut deputy = Deputy::new(channel, base, fd.0).attended(current.shared_control())?;
        match self.clone_caller(current, fork, home_tid) {
            Ok(tid) => {
                let mut thread = current.thread().on_clone(fork, tid, home_tid, deputy);
                thread.reset_deputy_mask(thread.mask())?;
                let index = current.add_thread(thread);
                current.current(index).resume()?;
                Ok(home_tid.0.into())
            }
            Err(error) => {
                log::warn!(
                    "process {}: cannot create a thread on this node: {error}",
                    current.home_pid()
                );
                deputy.end_thread(0)?;
                Ok(-i64::from(EAGAIN))
            }
        }
    }

    fn free_stub(&mut self, current: &mut Current) -> io::Result<u64> {
        for (base, tid) in std::mem::take(&mut self.retired_stubs) {
            if current.try_home(abi::SYS_TGKILL, [current.home_pid().arg(), tid.arg()])?
                != -i64::from(ESRCH)
            {
                self.retired_stubs.push((base, tid));
            }
        }
        let is_free = |base: &u64| {
            current
                .threads()
                .iter()
                .all(|thread| thread.deputy().base != *base)
                && self
                    .retired_stubs
                    .iter()
                    .all(|(retired, _)| retired != base)
        };
        Ok((1..)
            .map(|index| stub_of(current.stub(), index))
            .find(is_free)
            .unwrap_or(current.stub()))
    }

    /// Creates the local thread or process, stopped at its return from `clone`.
    pub(super) fn clone_caller(
        &mut self,
        current: &Current,
        fork: &Fork,
        home_tid: Pid,
    ) -> io::Result<Pid> {
        let parent = current.tid();
        let (tid, inner_tid) = inject_clone(current, parent, fork, home_tid)?;
        if inner_tid != home_tid {
            self.pids_match = false;
            for (flag, owner, address) in [
                (fork::CLONE_PARENT_SETTID, parent, fork.parent_tid),
                (fork::CLONE_CHILD_SETTID, tid, fork.child_tid),
            ] {
                if fork.flags & flag != 0 {
                    mem::write_all(owner.0, address, &home_tid.0.to_le_bytes())?;
                }
            }
        }
        let (child, mut regs) = (Stopped::known(tid.0), tracee::regs(parent.0)?);
        (regs.rax, regs.orig_rax, regs.fs_base) = (0, u64::MAX, child.regs()?.fs_base);
        if fork.stack != 0 {
            regs.rsp = fork.stack;
        }
        child.set_regs(&regs)?;
        child.set_sigmask(current.thread().mask())?;
        Ok(tid)
    }

    /// Copies a stopped process for the guest with this home pid.
    pub(super) fn copy_for(
        &mut self,
        task: &Task,
        original: Pid,
        home_pid: Pid,
    ) -> io::Result<Pid> {
        let (pid, inner_pid) = copy_process(task, original, home_pid)?;
        self.pids_match &= inner_pid == home_pid;
        Ok(pid)
    }

    /// Lets a thread exit whose deputy has done so.
    pub fn finish_thread_exit(
        &mut self,
        task: &mut Task,
        index: ThreadIndex,
        call: &Syscall,
    ) -> io::Result<()> {
        task.host().respond(call, Response::Continue)?;
        let thread = task.remove_thread(index)?;
        self.zombies.push(thread.tid());
        self.retired_stubs
            .push((thread.deputy().base, thread.home_tid()));
        Ok(())
    }

    /// An exited leader cannot be reaped until all threads have exited.
    pub fn reap_threads(&mut self) {
        self.zombies.retain(
            |tid| !matches!(tracee::wait_nohang(tid.0), Ok(Some(status)) if status.is_end()),
        );
    }

    /// Waits until the kernel has cleared the tids of the threads that have exited.
    pub fn await_exits(&self) {
        for tid in &self.zombies {
            while procfs::thread_stat(tid.0).is_ok_and(|stat| stat.state != b'Z') {
                std::thread::yield_now();
            }
        }
    }

    /// Reaps a killed guest, its leader last.
    pub(super) fn reap_all(&mut self, task: &Task) {
        let tids = task
            .threads()
            .iter()
            .map(Thread::tid)
            .chain(self.zombies.drain(..));
        tids.filter(|tid| *tid != task.pid())
            .chain([task.pid()])
            .for_each(reap);
    }
}

fn reap(tid: Pid) {
    while tracee::wait(tid.0).is_ok_and(|status| !status.is_end()) {}
}

/// Forks a stopped process into another child of the host. Returns what [`inject_clone`] does.
fn copy_process(task: &Task, original: Pid, wanted: Pid) -> io::Result<(Pid, Pid)> {
    let fork = Fork {
        flags: CLONE_PARENT,
        exit_signal: abi::SIGCHLD as u64,
        ..Fork::default()
    };
    inject_clone(task, original, &fork, wanted)
}

/// Returns the stopped child's tid in the host's pid namespace and in its own, which is `wanted` if
/// possible.
fn inject_clone(task: &Task, parent: Pid, fork: &Fork, wanted: Pid) -> io::Result<(Pid, Pid)> {
    let (host, mut injector) = (task.host(), task.injector(parent)?);
    let args = padded([
        fork.flags | fork.exit_signal,
        fork.stack,
        fork.parent_tid,
        fork.child_tid,
        fork.tls,
    ]);
    let inner = host.with_next_pid(wanted, || {
        host.call_through(task.inbox(), &mut injector, abi::SYS_CLONE, args)
    })?;
    let tid = injector.take_child().ok_or(io::ErrorKind::NotFound)?;
    injector.finish()?;
    wait_stop(tid)?;
    Ok((Pid(tid), Pid::from_arg(inner)))
}

/// Maps a stub at home for a new deputy thread.
fn write_stub(current: &mut Current, base: u64, channel: Fd) -> io::Result<()> {
    let prot = abi::PROT_READ | abi::PROT_WRITE | abi::PROT_EXEC;
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE | abi::MAP_FIXED;
    current.call_home(abi::SYS_MMAP, [base, STUB_SIZE, prot, flags, u64::MAX])?;
    // A stub without a rollback frame dies with its channel. After a recovery point none is used.
    let data = stub::Data::new(channel.0)
        .follows(current.stub())
        .rollback(current.can_roll_back().into())
        .encode();
    let deputy = current.deputy();
    // The data follows the first page, so one request writes both.
    let page = stub::first_page();
    let padding = vec![0; (DATA - CODE) as usize - page.len()];
    deputy.write_memory(base + CODE, &[page, &padding, &data].concat())?;
    deputy.write_memory(base + STAGE, &stub::second_stage(base))?;
    deputy.write_memory(
        base + STACK_TOP - 8,
        &(base + CODE + stub::ENTRY).to_le_bytes(),
    )
}
