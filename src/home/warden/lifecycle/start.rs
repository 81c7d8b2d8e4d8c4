//! Remote starts.
//!
//! 1. A node is chosen: by mosrun, by a host, by a pin, or by mosd through the placement queue.
//! 2. A [`Request::start`] becomes the current request: through `submit` for mosrun, and through
//!    `start_program` for an execve(2).
//! 3. `depart` has `exec` carry it out on an idle host, or else a mover on a new one.
//! 4. `answer_start` releases the blocked caller once it is traced.
//! 5. `complete_departure` records the new location and ends the request.

use std::net::Ipv4Addr;
use std::time::Instant;

use crate::home::mover::start;
use crate::home::program::Tool;
use crate::home::warden::Warden;
use crate::home::warden::exec::{StartFromHome, ToolExec};
use crate::home::warden::link::RESTART;
use crate::home::warden::migration::{Departure, admission};
use crate::home::warden::placement::{Candidate, WORKER_MS, complete_forecast};
use crate::home::warden::tree::{Process, Request, caller, children_of};
use crate::sys::abi::{EBUSY, EHOSTDOWN, SYS_EXECVE};
use crate::sys::ids::Pid;
use crate::sys::seccomp::{Notification, Response, can_wait_killable};
use crate::sys::{stub, tracked};
use crate::wire::control::{Begins, Frozen, Outcome, Target};
use crate::wire::hints::Worker;
use crate::wire::refusal::{Refusal, Retry};

impl Warden {
    /// Serves an execve(2). `None` leaves it blocked, or means that it has been answered.
    pub(crate) fn on_execve(&mut self, call: &Notification) -> Option<Response> {
        let pid = Pid(call.pid);
        if caller(call) != Some(pid) || self.checkpoints.restarts.is_restoring(pid) {
            // The caller is not the thread group leader, or only loads its saved executable.
            return Some(Response::Continue);
        }
        if self
            .tree
            .get_mut(pid)
            .is_some_and(|it| it.rejoin_start(call))
        {
            return None;
        }
        if let Some(exec) = ToolExec::of(call).filter(|exec| self.may_wrap(exec, pid)) {
            return self.wrap_tool(&exec, call, pid);
        }
        if self.pins.may_apply(call) {
            self.locate(pid, call);
            if !self.mover_awaits(pid, call)
                && let Some(node) = self.pinned_node(pid)
            {
                let call = Some(*call);
                self.place(Candidate { pid, call }, node);
                return None;
            }
        }
        if self.execs.is_pending(pid) || self.is_restarted_for_mover(call, pid) {
            self.placement.record(pid, Begins::There);
            return Some(Response::Continue);
        }
        let placed_by_mosrun = pid == self.tree.job().root && self.launcher.fd().is_some();
        // Most programs without a history stay at home, and need no table entry.
        let eligible = self.placement.is_enabled()
            && !placed_by_mosrun
            && (self.placement.expected(pid).is_none() || self.may_place(pid));
        if !eligible || self.mover_awaits(pid, call) {
            return Some(Response::Continue);
        }
        self.placement.enqueue(pid, Some(*call));
        None
    }

    /// Whether a tool is to get its defaults for a cluster. MPI needs ranks that can migrate.
    fn may_wrap(&mut self, exec: &ToolExec, pid: Pid) -> bool {
        self.register(pid);
        let is_mosrun = pid == self.tree.job().root && self.launcher.fd().is_some();
        let is_movable = |it: &Process| !it.is_native() && !it.settings().locked;
        (self.placement.is_enabled() || exec.has_workers)
            && !is_mosrun
            && (exec.tool != Tool::Mpirun || self.tree.is(pid, is_movable))
    }

    fn wrap_tool(&mut self, exec: &ToolExec, call: &Notification, pid: Pid) -> Option<Response> {
        if self.mover_awaits(pid, call) {
            return Some(RESTART);
        }
        // A process has only one tracer.
        let is_starting = |it: &Process| it.request().is_some_and(|it| it.start.is_some());
        if !stub::is_inside(call.ip) || self.tree.is(pid, is_starting) {
            self.cancel_start(pid);
        }
        if let Err(error) = self.execs.wrap(exec, call, &self.listener) {
            log::info!("the new program of process {pid} keeps its own defaults: {error}");
        }
        None
    }

    /// Whether `call` was interrupted, and the mover of its start has attached since.
    fn is_restarted_for_mover(&self, call: &Notification, pid: Pid) -> bool {
        let is_starting = |it: &Process| it.request().is_some_and(|it| it.start.is_some());
        !can_wait_killable()
            && self.tree.is(pid, is_starting)
            && self.movers.is_attached(pid, Pid(call.pid))
    }

    fn is_available(&self, process: &Process) -> bool {
        !process.is_busy()
            && !self.movers.holds(process.pid())
            && !self.checkpoints.is_gathering()
            && self.mosd.is_connected()
    }

    /// Keeps a returning process and its siblings from leaving again automatically.
    pub(crate) fn hold_at_home(&mut self, pid: Pid) {
        self.holds.begin(pid, Instant::now());
        if let Some(siblings) = self.placement.siblings(pid) {
            self.holds.extend_to(pid, siblings);
        }
    }

    pub(crate) fn is_held(&self, pid: Pid) -> bool {
        let now = Instant::now();
        self.holds.has(pid, now)
            || self
                .holds
                .has_siblings(|| self.placement.siblings(pid), now)
    }

    pub(super) fn may_place(&mut self, pid: Pid) -> bool {
        self.register(pid);
        self.tree
            .is(pid, |it| !it.settings().locked && self.is_available(it))
            && !self.is_held(pid)
    }

    /// The pinned node of a process that is free to go there.
    pub(crate) fn pinned_node(&self, pid: Pid) -> Option<Ipv4Addr> {
        let (process, node) = (self.tree.get(pid)?, self.pins.node(&self.tree, pid)?);
        let free = self.is_available(process)
            && process.frozen() == Frozen::No
            && !self.readers.are_recent(pid)
            && admission::ptrace_obstacle(process, &self.movers).is_none();
        free.then_some(node)
    }

    /// Removes a pin, after the existing children have inherited it.
    pub(crate) fn unpin(&mut self, pid: Pid) {
        if self.pins.has(pid) {
            children_of(pid).for_each(|child| self.register(child));
            self.pins.forget(pid);
        }
    }

    /// Asks mosd to place queued candidates. Those without a timely reply stay at home.
    pub(crate) fn run_placement(&mut self, now: Instant) {
        self.placement.end_pause(now);
        for pid in self.pool_workers.take_overdue(now) {
            self.release_worker(pid);
        }
        while let Some(candidate) = self.placement.next_overdue(now, || {
            self.movers.is_saturated() || self.slots.has_workers()
        }) {
            self.place(candidate, self.home());
        }
        while !self.movers.is_saturated()
            && self.mosd.is_connected()
            && let Some((candidate, forecast)) = self.placement.next_candidate()
        {
            let is_worker = self.placement.expects_workers()
                && forecast.is_some_and(|it| it.milliseconds >= WORKER_MS);
            let is_placed = |pid| self.slots.is_held(pid) || self.pool_workers.has(pid);
            if candidate.call.is_none() && is_placed(candidate.pid) {
                continue;
            }
            let forecast = forecast
                .filter(|_| {
                    self.may_place(candidate.pid) && !self.placement.is_coordinator(candidate.pid)
                })
                .and_then(|it| {
                    complete_forecast(candidate, it, is_worker, &self.tree, &self.execs)
                });
            if let Some(forecast) = forecast {
                let mut id = self.next_id();
                if let Some(process) = self.tree.get(candidate.pid).filter(|_| is_worker) {
                    let (needs_mb, is_lasting) = (process.settings().needmem, false);
                    id = Worker {
                        needs_mb,
                        is_lasting,
                    }
                    .query(id);
                    self.mosd.on_worker(candidate.pid);
                }
                let (pid, executes) = (candidate.pid, candidate.call.is_some());
                self.mosd
                    .send_needs(self.placement.cpu_needs(&self.tree, pid, executes));
                self.mosd.send(&self.placement.ask(id, candidate, forecast));
            } else if let Some(call) = candidate.call {
                self.placement.throttle(candidate.pid);
                self.listener.reply(&call, Response::Continue);
            }
        }
    }

    /// Carries out a placement decision.
    pub(crate) fn place(&mut self, Candidate { pid, call }: Candidate, node: Ipv4Addr) {
        let remote = node != self.home();
        let begins = if remote { Begins::There } else { Begins::Here };
        self.placement.record(pid, begins);
        if let Some(call) = call {
            let waits_for_mover = remote
                && !self.listener.was_interrupted(&call)
                && self.start_program(&call, pid, node).is_none();
            if !waits_for_mover {
                self.listener.reply(&call, Response::Continue);
            }
        } else if remote && self.may_place(pid) {
            let mut request = Request::new(Target::Node(node));
            request.is_worker = true;
            self.submit(pid, request);
        }
    }

    /// Starts the next program of `pid` on `node`. `call` is the execve(2), or a deputy's notice of
    /// it. `None` leaves the reply to `answer_start`.
    pub(crate) fn start_program(
        &mut self,
        call: &Notification,
        pid: Pid,
        node: Ipv4Addr,
    ) -> Option<Response> {
        self.register(pid);
        // A signal can restart the call, after or before the mover has attached.
        if call.nr as u64 != SYS_EXECVE && self.movers.is_attached(pid, Pid(call.pid)) {
            return Some(Response::Value(0));
        }
        let process = self.tree.get_mut(pid)?;
        let restarted = process.take_start().is_some();
        if !restarted && process.is_busy() {
            return Some(Response::Error(EBUSY));
        }
        process.await_start(*call, None);
        if !restarted {
            process.accept(Request::start(node, true));
            self.depart(pid, node, Some(true));
        }
        None
    }

    /// Returns false if `pid` is not blocked in an execve(2), or no idle host suits it.
    pub(super) fn try_idle_host(&mut self, pid: Pid, node: Ipv4Addr) -> bool {
        let Some(process) = self
            .tree
            .get(pid)
            .filter(|it| it.is_blocked_in_exec() && !it.settings().survives)
        else {
            return false;
        };
        let nmigs = process.settings().nmigs;
        let start = StartFromHome {
            departure: Departure { node, nmigs },
            remote_ns: self.cpu_times.remote_ns(pid),
        };
        let may_leave = |_: &_| !self.cpu_times.blocks_departure(pid, &self.movers);
        let host = self.idle_hosts.acquire(&self.tree, pid, node, may_leave);
        let begun = host.is_some_and(|host| self.execs.begin_on_idle_host(pid, host, start));
        if begun {
            self.answer_start(pid, Ok(()));
        }
        begun
    }

    /// The execve(2) has failed. Its mover must be gone before the process tries another program.
    pub(crate) fn cancel_start(&mut self, pid: Pid) {
        while let Some(id) = self.movers.kill_outbound(pid) {
            self.finish_mover(id, true);
        }
    }

    pub(crate) fn advance_execs(&mut self) {
        for (pid, _) in self.execs.fds().collect::<Vec<_>>() {
            if let Some((to, outcome)) = self.execs.advance(pid) {
                self.complete_departure(pid, to, outcome);
            }
        }
    }

    /// mosrun has executed the first program: submits the requests that were deferred until then.
    pub(crate) fn on_launched(&mut self) {
        self.launcher.close();
        let pids = self.tree.pids().into_iter();
        let deferred = pids.filter_map(|pid| {
            let process = self.tree.get_mut(pid)?;
            Some((pid, process.take_request(|it| it.start.is_none())?))
        });
        for (pid, request) in deferred.collect::<Vec<_>>() {
            self.submit(self.tree.resolve(pid), request);
        }
    }

    /// A mosrun within the job asks to start its program on `node`.
    pub(crate) fn on_nested_mosrun(
        &mut self,
        call: &Notification,
        pid: Pid,
        node: Ipv4Addr,
        may_stay: bool,
    ) -> Option<Response> {
        if self.mover_awaits(pid, call) {
            return Some(RESTART);
        }
        if self.tree.get_mut(pid)?.rejoin_start(call) {
            return None;
        }
        if self.is_restarted_for_mover(call, pid) {
            return Some(Response::Value(0));
        }
        self.unpin(pid);
        let process = self.tree.get_mut(pid)?;
        if stub::is_inside(call.ip) {
            // It must start from home, where the syscall is restarted.
            process.await_migration(*call, Target::Home);
            if !process.has_request() {
                self.send_to(pid, Target::Home);
            }
            return Some(self.restart_own_call(pid));
        }
        process.await_start(*call, Some((node, may_stay)));
        self.resume_start(pid);
        None
    }

    /// Submits a deferred start, if the process is at home and free.
    pub(super) fn resume_start(&mut self, pid: Pid) {
        if !self.movers.holds(pid)
            && let Some(request) = self.tree.get_mut(pid).and_then(Process::resume_start)
        {
            self.submit(pid, request);
        }
    }

    /// Lets `pid` execute its program, or refuses. Returns false if it was not waiting.
    pub(super) fn answer_start(&mut self, pid: Pid, verdict: Result<(), &str>) -> bool {
        if pid == self.tree.job().root && self.launcher.reply(pid, verdict) {
            return true;
        }
        let Some(call) = self.tree.get_mut(pid).and_then(Process::take_start) else {
            return false;
        };
        let response = match verdict {
            _ if call.nr as u64 == SYS_EXECVE => Response::Continue,
            Ok(()) => Response::Value(0),
            Err(why) => {
                tracked::say(pid.0, &format!("mosrun: {why}\n"));
                Response::Error(EHOSTDOWN)
            }
        };
        self.listener.reply(&call, response);
        true
    }

    /// After a failure, a program that may not run at home is refused, or killed if it has begun.
    pub(super) fn on_start_outcome(
        &mut self,
        pid: Pid,
        to: Target,
        may_stay: bool,
        outcome: &Outcome,
    ) {
        let (Target::Node(node), Outcome::Stayed(Refusal { why, retry })) = (to, outcome) else {
            self.answer_start(pid, Ok(()));
            return;
        };
        if may_stay {
            // If it was still waiting, the node is at fault, and would delay each further program.
            let waited = self.answer_start(pid, Ok(()));
            if waited && *retry == Retry::AfterChange && !tracked::ends(pid.0) {
                self.pins.forget_nodes(|pinned| pinned == node);
            }
        } else if !self.answer_start(pid, Err(&start::no_way(node, why))) {
            start::refuse(pid.0, node, why);
        }
    }
}
