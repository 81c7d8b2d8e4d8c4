//! What is waited for on behalf of a guest.

use std::time::{Duration, Instant};

use crate::guest::process::Guest;
use crate::guest::thread::Phase;
use crate::sys::load;
use crate::sys::poll::Source;

/// What is watched for each guest beside the channels: its warden, mosd, a move that is under way, and messages.
pub const OWN: usize = 4;

impl Guest {
    /// Most calls are answered soon: the only deputy of a guest is waited for alone at first.
    pub fn is_answered_soon(&mut self) -> bool {
        let [thread] = &mut self.threads[..] else {
            return false;
        };
        if !std::mem::take(&mut thread.just_asked) {
            return false;
        }
        let deputy = &mut thread.deputy;
        let look = self.lookout.look(load::has_to_spare, || deputy.has_frame());
        let came = deputy.answers();
        self.lookout.learn(look);
        came
    }

    /// What is watched for it: its own sources, the channels of its threads, then the links of its shortcuts.
    pub fn add_sources(&self, sources: &mut Vec<Source>) {
        let [warden, mosd] = self.desk().sources();
        let moves = match &self.late.window {
            // Moves wait for its end.
            Some(window) => window.source(),
            None => self.journey.live().map_or(Source::NONE, |live| live.source),
        };
        sources.extend([warden, mosd, moves, self.mail_source()]);
        sources.extend(self.threads.iter().map(|thread| thread.deputy.source()));
        sources.extend(self.desk().shortcuts.sources());
    }

    /// Adds to what is `ready` of the channels those of which a part of a frame has come before: no watch tells of that any more.
    pub fn add_begun(&self, ready: &mut [bool]) {
        for (ready, thread) in ready.iter_mut().zip(&self.threads) {
            *ready |= thread.deputy.has_begun();
        }
    }

    /// How long nothing need be done if nothing comes.
    pub fn patience(&self) -> Duration {
        if self.threads.iter().any(|thread| thread.deputy.has_begun()) {
            return Duration::ZERO;
        }
        if let Some(patience) = self.lanes.patience() {
            // They are closed before anything else is due.
            return patience;
        }
        let threads = self.threads.iter().flat_map(|thread| {
            let sleep = match thread.phase() {
                Phase::Sleeping(sleep) => Some(sleep.until),
                Phase::Shortcut { until, .. } => *until,
                _ => None,
            };
            [
                thread.deputy.later_due(),
                sleep,
                thread.nudge_at,
                thread.step.as_ref().map(|step| step.look_at),
            ]
        });
        let at = threads
            .flatten()
            .chain([self.cpu_at])
            .chain(self.home_copy.at)
            .chain(self.looks_at_shortcuts_at())
            .chain(
                self.post
                    .contact
                    .holds_until()
                    .filter(|_| self.journey.postponed.is_some()),
            )
            .chain(self.aside.at.filter(|at| Instant::now() < *at))
            .min()
            .unwrap_or(self.cpu_at);
        let wait = at.saturating_duration_since(Instant::now());
        let others = self.desk().patience();
        others.map_or(wait, |others| others.min(wait))
    }
}
