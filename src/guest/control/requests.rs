//! Migration requests and their outcomes.

use std::time::{Duration, Instant};

use crate::guest::control::{Control, ControlEvent, STOPPED};
use crate::wire::control::{Outcome, Target, ToMosd};
use crate::wire::ctl::{FromHost, ToHost};
use crate::wire::hints::{self, ReturnLimit};
use crate::wire::refusal::Refusal;

/// mosd renews a limit once a second.
const LIMIT_LIFETIME: Duration = Duration::from_millis(1500);

/// A request of mosd that applies only while the guest has little to send home.
pub(super) struct LimitedReturn {
    id: u64,
    limit: ReturnLimit,
    expires: Instant,
}

impl Control {
    pub(super) fn on_move(&mut self, id: u64, to: Target, may_wait: bool) {
        let Some(limit) = ReturnLimit::of_request(id) else {
            return self.queue_request(MigrationRequest::by(Requester::Mosd(id), to, may_wait));
        };
        let (id, expires) = (hints::split(id).0, Instant::now() + LIMIT_LIFETIME);
        self.limited_return = Some(LimitedReturn { id, limit, expires });
    }

    pub(crate) fn return_limit(&mut self) -> Option<ReturnLimit> {
        (self.limited_return).take_if(|it| it.expires <= Instant::now());
        Some(self.limited_return.as_ref()?.limit)
    }

    pub(crate) fn cancel_limited_return(&mut self) {
        self.limited_return = None;
    }

    pub(crate) fn queue_limited_return(&mut self) {
        if let Some(LimitedReturn { id, .. }) = self.limited_return.take() {
            let requester = Requester::MosdWithLimit(id);
            self.queue_request(MigrationRequest::by(requester, Target::Home, false));
        }
    }

    /// Whether the event loop is about to stop the guest for such a return.
    pub(crate) fn has_queued_return(&self) -> bool {
        (self.events.iter()).any(|it| matches!(it, ControlEvent::Migrate(it) if !it.may_pre_copy()))
    }

    pub(super) fn queue_request(&mut self, request: MigrationRequest) {
        if let Some(Requester::Mosd(id) | Requester::MosdWithLimit(id)) = request.requester {
            self.unanswered.insert(id, request.to);
        }
        self.events.push_back(ControlEvent::Migrate(request));
    }

    /// Takes a queued request to migrate to a node other than home.
    pub(crate) fn take_onward_request(&mut self) -> Option<MigrationRequest> {
        let is_onward = |to| matches!(to, Target::Node(node) if node != self.home.node);
        let (at, request) = self
            .events
            .iter()
            .enumerate()
            .find_map(|(at, it)| match it {
                ControlEvent::Migrate(request) if is_onward(request.to) => Some((at, *request)),
                _ => None,
            })?;
        self.events.remove(at);
        Some(request)
    }

    /// Takes the queued requests to discard the copy of the memory at home.
    pub(crate) fn take_discard_request(&mut self) -> bool {
        let before = self.events.len();
        (self.events).retain(|it| !matches!(it, ControlEvent::Warden(ToHost::FreeCopy { .. })));
        self.events.len() < before
    }

    /// The outcome of a request that is already satisfied or cannot be attempted.
    pub fn refusal(&self, to: Target) -> Option<Outcome> {
        let here = self.guest.as_ref().map(|guest| guest.node);
        match to {
            Target::Node(node) if Some(node) == here => Some(Outcome::Done),
            Target::Best | Target::Hosted => Some(Outcome::Done),
            Target::Freeze { .. } | Target::Continue | Target::Save(_) => Some(Outcome::Stayed(
                Refusal::lasting("a guest can be frozen only on its home node"),
            )),
            _ if self.stopped => Some(Outcome::Stayed(Refusal::lasting(STOPPED))),
            _ => None,
        }
    }

    /// Refuses requests that were queued before the process stopped.
    pub(super) fn refuse_requests(&mut self) {
        for event in std::mem::take(&mut self.events) {
            if let ControlEvent::Migrate(request) = &event
                && let Some(outcome) = self.refusal(request.to)
            {
                self.report(request, outcome);
            } else {
                self.events.push_back(event);
            }
        }
    }

    pub fn report(&mut self, request: &MigrationRequest, outcome: Outcome) {
        let pid = self.home.pid;
        match request.requester {
            Some(Requester::Warden(id)) => self.send(&FromHost::Moved { pid, id, outcome }),
            Some(Requester::Mosd(id) | Requester::MosdWithLimit(id))
                if self.unanswered.remove(&id).is_some() =>
            {
                self.send_to_mosd(&ToMosd::Moved { id, outcome });
            }
            _ => {}
        }
    }

    /// Answers mosd's remaining requests when the guest is gone. The warden resends its own to the
    /// next host.
    pub fn finish_requests(&mut self, outcome: impl Fn(Target) -> Outcome) {
        for (id, to) in std::mem::take(&mut self.unanswered) {
            let outcome = outcome(to);
            self.send_to_mosd(&ToMosd::Moved { id, outcome });
        }
    }
}

/// Who awaits the outcome, and their request ID.
#[derive(Clone, Copy, Debug)]
pub enum Requester {
    Warden(u64),
    Mosd(u64),
    /// See [`ReturnLimit`].
    MosdWithLimit(u64),
}

#[derive(Clone, Copy, Debug)]
pub struct MigrationRequest {
    requester: Option<Requester>,
    pub to: Target,
    /// Wait for a migration in progress instead of failing.
    pub may_wait: bool,
    /// The guest cannot continue on this node.
    pub is_forced: bool,
    /// It is to stay only if the return really fails, and not on an estimate of home's memory.
    pub(crate) needs_attempt: bool,
}

impl MigrationRequest {
    pub const HOME: Self = Self {
        requester: None,
        to: Target::Home,
        may_wait: false,
        is_forced: true,
        needs_attempt: false,
    };
    pub const TRY_HOME: Self = Self {
        is_forced: false,
        ..Self::HOME
    };
    pub(crate) const ATTEMPT_HOME: Self = Self {
        needs_attempt: true,
        ..Self::TRY_HOME
    };

    /// Otherwise the guest stops at once, before it has more memory to send.
    pub(crate) fn may_pre_copy(&self) -> bool {
        !matches!(self.requester, Some(Requester::MosdWithLimit(_)))
    }

    pub(super) fn by(requester: Requester, to: Target, may_wait: bool) -> Self {
        Self {
            requester: Some(requester),
            to,
            may_wait,
            is_forced: false,
            needs_attempt: false,
        }
    }
}
