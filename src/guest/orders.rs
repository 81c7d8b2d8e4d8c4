//! What others tell the host to do: the warden at home, and the mosd of this node.

use std::io;
use std::sync::MutexGuard;

use crate::guest::desk::{Desk, Notice};
use crate::guest::journey::Order;
use crate::guest::mutex::lock;
use crate::guest::process::Guest;
use crate::guest::stop::alive;
use crate::guest::thread::{Phase, Thread};
use crate::guest::weight::Weight;
use crate::sys::abi::ERESTARTNOINTR;
use crate::wire::control::Outcome;
use crate::wire::ctl::{FromHost, ToHost};
use crate::wire::refusal::Refusal;

impl Guest {
    /// Where others reach it. Not to be held while a deputy is asked, whose wait serves it.
    pub fn desk(&self) -> MutexGuard<'_, Desk> {
        lock(&self.desk)
    }

    /// Tells the warden, if it is there. A new one learns what counts when it is connected.
    pub fn tell(&mut self, message: &FromHost) {
        self.desk().tell(message);
    }

    /// The home process is stopped: the guest stays stopped.
    pub fn is_halted(&self) -> bool {
        self.desk().is_halted()
    }

    /// Acts on what others have said, also while a deputy was waited for.
    pub fn obey(&mut self) -> io::Result<()> {
        while self.ending.is_none() {
            // Its borrow must be over when a deputy is asked.
            let word = self.desk().next_word();
            match word {
                Some(word) => self.heard(word)?,
                None => break,
            }
        }
        let lost = self.desk().has_lost_warden();
        if lost && self.ending.is_none() {
            if self.threads.iter().any(|thread| thread.interrupting) {
                self.interruption_over(|_| true)?;
            }
            self.views_unanswered()?;
            self.aside.lose_watch();
        }
        Ok(())
    }

    fn heard(&mut self, word: Notice) -> io::Result<()> {
        match word {
            Notice::Go(order) => self.ordered(order),
            Notice::Evacuate => {
                self.journey.is_sent_away = true;
                self.ordered(Order::HOME)
            }
            Notice::NewWarden => {
                self.cpu_told = 0;
                self.report_cpu();
                Ok(())
            }
            Notice::Warden(message) => match message {
                ToHost::Stop { .. } => {
                    self.halt();
                    Ok(())
                }
                ToHost::Continue { .. } => self.unhalt(),
                ToHost::Settings {
                    locked,
                    needmem,
                    decay,
                    cpujob,
                    cleared,
                    ..
                } => {
                    self.weight = Weight {
                        locked,
                        needmem,
                        decay,
                        cpujob,
                        cleared,
                        ..self.weight
                    };
                    Ok(())
                }
                ToHost::FreeCopy { .. } => {
                    self.home_copy.give_up();
                    Ok(())
                }
                // The desk has them.
                ToHost::Move { .. } | ToHost::Show { .. } | ToHost::Note(_) => Ok(()),
                ToHost::View { tid, lent, .. } => self.view_answered(tid, lent),
                ToHost::Letters { stream, from, .. } => {
                    self.meet_sender(stream, from);
                    Ok(())
                }
                ToHost::Interrupted { pid } => {
                    self.interruption_over(|thread| thread.home_tid == pid)
                }
            },
        }
    }

    /// The warden has interrupted deputies, or is gone, and with it whatever it did to them.
    fn interruption_over(&mut self, of: impl Fn(&Thread) -> bool) -> io::Result<()> {
        for thread in self.threads.iter_mut().filter(|thread| of(thread)) {
            thread.interrupting = false;
        }
        if self.journey.is_leaving() {
            self.leave_if_stopped()
        } else {
            Ok(())
        }
    }

    /// Why an order cannot even be tried.
    fn refuse(&self, order: &Order) -> Option<Outcome> {
        if self.journey.has_begun() || self.journey.postponed.is_some() {
            return Some(Outcome::Stayed(Refusal::passing(
                "another migration is in progress",
            )));
        }
        if self.lender.is_some() {
            // Elsewhere its parent would not see what it does there.
            let why = "it shares its parent's memory until it calls exec";
            return Some(Outcome::Stayed(Refusal::passing(why)));
        }
        self.desk().refusal(order.to)
    }

    pub fn report(&mut self, order: &Order, outcome: Outcome) {
        if let Outcome::Stayed(why) = &outcome {
            log::info!("process {} not migrated: {why}", self.home_pid());
        }
        self.desk().report(order, outcome);
    }

    /// It is here no longer: what has become of the orders that were not carried out.
    pub fn end_orders(&mut self) {
        self.desk().end_orders(|to| match self.journey.went_to() {
            Some(node) if node == self.goal(to) => Outcome::Done,
            Some(node) => Outcome::Stayed(Refusal::passing(format!("it migrated to {node} first"))),
            None => Outcome::Gone,
        });
    }

    /// An order to leave arrived.
    pub fn ordered(&mut self, order: Order) -> io::Result<()> {
        if order.patient && self.journey.has_begun() && self.journey.postponed.is_none() {
            // If this host's guest leaves, whoever has it next is given the order.
            self.journey.postponed = Some(order);
            return Ok(());
        }
        if let Some(refused) = self.refuse(&order) {
            self.report(&order, refused);
            return Ok(());
        }
        let meets = !order.must && self.post.contact.holds_until().is_some();
        if self.late.window.is_some() || meets || !self.lifts_bypass()? {
            self.journey.postponed = Some(order);
            return Ok(());
        }
        if self.begin_live(order)? {
            return Ok(());
        }
        self.journey.stops(order);
        self.stop_all(None)
    }

    /// Memory is sent without the bypass, and other threads run without it. False: its thread may be on it, and is to stop first.
    pub fn lifts_bypass(&mut self) -> io::Result<bool> {
        let runs = |t: &usize| {
            matches!(self.threads[*t].phase(), Phase::Running) && !self.threads[*t].stopped
        };
        if let Some(t) = self.on_bypass().filter(runs) {
            return self.interrupt(t).map(|()| false);
        }
        alive(self.bypass.lift()).map(|()| true)
    }

    /// What had to wait for another move, for late memory or for the bypass, is done now.
    pub fn obey_postponed(&mut self) -> io::Result<()> {
        match self.journey.postponed.take() {
            Some(order) => self.ordered(order),
            None => Ok(()),
        }
    }

    /// Has every thread stop (one may have been told already), so that the guest can leave; it does when the last one has.
    pub fn stop_all(&mut self, told: Option<usize>) -> io::Result<()> {
        for t in (0..self.threads.len()).filter(|t| Some(*t) != told) {
            let thread = &mut self.threads[t];
            if let Some(call) = thread.call_mut() {
                call.disturbed = true;
            }
            match thread.phase() {
                // It stops at the end of its step.
                Phase::Running if thread.step.is_some() => {}
                Phase::Running => self.interrupt(t)?,
                Phase::Sleeping(_) => self.interrupt_sleep(t)?,
                // The loop asks for the interruption.
                Phase::InCall(_) => {}
                Phase::Asking(notification) => {
                    let notification = *notification;
                    self.complete(t, &notification, -ERESTARTNOINTR)?;
                }
                // They leave when it has its memory back.
                Phase::Lending(_) => {}
                // It will not be there when the others leave.
                Phase::Ending(_) => {}
                Phase::Mail(_) => self.interrupt_mail(t)?,
                Phase::Shortcut { .. } => self.interrupt_shortcut(t)?,
            }
        }
        self.leave_if_stopped()
    }
}
