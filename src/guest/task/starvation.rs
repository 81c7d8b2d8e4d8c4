//! Detects a thread that makes no progress because signals arrive too often.
//!
//! A remote signal costs far more than a native one, and aborts a syscall that is on its way home.
//! A timer whose period is below that cost, or below the round-trip time, would stall the thread
//! forever.

use std::time::{Duration, Instant};

/// The general registers and `rip` that a signal handler returns to.
pub(crate) type Context = [u8; 17 * 8];

const MIN_PREEMPTIONS: u32 = 16;
const MIN_TIME: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Starvation {
    /// The context to which all handlers have returned, and since when.
    stalled: Option<(Context, Instant)>,
    preemptions: u32,
}

impl Starvation {
    /// Records that the thread has got as far as it would natively, such as into a blocking syscall.
    pub(crate) fn reset(&mut self) {
        *self = Starvation::default();
    }

    /// Records a signal that came before the thread could continue or its syscall could start.
    pub(crate) fn on_preempted(&mut self) {
        self.preemptions = self.preemptions.saturating_add(1);
    }

    /// Records the return of a handler, and returns whether the thread is starved.
    pub(crate) fn on_sigreturn(&mut self, context: Context, now: Instant) -> bool {
        match self.stalled {
            Some((previous, since)) if previous == context => {
                let is_starved = self.preemptions >= MIN_PREEMPTIONS && now - since >= MIN_TIME;
                if is_starved {
                    // The return home may fail.
                    self.reset();
                }
                is_starved
            }
            _ => {
                (self.stalled, self.preemptions) = (Some((context, now)), 0);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starves(is_preempted: bool, advances: bool) -> bool {
        let (mut starvation, start) = (Starvation::default(), Instant::now());
        (0..200).any(|tick: u8| {
            if is_preempted {
                starvation.on_preempted();
            }
            let context = [if advances { tick } else { 0 }; 17 * 8];
            starvation.on_sigreturn(context, start + 5 * Duration::from_millis(tick.into()))
        })
    }

    #[test]
    fn a_thread_that_advances_or_merely_waits_is_not_starved() {
        assert!(starves(true, false));
        assert!(!starves(true, true));
        assert!(!starves(false, false));
    }
}
