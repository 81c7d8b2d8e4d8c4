//! Syscall dispatch: [`Guest::route`] chooses an [`Action`], and [`Guest::apply`] carries it out.

use std::io;
use std::time::Instant;

use crate::guest::control::MigrationRequest;
use crate::guest::fastpath::IoOutcome;
use crate::guest::host::{Syscall, filter};
use crate::guest::ipc::Revealed;
use crate::guest::shm::{self, Use};
use crate::guest::task::{Action, Current, Progress, Server, ThreadIndex, ignore_disconnect};
use crate::guest::{Guest, forward, fs, rollback, signal};
use crate::sys::abi::{self, EINTR, EINVAL};
use crate::sys::ids::Fd;
use crate::sys::optional;
use crate::sys::seccomp::Response;
use crate::syscall::queue::{QueueCall, has_transfers, is_queue_call};
use crate::syscall::{HostCall, Plan};

/// Returns a subsystem's action, unless it has passed.
macro_rules! offer {
    ($handled:expr) => {
        if let Some(action) = $handled {
            return Ok(action);
        }
    };
}

/// Fails a syscall that its caller can do without.
fn deny(current: &mut Current, call: &Syscall) -> io::Result<Action> {
    if call.nr == abi::SYS_MMAP
        && let Ok(path) = current.deputy().file_behind(call.args[4] as i32)
        && optional::is_leftover(&path)
    {
        let path = path + "\0";
        current
            .deputy()
            .try_call_with(abi::SYS_UNLINK, [0; 6], 0, path.as_bytes())?;
    }
    Ok(Action::error(abi::ENOSYS))
}

impl Guest {
    /// Dispatches all syscalls in the inbox.
    pub(super) fn dispatch_all(&mut self) -> io::Result<()> {
        while !self.task.has_ended()
            && let Some(call) = self.task.inbox().take()
        {
            match self.task.thread_with_tid(call.tid()) {
                Some(index) if !call.is_interruptible() => self.dispatch(index, &call)?,
                _ => self
                    .task
                    .host()
                    .respond(&call, Response::Error(abi::ENOSYS))?,
            }
        }
        Ok(())
    }

    /// For load balancing, a syscall counts as the requests that it has needed. The contents of recovery
    /// points do not count: a large one would make the guest seem to wait for home all the time.
    fn dispatch(&mut self, index: ThreadIndex, call: &Syscall) -> io::Result<()> {
        self.end_write_burst(index)?;
        let before = self.task.current(index).deputy().requests_outside_journal();
        let action = self.route(index, call)?;
        // A postponed syscall is counted later, and IPC only polls at home.
        let counts = !matches!(action, Action::Pending);
        self.apply(index, call, action)?;
        if counts
            && !self.task.has_ended()
            && let Some(index) = self.task.thread_with_tid(call.tid())
        {
            let after = self.task.current(index).deputy().requests_outside_journal();
            let requests = after.saturating_sub(before).cast_signed();
            self.task.load().count_syscalls(requests);
        }
        Ok(())
    }

    fn route(&mut self, index: ThreadIndex, call: &Syscall) -> io::Result<Action> {
        // 1. Can the syscall run here and now?
        self.task.current(index).thread_mut().match_restart(call);
        offer!(self.admit(index, call)?);
        let current = &mut self.task.current(index);
        current.thread_mut().begin_syscall(call.nr);
        // The other subsystems do not see these syscalls on a node with time namespaces either.
        if filter::intercepts_clocks() && shm::classify(current, call) == Use::None {
            offer!(signal::emulate_clocks(current, call)?);
        }
        self.fs.begin_syscall(current, call)?;
        if optional::is_denied(call.tid().0, call.nr, &call.args) {
            return deny(current, call);
        }
        offer!(current.check_cpu_for(call)?);
        offer!(self.before_syscall(index, call)?);
        let is_logged = self.is_logged(call);
        let current = &mut self.task.current(index);
        if is_queue_call(call.nr, &call.args) {
            return self.route_queue(index, call);
        }
        match shm::classify(current, call) {
            Use::None if self.mm.allows(call) => return Ok(Action::Native),
            Use::None => {}
            usage => return self.route_shared(index, call, usage),
        }
        offer!(current.cpu_number_syscall(call));
        offer!(self.cpu.on_syscall(current, call)?);
        rollback::before_syscall(current, call)?;
        fs::revoke_permits(current, call)?;

        // 2. Mailbox and stream fds. Any other syscall is ordered after their data.
        let mut server = current.fds().server(call.nr, &call.args);
        if is_logged && server == Server::Cache {
            server = Server::Home;
        }
        let fastpath = &mut self.fastpath;
        let served = self.ipc.on_syscall(current, call, &mut server, fastpath)?;
        if let Some((outcome, revealed)) = served {
            return self.complete_ipc(index, call, outcome, revealed);
        }
        self.fastpath.end_burst();

        forward::probe_target(current, call)?;

        // 3. Local syscalls that the host only tracks.
        match call.nr {
            abi::SYS_RT_SIGRETURN => return signal::sigreturn(current, call),
            abi::SYS_RESTART_SYSCALL => return Ok(Action::error(EINTR)),
            abi::SYS_MREMAP => return self.mm.mremap(current, call),
            abi::SYS_MMAP | abi::SYS_MUNMAP => offer!(self.mm.unmap(current, call)?),
            _ => offer!(self.mm.before_open(current, call)?),
        }

        // 4. Pending signals precede everything else.
        current.set_extra_mask(call)?;
        offer!(current.deliver_before(call)?);

        // 5. Known results, open files, and paths.
        offer!(self.attributes.cached_id(call));
        offer!(current.overrun_syscall(call)?);
        let (maps, cpu) = (self.mm.files(), &mut self.cpu);
        if let Some(action) = self.fs.on_syscall(current, call, server, maps, cpu)? {
            if let Action::ReplyCheckingFds(fd) = action
                && call.as_open().is_some()
            {
                rollback::after_open(current, Fd(fd as i32))?;
                (self.ipc.streams()).after_open(current, call, Fd(fd as i32))?;
            }
            return Ok(action);
        }
        if current.control().has_queued_return() {
            // It has abandoned a long read, which it repeats at home.
            return Ok(Action::Reply(current.thread().code_before(call)));
        }

        // 6. The class in the syscall table.
        Ok(forward::plan_syscall(current, call))
    }

    /// The steps for a syscall that uses forwarded memory, which no cache or stream can serve.
    fn route_shared(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        usage: Use,
    ) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        offer!(self.ipc.mailboxes().await_delivery(current, call));
        if usage == Use::Buffer && current.fds().get(call.fd()).stream().is_some() {
            self.ipc.streams().end_all(current)?;
        }
        self.fastpath.end_burst();
        self.fs.before_forward(current, call);
        forward::probe_target(current, call)?;
        current.set_extra_mask(call)?;
        offer!(current.deliver_before(call)?);
        self.shm.on_syscall(current, call, usage)
    }

    /// The steps for a request of the Python hook.
    fn route_queue(&mut self, index: ThreadIndex, call: &Syscall) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        let queue = match QueueCall::parse(&call.args, &current.memory()) {
            _ if !has_transfers(&call.args) => return Ok(Action::Reply(0)),
            None => return Ok(Action::error(abi::EBADF)),
            Some(queue) => queue,
        };
        offer!(self.ipc.mailboxes().await_delivery(current, call));
        if queue
            .fds()
            .any(|fd| current.fds().get(Fd(fd)).stream().is_some())
        {
            self.ipc.streams().end_all(current)?;
        }
        self.fastpath.end_burst();
        self.fs.before_forward(current, call);
        self.shm.on_queue_call(current, call, &queue)
    }

    /// Forwards a new shared mapping for which the guest would otherwise go home.
    fn or_forwarded_mapping(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        action: Action,
    ) -> io::Result<Action> {
        if let Action::GoHome(_) = action {
            offer!(
                self.shm
                    .map(&mut self.task.current(index), call, &mut self.mm)?
            );
        }
        Ok(action)
    }

    fn admit(&mut self, index: ThreadIndex, call: &Syscall) -> io::Result<Option<Action>> {
        let deadline = self.delegation_deadline();
        let (current, mut procfs) = (&mut self.task.current(index), self.fs.procfs());
        current.thread_mut().end_grace_period();
        if let Some(action) = self
            .fastpath
            .on_syscall(current, call, &self.ipc, deadline)?
        {
            return Ok(Some(action));
        }
        if current.is_leaving() && !procfs.continues_read(current, call) {
            // The syscall is repeated on the destination.
            current.thread_mut().set_futex_deadline(None);
            return Ok(Some(Action::Reply(current.thread().code_before(call))));
        }
        if let Some(action) = current.hold_during_interruption(call) {
            return Ok(Some(action));
        }
        // Missing pages cannot follow `mremap`, are not awaited on thread exit, and would falsify
        // procfs.
        if self.mm.is_in_post_copy()
            && (matches!(call.nr, abi::SYS_MREMAP | abi::SYS_EXIT)
                || procfs.takes_snapshot(current, call))
        {
            return Ok(self.mm.postpone(call));
        }
        Ok((!call.is_64_bit()).then_some(Action::GoHome("makes a 32-bit syscall")))
    }

    fn complete_ipc(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        outcome: IoOutcome,
        revealed: Revealed,
    ) -> io::Result<Action> {
        self.task.observe_outside()?;
        let (before, deadline) = (self.task.freshness(), self.delegation_deadline());
        let action = self.fastpath.complete(
            &mut self.task.current(index),
            call,
            outcome,
            &self.ipc,
            deadline,
        )?;
        self.apply(index, call, action)?;
        revealed.record(&mut self.task, before);
        Ok(Action::Pending)
    }

    /// Sockets are not delegated, and writes not buffered, during post-copy.
    fn delegation_deadline(&self) -> Instant {
        match self.mm.is_in_post_copy() {
            true => Instant::now(),
            false => self.deadline(),
        }
    }

    pub(super) fn apply(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        action: Action,
    ) -> io::Result<()> {
        let mut current = self.task.current(index);
        if let Action::Reply(result) | Action::ReplyCheckingFds(result) = action
            && let Some(protection) = &mut self.protection
        {
            ignore_disconnect(protection.before_result(&mut current, call, result))?;
        }
        match action {
            Action::Reply(result) => current.reply(call, result)?,
            Action::ReplyCheckingFds(result) => current.reply_checking_fds(call, result)?,
            Action::Native => current.run_natively(call)?,
            Action::Resume(result) => current.resume_with(result)?,
            Action::Block(wait) => current.block(call, wait)?,
            Action::Interrupt(mask) => current.interrupt_with_mask(call, mask)?,
            Action::GoHome(why) => current.go_home(call, why)?,
            Action::ReplyAndGoHome(result, why) => {
                current.reply_and_leave(call, result, MigrationRequest::HOME, why)?
            }
            Action::Execute(plan, progress) => {
                let next = self.execute(index, call, *plan, progress)?;
                let next = self.or_forwarded_mapping(index, call, next)?;
                return self.apply(index, call, next);
            }
            Action::Pending => {}
        }
        if self.task.has_ended() {
            return Ok(());
        }
        self.finish_replay()?;
        self.task.current(index).collect_signals()
    }

    fn execute(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        plan: Plan,
        mut progress: Progress,
    ) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        match plan {
            Plan::Forward(mut request) => {
                offer!(self.before_request(index, call, &mut request)?);
                progress.migrating |= self.task.is_leaving();
                let current = &mut self.task.current(index);
                self.cpu.on_forward();
                let deferred = self.fs.on_request(current, call, &mut request);
                match current.unless_disconnected(deferred)? {
                    Some(Some(result)) => return self.complete_deferred(index, call, result),
                    Some(None) => {}
                    None => return Ok(Action::Pending),
                }
                self.forwarder.start(current, call, request, progress)
            }
            Plan::NeedBig(len) => forward::grow_staging(current, call, len, progress),
            Plan::Errno(_) if progress.done > 0 => Ok(Action::Reply(progress.done as i64)),
            Plan::Errno(errno) => Ok(Action::error(errno)),
            Plan::GoHome(why) => Ok(Action::GoHome(why)),
            Plan::Host(kind) => self.host_syscall(index, call, kind),
        }
    }

    fn complete_deferred(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        result: i64,
    ) -> io::Result<Action> {
        let action = self.complete(index, call, result)?;
        if matches!(action, Action::ReplyCheckingFds(_)) {
            let timers = self.protection_deadline().into_iter();
            let deadline = timers.fold(self.delegation_deadline(), Instant::min);
            (self.fs).begin_burst(&mut self.task.current(index), call, deadline);
        }
        Ok(action)
    }

    /// Must precede anything else that is done for a syscall or a stop.
    pub(super) fn end_write_burst(&mut self, index: ThreadIndex) -> io::Result<()> {
        if let Some((fd, len)) = self.fs.end_burst(&mut self.task.current(index))?
            && let Some(protection) = &mut self.protection
        {
            protection.on_longer_write(fd, len);
        }
        Ok(())
    }

    /// The syscalls of the host class.
    fn host_syscall(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        kind: HostCall,
    ) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        Ok(match kind {
            HostCall::SigAction => signal::sigaction(current, call)?,
            HostCall::SigProcMask => signal::sigprocmask(current, call)?,
            HostCall::NanoSleep | HostCall::ClockNanoSleep => signal::nanosleep(current, call)?,
            HostCall::FutexWait => signal::futex(current, call),
            HostCall::MapFile => self.fs.with_mapped_stat(current, call, |current, known| {
                self.mm.mmap_file(current, call, known)
            })?,
            HostCall::MapOwn => self.mm.mmap_anonymous(current, call)?,
            HostCall::Advise => self.mm.madvise(current, call)?,
            HostCall::Key => self.mm.pkey(current, call)?,
            HostCall::Seal => self.mm.mseal(current)?,
            HostCall::Lock => self.mm.mlock(current, call)?,
            HostCall::ShmDetach => Action::error(EINVAL),
            HostCall::CloseRange => fs::close_range(current, call)?,
            HostCall::Pid => Action::Reply(current.home().pid.into()),
            HostCall::Tid => Action::Reply(current.thread().home_tid().0.into()),
            HostCall::SetTidAddress => self.spawner.set_tid_address(current, call),
            HostCall::Fork => self.clone_task(index, call, super::serve)?,
            HostCall::Exec => self.exec(index, call)?,
            HostCall::Exit => self.exit(index, call)?,
            HostCall::Native => Action::Native,
            // The control block and stashed pages would count against a memory limit.
            HostCall::Limit if self.fastpath.is_mapped() => {
                Action::GoHome("sets a memory limit after direct socket I/O")
            }
            HostCall::Limit => {
                self.mm.unstash(current)?;
                forward::to_home(current, call, Progress::default())
            }
            HostCall::SigPending | HostCall::SigSuspend | HostCall::Usage | HostCall::Times => {
                forward::to_home(current, call, Progress::default())
            }
            HostCall::Prctl
            | HostCall::RobustList
            | HostCall::OwnMemory
            | HostCall::DupOverChannel => {
                Action::GoHome("makes a syscall that needs both remote and home state")
            }
        })
    }
}
