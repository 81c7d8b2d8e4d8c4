//! Orders to a process: which are obeyed at once, which wait, and who carries them out.

use crate::home::mover::Freeze;
use crate::home::warden::ctl::is_stopped;
use crate::home::warden::freezer::is_automatic;
use crate::home::warden::proc::{Moving, Proc, Told};
use crate::home::warden::state::Warden;
use crate::wire::control::{Frozen, Outcome, Place, Target};
use crate::wire::ctl::ToHost;
use crate::wire::refusal::Refusal;

const STOPPED: &str = "it is stopped";

impl Warden {
    /// Has a process moved; the outcome goes to whoever asked.
    pub fn order(&mut self, pid: i32, moving: Moving) {
        if !self.alive(pid) {
            return self.outcome(pid, &moving, Outcome::Gone);
        }
        self.order_now(pid, moving);
        self.order_next(pid);
    }

    fn order_now(&mut self, pid: i32, moving: Moving) {
        let held = self.is_held(pid);
        self.look_frozen(pid);
        if let Some(why) = self.refused(pid, &moving) {
            return self.outcome(pid, &moving, Outcome::Stayed(why));
        }
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        if proc.moving.is_some() {
            return self.order_later(pid, moving);
        }
        let mosrun = self.launch.is_some() && moving.start.is_none();
        if mosrun || held {
            // It becomes its program now, as all do of a job that is restarted; or it is on its way home and its mover still holds it.
            proc.moving = Some(moving);
            return;
        }
        if proc.frozen != Frozen::No {
            return self.order_frozen(pid, moving);
        }
        if !proc.settings.freezable && is_automatic(moving.to) {
            let why = "automatic freezing is disabled for it".to_owned();
            return self.outcome(pid, &moving, Outcome::Stayed(Refusal::lasting(why)));
        }
        let place = proc.place;
        let leaves = place == Place::Home && matches!(moving.to, Target::Node(_) | Target::Hosted);
        if leaves && let Some(why) = self.is_kept(pid) {
            if let Some(proc) = self.procs.get_mut(&pid) {
                proc.moving = Some(moving);
            }
            return self.moved(pid, Outcome::Stayed(Refusal::lasting(why)));
        }
        let free = place != Place::Home || self.is_free_for(pid, moving.to);
        let waits = place == Place::Home && self.must_wait(pid, &moving);
        if free {
            self.begin(pid, moving, waits);
        } else if let Some(proc) = self.procs.get_mut(&pid) {
            proc.moving = Some(moving);
        }
    }

    /// Why an order is refused, whatever it says.
    fn refused(&self, pid: i32, moving: &Moving) -> Option<Refusal> {
        let proc = self.procs.get(&pid)?;
        match proc.moving {
            _ if proc.native => Some(Refusal::lasting("it runs natively (mosnative)")),
            Some(_) if !moving.patient => {
                Some(Refusal::passing("another migration is in progress"))
            }
            // That other move cannot end before the process goes on.
            Some(_) if is_stopped(pid) => Some(Refusal::lasting(STOPPED)),
            // No host has told of it yet, and it looks like any other process.
            None if proc.place == Place::Home && self.successions.contains_key(&pid) => {
                Some(Refusal::passing("it is starting a program on another node"))
            }
            // Its host may not know that yet, and would wait for it.
            None if proc.place != Place::Home && is_stopped(pid) => Some(Refusal::lasting(STOPPED)),
            _ => None,
        }
    }

    /// Begins to carry out an order; `waits`: the process cannot leave home yet.
    fn begin(&mut self, pid: i32, moving: Moving, waits: bool) {
        self.note_way_back(pid, moving.to);
        let talks = matches!(moving.to, Target::Save(_)) && !self.mail_of(pid).is_empty();
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        match (proc.place, moving.to) {
            (_, Target::Continue) => self.outcome(pid, &moving, Outcome::Done),
            (Place::Home, Target::Freeze { why, kill }) => {
                proc.moving = Some(moving);
                self.freeze(pid, Freeze { why, kill });
            }
            (Place::Home, Target::Save(_)) if talks => {
                let why = "it has a mailbox or sends messages (see direct_communication(7))";
                proc.moving = Some(moving);
                self.moved(pid, Outcome::Stayed(Refusal::lasting(why)));
            }
            (Place::Home, Target::Save(then)) => {
                let together = proc.settings.checkpoint_tree;
                proc.moving = Some(moving);
                match together || self.needs_tree_format(pid) {
                    true => self.gather(pid, then),
                    false => self.save(pid, then),
                }
            }
            (Place::Home, Target::Gather) => proc.moving = Some(moving),
            (Place::Home, Target::Home) | (_, Target::Best) => {
                self.outcome(pid, &moving, Outcome::Done)
            }
            (Place::Home, Target::Node(node)) if node == self.me => {
                self.outcome(pid, &moving, Outcome::Done)
            }
            (Place::Away(node), Target::Hosted) if node == self.me => {
                self.outcome(pid, &moving, Outcome::Done);
            }
            (Place::Home, Target::Node(_) | Target::Hosted) if waits => {
                proc.moving = Some(moving);
                self.wait_to_leave(pid);
            }
            (Place::Home, Target::Node(_) | Target::Hosted) => {
                let node = match moving.to {
                    Target::Node(node) => node,
                    _ => self.me,
                };
                let start = moving.start;
                proc.moving = Some(moving);
                if let Err(error) = self.send_out(pid, node, start) {
                    self.moved(
                        pid,
                        Outcome::Stayed(Refusal::lasting(format!(
                            "cannot start mos-mover: {error}"
                        ))),
                    );
                }
            }
            _ => {
                proc.moving = Some(moving);
                self.order_waits(pid);
            }
        }
    }

    /// An order that waits for the end of the move under way. Of two that wait the later counts.
    pub fn order_later(&mut self, pid: i32, moving: Moving) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        if let Some(earlier) = proc.next.replace(moving) {
            let why = "superseded by another request".to_owned();
            self.outcome(pid, &earlier, Outcome::Stayed(Refusal::lasting(why)));
        }
    }

    /// The process is stopped, and the move under way with it: whoever waits behind that is told so.
    pub fn refuse_next(&mut self, pid: i32) {
        let proc = self.procs.get_mut(&pid);
        if let Some(next) = proc.and_then(|proc| proc.next.take_if(|next| next.id.is_some())) {
            self.outcome(pid, &next, Outcome::Stayed(Refusal::lasting(STOPPED)));
        }
    }

    /// No move is under way any more: what was ordered meanwhile, or the way back from where it was saved.
    pub fn order_next(&mut self, pid: i32) {
        if let Some(proc) = self.procs.get_mut(&pid)
            && proc.moving.is_none()
            && let Some(next) = proc.next.take().or_else(|| proc.way_back())
        {
            self.order(pid, next);
        }
    }

    /// Nobody else traces a process at home that a mover is to trace.
    fn is_free_for(&mut self, pid: i32, to: Target) -> bool {
        let traced = match to {
            Target::Node(node) => node != self.me,
            Target::Freeze { .. } | Target::Save(_) | Target::Hosted => true,
            _ => false,
        };
        !traced || self.stop_observing(pid)
    }

    /// Passes an order on to the host of an away process, if one speaks for it already: otherwise it does soon.
    pub fn order_waits(&mut self, pid: i32) {
        if self.is_sent_out(pid) {
            // It is still the order to leave home.
            return;
        }
        let Some(Proc {
            ctl: Some(ctl),
            moving: Some(moving),
            ..
        }) = self.procs.get_mut(&pid)
        else {
            return;
        };
        if moving.told.is_some() {
            return;
        }
        self.next += 1;
        let (id, ctl) = (self.next, *ctl);
        let (patient, me) = (moving.patient, self.me);
        moving.told = Some(Told { number: id, ctl });
        let to = match moving.to {
            Target::Hosted => Target::Node(me),
            Target::Node(node) if node == me => Target::Home,
            to if to.is_at_home() => Target::Home,
            to => to,
        };
        if !self.to_host(
            ctl,
            &ToHost::Move {
                pid,
                id,
                to,
                patient,
            },
        ) {
            self.moved(
                pid,
                Outcome::Stayed(Refusal::lasting("the remote node does not respond")),
            );
        }
    }

    /// An order that no host has, or has any more, is given again to whoever has the process now.
    pub fn order_again(&mut self, pid: i32) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        let lost = proc.place != Place::Home && proc.ctl.is_none();
        let told = |moving: &Moving| moving.told.is_some();
        if lost || proc.moving.as_ref().is_none_or(told) {
            return;
        }
        if let Some(moving) = proc.moving.take() {
            self.order(pid, moving);
        }
    }
}
