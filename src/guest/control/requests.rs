//! Migration requests and their outcomes.

use crate::guest::control::{Control, ControlEvent, STOPPED};
use crate::wire::control::{Outcome, Target, ToMosd};
use crate::wire::ctl::FromHost;
use crate::wire::refusal::Refusal;

impl Control {
    pub(super) fn queue_request(&mut self, request: MigrationRequest) {
        if let Some(Requester::Mosd(id)) = request.requester {
            self.unanswered.insert(id, request.to);
        }
        self.events.push_back(ControlEvent::Migrate(request));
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
            Some(Requester::Mosd(id)) if self.unanswered.remove(&id).is_some() => {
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
}

#[derive(Clone, Copy, Debug)]
pub struct MigrationRequest {
    requester: Option<Requester>,
    pub to: Target,
    /// Wait for a migration in progress instead of failing.
    pub may_wait: bool,
    /// The guest cannot continue on this node.
    pub is_forced: bool,
}

impl MigrationRequest {
    pub const HOME: Self = Self {
        requester: None,
        to: Target::Home,
        may_wait: false,
        is_forced: true,
    };
    pub const TRY_HOME: Self = Self {
        is_forced: false,
        ..Self::HOME
    };

    pub(super) fn by(requester: Requester, to: Target, may_wait: bool) -> Self {
        Self {
            requester: Some(requester),
            to,
            may_wait,
            is_forced: false,
        }
    }
}
