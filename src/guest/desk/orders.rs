//! Orders to move: whoever gives one is told what became of it.

use super::{Desk, Notice, STOPPED};
use crate::guest::journey::{Asker, Order};
use crate::wire::control::{Outcome, Target, ToMosd};
use crate::wire::ctl::FromHost;
use crate::wire::refusal::Refusal;

impl Desk {
    pub(super) fn ordered(&mut self, order: Order) {
        if let Some(Asker::Mosd(id)) = order.asker {
            self.unanswered.insert(id, order.to);
        }
        self.words.push_back(Notice::Go(order));
    }

    /// Why an order is not obeyed now, or is already.
    pub fn refusal(&self, to: Target) -> Option<Outcome> {
        let here = self.guest.as_ref().map(|guest| guest.node);
        match to {
            Target::Node(node) if Some(node) == here => Some(Outcome::Done),
            Target::Best | Target::Hosted => Some(Outcome::Done),
            Target::Freeze { .. } | Target::Continue | Target::Save(_) => Some(Outcome::Stayed(
                Refusal::lasting("a guest can be frozen only on its home node"),
            )),
            _ if self.halted => Some(Outcome::Stayed(Refusal::lasting(STOPPED))),
            _ => None,
        }
    }

    /// Orders that came before it was known that home is stopped.
    pub(super) fn refuse_orders(&mut self) {
        for word in std::mem::take(&mut self.words) {
            if let Notice::Go(order) = &word
                && let Some(outcome) = self.refusal(order.to)
            {
                self.report(order, outcome);
            } else {
                self.words.push_back(word);
            }
        }
    }

    pub fn report(&mut self, order: &Order, outcome: Outcome) {
        let pid = self.home.pid;
        match order.asker {
            Some(Asker::Warden(id)) => self.tell(&FromHost::Moved { pid, id, outcome }),
            Some(Asker::Mosd(id)) if self.unanswered.remove(&id).is_some() => {
                self.answer(&ToMosd::Moved { id, outcome });
            }
            _ => {}
        }
    }

    /// The guest is here no longer. The warden gives its orders to the next host; those of mosd end with the `outcome` for their target.
    pub fn end_orders(&mut self, outcome: impl Fn(Target) -> Outcome) {
        for (id, to) in std::mem::take(&mut self.unanswered) {
            let outcome = outcome(to);
            self.answer(&ToMosd::Moved { id, outcome });
        }
    }
}
