//! What the manager does about the relay of `--via`: outages, its loss, and its end.

use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use super::{Event, INTERVAL, Manager};
use crate::allocations::relay::{State, ToRelay};
use crate::allocations::{mosd, slurm};
use crate::config::links::Route;

/// A longer silence is reported, and the end of the cluster does not wait for it.
const OUTAGE: Duration = Duration::from_secs(10);
/// Part of the status during an outage.
pub const INTERRUPTED: &str = "is interrupted; the nodes wait for";

impl Manager {
    pub(super) fn relay_is(&self, state: State) -> bool {
        self.relay.as_ref().is_some_and(|it| it.state == state)
    }

    /// What the user must know about the connection.
    pub(super) fn relay_line(&self) -> Option<String> {
        let (relay, seconds) = (self.relay.as_ref()?, self.options.home_timeout.as_secs());
        let what = match relay.state {
            State::Connected => return None,
            State::Interrupted => format!("{INTERRUPTED} up to {seconds} s"),
            State::Lost => "was lost, with all nodes; any remaining processes run here".into(),
        };
        Some(format!("the connection to {} {what}", relay.host))
    }

    pub(super) fn watch_relay(&mut self) {
        let Some(relay) = self.relay.as_mut().filter(|it| it.state != State::Lost) else {
            return;
        };
        let state = match relay.stream.silence() {
            time if time > self.options.home_timeout + OUTAGE => return self.on_relay_lost(),
            time if time > OUTAGE => State::Interrupted,
            _ => State::Connected,
        };
        if std::mem::replace(&mut relay.state, state) != state {
            let restored = format!("the connection to {} is restored", relay.host);
            self.status.warn(&self.relay_line().unwrap_or(restored));
        }
    }

    pub(super) fn on_relay_ended(&mut self, result: Result<(), String>) {
        let relay = self.relay.as_ref().filter(|it| it.state != State::Lost);
        if let (Some(relay), Err(why)) = (relay, result) {
            self.status.warn(&format!("{}: {why}", relay.host));
        }
    }

    pub(super) fn on_relay_lost(&mut self) {
        if self.relay_is(State::Lost) {
            return;
        }
        self.disconnect();
        (self.jobs, self.runner) = (None, None);
        self.give_up(&self.relay_line().unwrap_or_default());
        for instance in Vec::from_iter(self.members.all.keys().copied()) {
            self.remove(instance, Err("was lost".into()), false);
        }
        self.plan(0);
    }

    /// The route goes first, or the link process would log in again.
    fn disconnect(&mut self) {
        if let Some(relay) = &mut self.relay {
            (relay.state, relay.route) = (State::Lost, Route::Accept);
        }
        let _ = self.write_maps();
        self.relay.iter().for_each(|it| it.close());
    }

    /// Whether the end of the relay would cut off the guests of a kept cluster.
    pub(super) fn is_relay_needed(&self) -> bool {
        self.relay.is_some() && !self.options.has_command && mosd::client(&self.paths).is_ok()
    }

    /// Has the relay cancel all jobs and exit.
    pub(super) fn end_relay(&mut self, events: &Receiver<Event>) {
        let Some(relay) = self.relay.as_ref().filter(|it| it.state != State::Lost) else {
            return;
        };
        relay.stream.send(&ToRelay::End);
        let deadline = Instant::now() + slurm::TIMEOUT;
        let result = loop {
            if let Ok(Event::RelayEnded(result)) = events.recv_timeout(INTERVAL) {
                break result;
            } else if relay.stream.silence() > OUTAGE || Instant::now() > deadline {
                let seconds = self.options.home_timeout.as_secs();
                break Err(format!(
                    "no response; the jobs there end within {seconds} s"
                ));
            }
        };
        self.on_relay_ended(result);
        self.disconnect();
    }
}
