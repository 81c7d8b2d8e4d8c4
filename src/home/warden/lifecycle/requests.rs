//! A request from submission to outcome.

use crate::home::mover::Job;
use crate::home::warden::Warden;
use crate::home::warden::checkpoint::syscall_result;
use crate::home::warden::link::{HostId, RESTART};
use crate::home::warden::migration::admission::{self, Admission, Route, Starting, refused};
use crate::home::warden::tree::{OwnRequest, OwnStep, Process, Request};
use crate::sys::abi::{ECONNREFUSED, EPERM};
use crate::sys::ids::Pid;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::stub;
use crate::wire::control::{Outcome, Target, ToMosd};
use crate::wire::events::{Change, Event};
use crate::wire::refusal::Refusal;

impl Warden {
    /// Submits a request for which nobody waits.
    pub(crate) fn send_to(&mut self, pid: Pid, to: Target) {
        self.submit(pid, Request::new(to));
    }

    pub(crate) fn submit(&mut self, pid: Pid, request: Request) {
        if !self.tree.is_alive(pid) {
            return self.report(pid, &request, Outcome::Gone);
        }
        self.admit(pid, request);
        self.submit_next(pid);
    }

    fn admit(&mut self, pid: Pid, request: Request) {
        let home = self.home();
        let Some(process) = self.tree.get_mut(pid) else {
            return;
        };
        process.refresh_frozen();
        let starting = Starting {
            job: self.launcher.fd().is_some(),
            program: self.execs.is_pending(pid),
        };
        match admission::admit(process, &request, &self.movers, home, starting) {
            Admission::Report(outcome) => self.report(pid, &request, outcome),
            Admission::Queue => {
                if let Some(earlier) = process.enqueue(request) {
                    self.report(pid, &earlier, refused("superseded by another request"));
                }
            }
            Admission::Defer => process.accept(request),
            Admission::Fail(why) => {
                process.accept(request);
                self.fail_departure(pid, refused(why));
            }
            Admission::Thaw => {
                process.accept(request);
                self.start_local_mover(pid, &Job::Thaw { pid: pid.0 });
            }
            Admission::Refreeze(why) => {
                let result = process.refreeze(why);
                let outcome = result.map_or_else(refused, |()| Outcome::Done);
                self.report(pid, &request, outcome);
            }
            Admission::Proceed => self.carry_out(pid, request),
        }
    }

    fn carry_out(&mut self, pid: Pid, request: Request) {
        let home = self.home();
        let Some(process) = self.tree.get_mut(pid) else {
            return;
        };
        let route = admission::route(process, request.to, home);
        let needs_mover = !matches!(route, None | Some(Route::Hold | Route::Forward));
        if needs_mover && !self.cpu_times.release(pid) {
            // It is retried when the warden has detached.
            return process.accept(request);
        }
        if request.to.is_at_home() && request.to != Target::Home {
            self.pins.on_forced_return(process, home);
        }
        self.checkpoints.on_request(process, request.to);
        let Some(route) = route else {
            return self.report(pid, &request, Outcome::Done);
        };
        process.accept(request);
        match route {
            Route::Freeze(freeze) => {
                if let Some(job) = self.mover_job(pid, home, None) {
                    self.start_local_mover(pid, &Job::Freeze(job, freeze));
                }
            }
            Route::Checkpoint(then) => self.checkpoint(pid, then),
            Route::Hold => self.hold_member(pid),
            Route::Depart(_) if request.is_worker && self.is_held(pid) => {
                let why = Refusal::passing("a sibling has had to return home");
                self.complete(pid, Outcome::Stayed(why));
            }
            Route::Depart(node) => {
                let throttled = request.start.is_none() && self.movers.is_saturated();
                match throttled || self.cpu_times.blocks_departure(pid, &self.movers) {
                    true => self.movers.queue_departure(pid),
                    false => self.depart(pid, node, request.start),
                }
            }
            Route::Forward => self.forward(pid),
        }
    }

    /// Passes the current request to the host. If none is connected yet, this is called again later.
    pub(super) fn forward(&mut self, pid: Pid) {
        let (id, home) = (self.next_id(), self.home());
        // While a mover is taking it away, the current request is still that departure.
        if self.movers.departure(pid).is_none()
            && let Some(process) = self.tree.get_mut(pid)
            && let Some((host, message)) = process.forward(id, home)
            && !self.send_host(host, &message)
        {
            self.complete(pid, refused("the remote node does not respond"));
        }
    }

    /// Submits the queued request, or the return after a checkpoint, if the process is idle.
    pub(super) fn submit_next(&mut self, pid: Pid) {
        if let Some(process) = self.tree.get_mut(pid).filter(|it| !it.has_request()) {
            let queued = process.take_queued(|_| true);
            if let Some(next) = queued.or_else(|| self.checkpoints.take_return(process)) {
                self.submit(pid, next);
            }
        }
    }

    /// Submits the current request again, unless a host has it.
    pub(crate) fn retry(&mut self, pid: Pid) {
        if let Some(request) = self.tree.get_mut(pid).and_then(Process::take_for_retry) {
            self.submit(pid, request);
        }
    }

    /// `host` reports the outcome of forwarded request `id`. A mover may have completed it already.
    pub(crate) fn on_host_outcome(&mut self, host: HostId, pid: Pid, id: u64, outcome: Outcome) {
        let home = self.home();
        let Some(process) = self.tree.get_mut(pid) else {
            return;
        };
        let (Some(request), Some(asked)) = (process.request(), process.forwarded_as(id)) else {
            return;
        };
        if outcome.is_done() {
            process.on_sent_on(host, home);
            if request.goes_home(home) && self.movers.holds(pid) {
                // The mover completes it.
                return;
            }
            if request.to.is_at_home() && !request.goes_home(home) {
                // It has only returned. The freeze or checkpoint comes next.
                process.withdraw_from(asked);
                return self.retry(pid);
            }
        }
        self.complete(pid, outcome);
    }

    /// Ends the current request, and resumes everything that has waited for it.
    pub(super) fn complete(&mut self, pid: Pid, outcome: Outcome) {
        let Some(process) = self.tree.get_mut(pid) else {
            if !outcome.is_done() {
                // It exited before it left.
                self.accounting().set_remote(pid, false);
            }
            return;
        };
        let Some(request) = process.finish(&outcome) else {
            return;
        };
        let step = process.advance_own_request(request.to, outcome.is_done());
        if !outcome.is_done() {
            self.survivors.on_failure(pid);
            if process.is_home() {
                self.accounting().set_remote(pid, false);
            }
        }
        match step {
            Some(OwnStep::Start) => self.resume_start(pid),
            Some(OwnStep::Submit(to)) => self.send_to(pid, to),
            Some(OwnStep::Report(call, succeeded)) => {
                let response = self.own_result(&call, pid, request.to, succeeded);
                self.listener.reply(&call, response);
            }
            None => {}
        }
        self.report(pid, &request, outcome);
        self.release_worker(pid);
        // Before the next request, which could keep it away.
        self.recall_for_writer(pid);
        self.resume_syscalls(pid);
        self.submit_next(pid);
    }

    /// Delivers an outcome to whoever made the request.
    pub(super) fn report(&mut self, pid: Pid, request: &Request, outcome: Outcome) {
        self.checkpoints
            .on_outcome(&self.tree, pid, request, &outcome);
        if let Target::Freeze { .. } | Target::Continue | Target::Save(_) = request.to {
            Event::of(pid, Change::Request(request.to, outcome.clone())).report();
        }
        if let Some(may_stay) = request.start {
            self.on_start_outcome(pid, request.to, may_stay, &outcome);
        }
        if let Some(id) = request.id {
            self.mosd.send(&ToMosd::Moved { id, outcome });
        }
    }

    /// Serves a process's own request, both when it is made and when its syscall is restarted.
    pub(crate) fn on_own_request(
        &mut self,
        call: &Notification,
        pid: Pid,
        to: Target,
    ) -> Option<Response> {
        if self.mover_awaits(pid, call) {
            return Some(RESTART);
        }
        let process = self.tree.get_mut(pid)?;
        let previous = process.take_own_request(Pid(call.pid));
        if let Some(OwnRequest::Done {
            to: ended,
            succeeded,
        }) = previous
            && ended == to
        {
            if succeeded {
                process.signal_migration();
            }
            if matches!(to, Target::Save(_)) {
                self.submit_next(pid);
            }
            return Some(self.own_result(call, pid, to, succeeded));
        }
        if let Some(response) = process.check_own_request(call, to, previous) {
            return Some(response);
        }
        process.await_migration(*call, to);
        self.send_to(pid, to);
        // At home, the reply waits until the mover has asked the thread to stop.
        stub::is_inside(call.ip).then(|| self.restart_own_call(pid))
    }

    pub(super) fn restart_own_call(&mut self, pid: Pid) -> Response {
        let process = self.tree.get_mut(pid);
        process.map_or(RESTART, Process::restart_own_call)
    }

    fn own_result(&self, call: &Notification, pid: Pid, to: Target, succeeded: bool) -> Response {
        match (to, succeeded) {
            (Target::Save(_), true) => {
                let last = self.tree.get(pid).map(|it| self.checkpoints.number(it, 1));
                Response::Value(syscall_result(call, last.unwrap_or(0)))
            }
            (_, true) => Response::Value(0),
            (Target::Hosted, false) => Response::Error(ECONNREFUSED),
            (_, false) => Response::Error(EPERM),
        }
    }
}
