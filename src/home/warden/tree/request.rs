//! The requests to migrate, freeze or checkpoint one process: one current, and at most one queued.

use std::net::Ipv4Addr;

use crate::home::warden::link::{HostId, RESTART};
use crate::home::warden::tree::Process;
use crate::sys::abi::{EBUSY, EPERM, SYS_EXECVE};
use crate::sys::ids::Pid;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{process, procfs, stub};
use crate::wire::control::{Outcome, Target};
use crate::wire::ctl::ToHost;

#[derive(Clone, Copy)]
pub struct Request {
    /// Set if mosd waits for the outcome.
    pub id: Option<u64>,
    pub to: Target,
    /// Set for a remote start: whether the program may run at home if that fails.
    pub start: Option<bool>,
    /// Whether it waits for a request in progress, instead of being refused.
    pub may_queue: bool,
    /// The process has only just started.
    pub is_worker: bool,
    forwarded: Option<Forwarded>,
}

/// The host that carries out a request, and the ID that its reply will have.
#[derive(Clone, Copy)]
pub struct Forwarded {
    id: u64,
    host: HostId,
}

impl Request {
    pub fn new(to: Target) -> Request {
        Request {
            id: None,
            to,
            start: None,
            may_queue: false,
            is_worker: false,
            forwarded: None,
        }
    }

    pub fn queued(to: Target) -> Request {
        Request {
            may_queue: true,
            ..Request::new(to)
        }
    }

    pub fn start(node: Ipv4Addr, may_stay: bool) -> Request {
        Request {
            start: Some(may_stay),
            ..Request::new(Target::Node(node))
        }
    }

    pub fn goes_home(&self, home: Ipv4Addr) -> bool {
        self.to == Target::Home || self.to == Target::Node(home)
    }
}

/// A request that the process made itself. Its syscall is restarted after the migration, and only
/// then receives the result.
#[derive(Clone, Copy)]
pub enum OwnRequest {
    /// A remote start. `deferred` holds the arguments of [`Request::start`] until it can begin.
    Start {
        call: Notification,
        deferred: Option<(Ipv4Addr, bool)>,
    },
    /// The syscall is blocked.
    Waiting {
        call: Notification,
        to: Target,
    },
    /// The syscall will be restarted.
    Moving {
        to: Target,
    },
    Done {
        to: Target,
        succeeded: bool,
    },
}

/// What an [`OwnRequest`] needs next.
pub enum OwnStep {
    /// Reply with the outcome: success or failure.
    Report(Notification, bool),
    Submit(Target),
    Start,
}

#[derive(Default)]
pub(super) struct Requests {
    current: Option<Request>,
    next: Option<Request>,
    own: Option<OwnRequest>,
    seized: bool,
    last_refusal: Option<String>,
}

impl Process {
    pub fn request(&self) -> Option<Request> {
        self.requests.current
    }

    pub fn target(&self) -> Option<Target> {
        self.request().map(|request| request.to)
    }

    /// Whether its next program starts on another node, which already counts it as load.
    pub fn starts_remotely(&self) -> bool {
        self.request().is_some_and(|it| it.start.is_some())
    }

    pub fn has_request(&self) -> bool {
        self.request().is_some()
    }

    /// The current request and the queued one.
    pub fn all_requests(&self) -> impl Iterator<Item = Request> + use<> {
        self.request().into_iter().chain(self.requests.next)
    }

    /// Whether it is unavailable for a remote start or for placement.
    pub fn is_busy(&self) -> bool {
        self.has_request() || self.requests.own.is_some() || self.native
    }

    pub fn last_refusal(&self) -> Option<String> {
        self.requests.last_refusal.clone()
    }

    pub fn accept(&mut self, request: Request) {
        self.requests.current = Some(request);
    }

    /// Queues a request, and returns the one that it supersedes.
    pub fn enqueue(&mut self, request: Request) -> Option<Request> {
        self.requests.next.replace(request)
    }

    pub fn take_request(&mut self, test: impl FnOnce(&mut Request) -> bool) -> Option<Request> {
        self.requests.current.take_if(test)
    }

    pub fn take_queued(&mut self, test: impl FnOnce(&mut Request) -> bool) -> Option<Request> {
        self.requests.next.take_if(test)
    }

    /// Takes the current request if no host has it and the process can be reached.
    pub fn take_for_retry(&mut self) -> Option<Request> {
        let reachable = !self.lacks_host();
        self.take_request(|request| reachable && request.forwarded.is_none())
    }

    /// Ends the current request.
    pub fn finish(&mut self, outcome: &Outcome) -> Option<Request> {
        let request = self.requests.current.take()?;
        self.requests.last_refusal = match outcome {
            Outcome::Stayed(why) => Some(why.to_string()),
            _ => None,
        };
        self.requests.seized = false;
        Some(request)
    }

    /// Records whether the mover of the current request has asked the process to stop.
    pub fn set_seized(&mut self, seized: bool) {
        self.requests.seized = seized && self.has_request();
    }

    /// Whether a mover waits for the calling thread to stop, so that its syscall can be restarted.
    pub fn is_stopping(&self, call: &Notification) -> bool {
        let is_mover = |tracer| tracer != 0 && tracer != process::pid();
        self.requests.seized && procfs::status(call.pid).is_ok_and(|it| is_mover(it.tracer))
    }

    /// Returns the message that passes the current request to the host, at most once.
    pub fn forward(&mut self, id: u64, home: Ipv4Addr) -> Option<(HostId, ToHost)> {
        let (host, pid) = (self.host?, self.pid().0);
        let request = self.requests.current.as_mut();
        let request = request.filter(|request| request.forwarded.is_none())?;
        request.forwarded = Some(Forwarded { id, host });
        let to = match request.to {
            Target::Hosted => Target::Node(home),
            to if to == Target::Node(home) || to.is_at_home() => Target::Home,
            to => to,
        };
        let message = ToHost::Move {
            pid,
            id,
            to,
            patient: request.may_queue,
        };
        Some((host, message))
    }

    /// The host to which the current request was forwarded, if it was forwarded with this ID.
    pub fn forwarded_as(&self, id: u64) -> Option<HostId> {
        let forwarded = self.request()?.forwarded?;
        (forwarded.id == id).then_some(forwarded.host)
    }

    /// Takes the current request back from `host`.
    pub fn withdraw_from(&mut self, host: HostId) {
        if let Some(request) = &mut self.requests.current {
            request.forwarded.take_if(|to| to.host == host);
        }
    }

    /// `host` has carried out the current request. The next host may not have reported yet.
    pub fn on_sent_on(&mut self, host: HostId, home: Ipv4Addr) {
        let node = match self.target() {
            Some(Target::Node(node)) if node != home => node,
            Some(Target::Hosted) => home,
            _ => return,
        };
        if self.host == Some(host) && self.node() != Some(node) {
            self.on_departure(node, self.settings.nmigs);
        }
    }

    pub fn own_request(&self) -> Option<OwnRequest> {
        self.requests.own
    }

    /// Takes its own request, unless another thread is blocked in it and still needs a reply.
    pub fn take_own_request(&mut self, tid: Pid) -> Option<OwnRequest> {
        self.requests.own.take_if(|own| match own {
            OwnRequest::Start { call, .. } | OwnRequest::Waiting { call, .. } => call.pid == tid.0,
            _ => true,
        })
    }

    /// The immediate response to its own request for `to`, if no migration is needed or possible.
    pub fn check_own_request(
        &mut self,
        call: &Notification,
        to: Target,
        previous: Option<OwnRequest>,
    ) -> Option<Response> {
        if self.native {
            return Some(Response::Error(EPERM));
        }
        // The syscall shows where it runs, even if its mover has not reported yet.
        let remote = stub::is_inside(call.ip);
        let arrived = match to {
            Target::Best => true,
            Target::Home => !remote,
            Target::Node(node) => remote && self.node() == Some(node),
            _ => false,
        };
        if !arrived {
            return self.requests.own.map(|_| Response::Error(EBUSY));
        }
        if matches!(previous, Some(OwnRequest::Moving { .. })) {
            self.signal_migration();
        }
        Some(Response::Value(0))
    }

    pub fn await_migration(&mut self, call: Notification, to: Target) {
        self.requests.own = Some(OwnRequest::Waiting { call, to });
    }

    pub fn await_start(&mut self, call: Notification, deferred: Option<(Ipv4Addr, bool)>) {
        self.requests.own = Some(OwnRequest::Start { call, deferred });
    }

    /// If `restarted` repeats the syscall that waits for a start, it takes that one's place.
    pub fn rejoin_start(&mut self, restarted: &Notification) -> bool {
        let Some(OwnRequest::Start { call, .. }) = &mut self.requests.own else {
            return false;
        };
        let is_same =
            (call.pid, call.nr, call.args) == (restarted.pid, restarted.nr, restarted.args);
        if is_same {
            *call = *restarted;
        }
        is_same
    }

    /// Turns a deferred start into a request, once the process is idle at home.
    pub fn resume_start(&mut self) -> Option<Request> {
        let idle = self.is_home() && !self.has_request();
        match &mut self.requests.own {
            Some(OwnRequest::Start { deferred, .. }) if idle => deferred
                .take()
                .map(|(node, may_stay)| Request::start(node, may_stay)),
            _ => None,
        }
    }

    /// Whether the syscall that waits for a start is the execve(2) itself.
    pub fn is_blocked_in_exec(&self) -> bool {
        matches!(self.requests.own, Some(OwnRequest::Start { call, .. }) if call.nr as u64 == SYS_EXECVE)
    }

    /// Takes the syscall that waits for a start.
    pub fn take_start(&mut self) -> Option<Notification> {
        let OwnRequest::Start {
            call,
            deferred: None,
        } = self.requests.own?
        else {
            return None;
        };
        self.requests.own = None;
        Some(call)
    }

    /// The response that restarts the blocked syscall: in the kernel at home, or else in the host.
    pub fn restart_own_call(&mut self) -> Response {
        match self.requests.own {
            Some(OwnRequest::Waiting { call, to }) => {
                self.requests.own = Some(OwnRequest::Moving { to });
                if stub::is_inside(call.ip) {
                    return Response::Value(crate::wire::channel::ABORTED);
                }
            }
            Some(OwnRequest::Start { .. }) => self.requests.own = None,
            _ => {}
        }
        RESTART
    }

    /// The blocked syscall that keeps a mover from stopping the process.
    pub fn blocking_call(&self) -> Option<Notification> {
        match self.requests.own? {
            OwnRequest::Waiting { call, .. } if !stub::is_inside(call.ip) => Some(call),
            OwnRequest::Start { call, deferred } => deferred.map(|_| call),
            _ => None,
        }
    }

    /// Advances its own request after a request for `ended` is over.
    pub fn advance_own_request(&mut self, ended: Target, succeeded: bool) -> Option<OwnStep> {
        let own = &mut self.requests.own;
        match (*own)? {
            OwnRequest::Start { .. } => Some(OwnStep::Start),
            OwnRequest::Waiting { call, to } if to == ended => {
                *own = None;
                Some(OwnStep::Report(call, succeeded))
            }
            OwnRequest::Waiting { to, .. } => Some(OwnStep::Submit(to)),
            OwnRequest::Moving { to } if to == ended => {
                // A new host serves the restarted syscall itself.
                let served = to == Target::Hosted && succeeded;
                *own = (!served).then_some(OwnRequest::Done { to, succeeded });
                None
            }
            _ => None,
        }
    }

    /// Sends the migration signal, unless it would interrupt the restart of its own request.
    pub fn notify_migration(&mut self) {
        use OwnRequest::{Done, Moving};
        if !matches!(self.requests.own, Some(Moving { .. } | Done { .. })) {
            self.signal_migration();
        }
    }
}
