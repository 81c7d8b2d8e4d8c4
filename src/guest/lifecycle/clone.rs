//! `fork`, `vfork` and `clone`.
//!
//! The deputy forks for the fds, session and limits, and the guest for the memory. The local child
//! is a child of the host, served and traced by a new thread; the program learns of its exit from
//! home.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use crate::guest::host::{Inbox, Syscall};
use crate::guest::lifecycle::spawner::NewChannel;
use crate::guest::lifecycle::start::{
    Connections, StartAt, StartFrom, discard, prepare_to_park, start_threads, wait_until_parked,
};
use crate::guest::mm::Memory;
use crate::guest::recovery::Protection;
use crate::guest::task::{Action, Current, Ending, Phase, Task, Thread, ThreadIndex, padded};
use crate::guest::{Guest, rollback, signal};
use crate::image::Logbook;
use crate::image::format::calls::{Calls, Question};
use crate::image::restore::TRACED;
use crate::image::restore::successor::actions_after;
use crate::migrate::deputy::{Deputy, Meanwhile, checked};
use crate::migrate::{fault, tracee};
use crate::sys::abi::{self, EAGAIN, EFAULT};
use crate::sys::errno::gone;
use crate::sys::ids::{Fd, Pid};
use crate::sys::ptrace::Running;
use crate::sys::regs::Regs;
use crate::sys::seccomp::Response;
use crate::sys::status::Status;
use crate::sys::stub::stage::journal::LOGGED;
use crate::sys::{limits, mem, tracked};
use crate::syscall::fork::{
    self, CLONE_CLEAR_SIGHAND, CLONE_PARENT, CLONE_PIDFD, CLONE_VFORK, Fork,
};
use crate::syscall::{Change, GuestMemory};
use crate::wire::channel::{FORK, INLINE_IN, PROGRAM, Request};

/// A fork costs as much as this many forwarded syscalls, which counts for load balancing.
const FORK_COST: i64 = 100;
const PIDFD_LEN: usize = 4;
/// The event loop for a child.
pub type Serve = fn(Guest) -> io::Result<Ending>;

struct HomeChild {
    deputy: Deputy,
    pid: Pid,
    pidfd: Option<Fd>,
}

/// A child that is parked in a syscall, between its parent's tracer thread and its own.
struct Child {
    guest: Guest,
    regs: Regs,
    /// The signal actions that its deputy mirrors.
    parent_actions: Vec<[u64; 4]>,
    /// The channels of the parent's other threads, and its mailbox.
    fds_to_close: Vec<Fd>,
    vfork_parent: Option<Arc<Inbox>>,
}

impl Guest {
    pub(in crate::guest) fn clone_task(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        serve: Serve,
    ) -> io::Result<Action> {
        match fork::parse(call.nr, &call.args, &self.task.memory_of(call.tid())) {
            Ok(fork) if fork.flags & fork::CLONE_THREAD != 0 => {
                self.clone_thread(index, call, &fork)
            }
            Ok(fork) => self.fork(index, call, &fork, serve),
            Err(errno) => Ok(Action::error(errno)),
        }
    }

    fn clone_thread(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        fork: &Fork,
    ) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        if current.program().code_is_fixed {
            // Its stub would be new executable memory.
            return Ok(Action::GoHome("creates a thread under PR_SET_MDWE"));
        }
        if !has_spare_fds(current) {
            return go_home_to_fork(
                current,
                "creates a thread near the remote node's limit on open files",
            );
        }
        if let Some(action) = current.reserve_fds_for_thread()? {
            return Ok(action);
        }
        let channel = match self.spawner.open_channel(current, call) {
            NewChannel::Open(channel) => channel,
            NewChannel::Full => return Ok(Action::error(EAGAIN)),
            NewChannel::Later => return Ok(Action::Pending),
        };
        if !current.stop_in(call)? {
            return Ok(Action::Pending);
        }
        self.cpu.report_children(current)?;
        current.fds_mut().forget_proven();
        self.spawner
            .create_thread(current, fork, channel)
            .map(Action::Resume)
    }

    fn fork(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        fork: &Fork,
        serve: Serve,
    ) -> io::Result<Action> {
        let (current, is_vfork) = (&mut self.task.current(index), fork.flags & CLONE_VFORK != 0);
        if let Some(action) = self.mm.postpone(call) {
            return Ok(action);
        }
        if fork.flags & CLONE_PIDFD != 0 && !can_store_pidfd(current, fork) {
            return Ok(Action::error(EFAULT));
        }
        if let Some(why) = fork_obstacle(current, &mut self.mm, is_vfork)? {
            return go_home_to_fork(current, why);
        }
        let channel = match self.spawner.open_channel(current, call) {
            NewChannel::Open(channel) => channel,
            NewChannel::Full => {
                return go_home_to_fork(current, "forks with no free file descriptor");
            }
            NewChannel::Later => return Ok(Action::Pending),
        };
        let is_logged = self.before_fork(index, channel.1.arg())?;
        let current = &mut self.task.current(index);
        if !current.stop_in(call)? {
            return Ok(Action::Pending);
        }
        self.mm.unstash(current)?;
        self.ipc.mailboxes().before_fork(current)?;
        // The warden knows this only for the parent, so the child must inherit the answer.
        current.keeps_programs()?;
        if !is_logged {
            // A recovery would lose the times that it collects for its children.
            self.cpu.before_fork(current)?;
        }
        current.fds_mut().share_all();
        current.load().count_syscalls(FORK_COST);
        let result = match fork_deputy(current, fork, channel, is_logged)? {
            Ok(child) => {
                let (pid, pidfd) = (child.pid, child.pidfd);
                let spawned = self.spawn_child(index, fork, child, serve);
                if is_logged && let Err(error) = spawned {
                    // The guest may have been killed. Its recovery repeats the fork, on another node if possible.
                    return Err(error);
                }
                finish_fork(&mut self.task.current(index), pid, pidfd, spawned)?
            }
            Err(errno) => -errno,
        };
        let mut current = self.task.current(index);
        current.sync_mask()?;
        if is_vfork && result > 0 {
            current.thread_mut().enter(Phase::Vfork(Pid(result)));
            return Ok(Action::Pending);
        }
        Ok(Action::Resume(result.into()))
    }

    fn spawn_child(
        &mut self,
        index: ThreadIndex,
        fork: &Fork,
        home: HomeChild,
        serve: Serve,
    ) -> io::Result<()> {
        fault::point("fork.home")?;
        let inbox = Arc::new(Inbox::new()?);
        let flags = CLONE_PARENT | fork.flags & !(CLONE_VFORK | CLONE_PIDFD | CLONE_CLEAR_SIGHAND);
        let pid = self.spawner.clone_caller(
            &self.task.current(index),
            &Fork { flags, ..*fork },
            home.pid,
        )?;
        let (thread, (ready, is_ready)) = (std::thread::Builder::new(), mpsc::channel());
        let protects_child = self.protects_children();
        let must_wait = self
            .detach_child(index, fork, home, pid, &inbox)
            .and_then(|mut child| {
                // The parent's next point makes the fork final, and only a child of vfork delays that.
                let current = &mut child.guest.task.first();
                let must_settle = current.is_provisional() && !current.is_vfork_child();
                if must_settle && !protects_child {
                    rollback::commit_before_request(current, None)?;
                }
                thread
                    .name("guest".to_owned())
                    .spawn(move || child.run(serve, ready))?;
                Ok(must_settle && protects_child)
            })
            .inspect_err(|_| discard(self.task.host(), &inbox, pid))?;
        match must_wait {
            true => await_child(&self.task, &is_ready),
            false => Ok(()),
        }
    }

    fn detach_child(
        &mut self,
        index: ThreadIndex,
        fork: &Fork,
        home: HomeChild,
        pid: Pid,
        inbox: &Arc<Inbox>,
    ) -> io::Result<Child> {
        let parent = self.task.current(index);
        if let Some(pidfd) = home.pidfd {
            mem::write_all(parent.tid().0, fork.pidfd, &pidfd.0.to_le_bytes())?;
        }
        let (mut image, parent_actions) =
            (parent.image().clone(), parent.program().actions.clone());
        image.seat.home.pid = home.pid.0;
        image.journey = Logbook {
            cpu_away_ns: 0,
            nmigs: 0,
            home_has: Some(Vec::new()),
            way_back: None,
            ..image.journey
        };
        if fork.flags & CLONE_CLEAR_SIGHAND != 0 {
            signal::reset_handlers(&parent, pid, &parent_actions, &parent_actions)?;
            image.program.actions = actions_after(&parent_actions);
        }
        fault::point("fork.here")?;
        // The new channel may have reused the fd of an exiting thread.
        let kept = [parent.thread().channel_fd(), Fd(home.deputy.channel_fd)];
        let channels = parent
            .threads()
            .iter()
            .map(Thread::channel_fd)
            .filter(|fd| !kept.contains(fd));
        let fds_to_close = channels
            .chain(self.ipc.mailboxes().own_fds(&parent))
            .chain(
                self.protection
                    .as_ref()
                    .and_then(Protection::detached_journal),
            )
            .collect();
        let thread = |deputy| parent.thread().on_clone(fork, pid, home.pid, deputy);
        let (task, ipc) = Connections::new(image.seat.home.clone(), home.deputy)?
            .into_task(&parent, inbox, image, thread)?;
        let vfork_parent = (fork.flags & CLONE_VFORK != 0).then(|| Arc::clone(parent.inbox()));
        if let Some(inbox) = &vfork_parent {
            task.host().mark_blocked(inbox);
        }
        let guest = Guest::assemble(task, ipc, StartFrom::Fork(self, fork));
        let regs = prepare_to_park(&guest.task)?;
        tracee::detach(pid.0)?;
        Ok(Child {
            guest,
            regs,
            parent_actions,
            fds_to_close,
            vfork_parent,
        })
    }
}

impl Child {
    fn run(mut self, serve: Serve, ready: Sender<()>) {
        let task = &self.guest.task;
        let (pid, home_pid) = (task.pid(), task.home_pid());
        let (host, inbox) = (Arc::clone(task.host()), Arc::clone(task.inbox()));
        let attached = self.attach();
        match attached {
            // Most parents do not wait.
            Ok(()) => drop(ready.send(())),
            Err(_) => self.guest.task.fail_provisional_fork(),
        }
        drop(ready);
        if let Err(error) = attached.and_then(|()| serve(self.guest)) {
            crate::migrate::log_host_error(&format!("process {home_pid}"), &error);
            discard(&host, &inbox, pid);
        }
        if let Some(parent) = self.vfork_parent {
            parent.vfork_done(home_pid);
        }
    }

    fn attach(&mut self) -> io::Result<()> {
        let current = &mut self.guest.task.first();
        if !self.fds_to_close.is_empty() {
            let close = |fd: &Fd| Question {
                nr: abi::SYS_CLOSE,
                args: padded([fd.arg()]),
                at: None,
            };
            current
                .deputy()
                .ask(&Vec::from_iter(self.fds_to_close.iter().map(close)))?;
        }
        signal::mirror_changes(current, &self.parent_actions)?;
        let (call, pid) = (wait_until_parked(current)?, current.pid().0);
        Running::seize(pid, TRACED)?.interrupt()?;
        current.host().respond(&call, Response::Value(0))?;
        while !matches!(tracee::wait(pid)?, Status::Event(..)) {
            if !tracked::alive(pid) {
                return Err(gone());
            }
        }
        tracee::set_regs(pid, &self.regs)?;
        self.guest.protect_start()?;
        start_threads(&mut self.guest.task, StartAt::Entry)
    }
}

/// Waits until a new child is no longer provisional.
fn await_child(task: &Task, is_ready: &Receiver<()>) -> io::Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    // The child must receive its own syscalls meanwhile.
    task.host().mark_blocked(task.inbox());
    loop {
        match is_ready.recv_timeout(POLL_INTERVAL) {
            Ok(()) => return task.host().mark_running(task.inbox()),
            Err(RecvTimeoutError::Timeout) => drop(
                task.shared_control()
                    .wait(&[], Some(Duration::from_millis(1)))?,
            ),
            Err(RecvTimeoutError::Disconnected) => {
                return Err(io::Error::other(
                    "its child was lost before its first point",
                ));
            }
        }
    }
}

/// Resumes the threads whose vfork children have called exec or exited.
pub fn resume_after_vfork(task: &mut Task) -> io::Result<()> {
    if !task.is_in_vfork() {
        return Ok(());
    }
    let done = task.inbox().take_vfork_done();
    if task.inbox().has_vfork_failed() {
        return Err(io::Error::other("its child was lost before exec"));
    }
    for child in done {
        if let Some(index) =
            task.find_thread(|thread| matches!(thread.phase(), Phase::Vfork(pid) if *pid == child))
        {
            let mut current = task.current(index);
            current.thread_mut().enter(Phase::Running);
            current.resume_with(child.0.into())?;
        }
    }
    Ok(())
}

/// Waits until no thread is in `vfork`. Returns false if that takes too long.
pub fn await_vforks(task: &mut Task) -> io::Result<bool> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    const POLL_INTERVAL: Duration = Duration::from_micros(200);
    if !task.is_in_vfork() {
        return Ok(true);
    }
    let start = Instant::now();
    // The children must receive their own syscalls meanwhile.
    task.host().mark_blocked(task.inbox());
    while task.is_in_vfork() && start.elapsed() < TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
        resume_after_vfork(task)?;
    }
    task.host().mark_running(task.inbox())?;
    Ok(!task.is_in_vfork())
}

fn can_store_pidfd(current: &Current, fork: &Fork) -> bool {
    let memory = current.memory();
    memory
        .read_vec(fork.pidfd, PIDFD_LEN)
        .and_then(|bytes| memory.write(fork.pidfd, &bytes))
        .is_ok()
}

/// Whether this host has fds for another guest or thread. Each guest opens more of them later, to
/// connect to its warden and to migrate.
fn has_spare_fds(task: &Task) -> bool {
    const RESERVE: usize = 32;
    const RESERVE_PER_GUEST: usize = 8;
    let reserve = RESERVE + RESERVE_PER_GUEST * task.host().count_guests();
    limits::open_fds().is_ok_and(|open| open + reserve <= limits::max_fds())
}

fn fork_obstacle(
    task: &mut Current,
    mm: &mut Memory,
    is_vfork: bool,
) -> io::Result<Option<&'static str>> {
    Ok(if !mm.fetch_for_fork()? {
        Some("forks before its mapped files have been transferred")
    } else if !has_spare_fds(task) {
        Some("forks near the remote node's limit on open files")
    } else if task.fds().has_procfs() {
        Some("forks with its own /proc files open")
    } else if mm.leases_prevent_fork(task, is_vfork)? {
        Some("forks with a leased copy of a mapped file")
    } else {
        mm.would_share_with_child(task, is_vfork)?
            .then_some("forks and shares memory with its child")
    })
}

fn go_home_to_fork(current: &mut Current, why: &'static str) -> io::Result<Action> {
    if current.has_fds_to_migrate()? {
        return Ok(Action::GoHome(why));
    }
    log::warn!(
        "process {}: cannot fork: too many open files",
        current.home_pid()
    );
    current.collect_signals()?;
    Ok(Action::error(EAGAIN))
}

/// The inner error is an errno. The child's deputy continues in the first stub.
fn fork_deputy(
    current: &mut Current,
    fork: &Fork,
    (channel, fd): (OwnedFd, Fd),
    is_logged: bool,
) -> io::Result<Result<HomeChild, i32>> {
    let (stub, buffer, pidfd_flag) = (
        current.stub(),
        current.deputy().base + INLINE_IN,
        fork.flags & CLONE_PIDFD,
    );
    let request = Request {
        flags: FORK | if is_logged { LOGGED } else { PROGRAM },
        nr: abi::SYS_CLONE,
        args: [pidfd_flag | fork.exit_signal, 0, buffer, 0, 0, stub],
        mask: fd.arg(),
        out_ptr: buffer,
        out_fixed: if pidfd_flag == 0 { 0 } else { PIDFD_LEN as u64 },
        ..Request::default()
    };
    let (result, output) = current.deputy().rpc_taking_fd(request)?;
    Ok(match checked(result) {
        Ok(pid) => Ok(HomeChild {
            deputy: Deputy::new(channel, stub, fd.0),
            pid: Pid::from_arg(pid),
            pidfd: output.try_into().ok().map(i32::from_le_bytes).map(Fd),
        }),
        Err(error) => Err(error.raw_os_error().unwrap_or(EAGAIN)),
    })
}

/// Returns the syscall's result. If the local fork has failed, the child at home is removed.
fn finish_fork(
    current: &mut Current,
    pid: Pid,
    pidfd: Option<Fd>,
    spawned: io::Result<()>,
) -> io::Result<i32> {
    let Err(error) = spawned else {
        current
            .fds_mut()
            .on_success(pidfd.map(|fd| Change::Opened(fd.0)).as_ref());
        return Ok(pid.0);
    };
    log::warn!(
        "process {}: cannot fork on this node: {error}",
        current.home_pid()
    );
    current.try_home(abi::SYS_KILL, [pid.arg(), abi::SIGKILL as u64])?;
    current.try_home(abi::SYS_WAIT4, [pid.arg(), 0, abi::WALL])?;
    if let Some(fd) = pidfd {
        current.close_at_home(fd)?;
    }
    Ok(-EAGAIN)
}
