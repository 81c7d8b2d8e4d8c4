//! Looking out for an answer instead of sleeping until it comes: to be woken takes a processor that has gone to sleep as long as a deputy
//! takes for many an answer. Where both share a processor, or the answer takes long, it does not pay: both ways are tried now and then.

use std::time::{Duration, Instant};

use crate::config::Optimization;

/// How long an answer is looked out for: about twice what being woken takes.
const LOOK: Duration = Duration::from_micros(100);
/// Answers that are waited for in each way before the better one is kept, and in that one then.
const TRIED: u32 = 16;
const KEPT: u32 = 1000;
/// Answers that are slept for where no processor is to spare, before that is seen again.
const BUSY: u32 = 250;

/// Learns which way is better.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lookout {
    /// Answers until both are tried again.
    left: u32,
    /// What was spent in the trials, asleep and looking out.
    spent: [Duration; 2],
    pays: bool,
}

/// An answer that is waited for.
#[derive(Debug)]
pub struct Vigil {
    begun: Instant,
    looks: bool,
}

impl Lookout {
    /// Looks out for what `is_there`, if that pays; whoever has it then, or has slept for it, says so by [`Lookout::learn`]. Where no
    /// processor is `to_spare`, this one is left to others.
    pub fn look(
        &mut self,
        to_spare: impl FnOnce() -> bool,
        mut is_there: impl FnMut() -> bool,
    ) -> Vigil {
        let looks = Optimization::BusyPolling.is_enabled() && self.looks(to_spare);
        let begun = Instant::now();
        while looks && !is_there() && begun.elapsed() < LOOK {}
        Vigil { begun, looks }
    }

    pub fn learn(&mut self, Vigil { begun, looks }: Vigil) {
        self.spent[usize::from(looks)] += begun.elapsed().min(LOOK);
    }

    /// Whether the next answer is looked out for.
    fn looks(&mut self, to_spare: impl FnOnce() -> bool) -> bool {
        if self.left == 0 {
            *self = Lookout::default();
            self.left = if to_spare() { KEPT + 2 * TRIED } else { BUSY };
        }
        if self.left == KEPT {
            self.pays = self.spent[1] * 10 < self.spent[0] * 9;
        }
        self.left -= 1;
        self.pays || (KEPT..KEPT + TRIED).contains(&self.left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of so many answers are looked out for, each of which takes so many microseconds more asleep, and looking out.
    fn looked(lookout: &mut Lookout, answers: u32, [asleep, awake]: [u64; 2], spare: bool) -> u32 {
        let wait = |_: &u32| {
            let looks = lookout.looks(|| spare);
            let took = if looks { awake } else { asleep };
            lookout.spent[usize::from(looks)] += Duration::from_micros(took);
            looks
        };
        (0..answers).filter(wait).count() as u32
    }

    #[test]
    fn the_better_way_is_kept() {
        const ROUND: u32 = KEPT + 2 * TRIED;
        let mut lookout = Lookout::default();
        assert_eq!(looked(&mut lookout, ROUND, [50, 20], true), KEPT + TRIED);
        assert_eq!(looked(&mut lookout, ROUND, [20, 25], true), TRIED);
        // Nothing is gained where answers take long.
        assert_eq!(looked(&mut lookout, ROUND, [100, 100], true), TRIED);
        assert_eq!(looked(&mut lookout, ROUND, [50, 20], true), KEPT + TRIED);
    }

    #[test]
    fn busy_processors_are_left_to_others() {
        let mut lookout = Lookout::default();
        assert_eq!(looked(&mut lookout, 4 * BUSY, [50, 20], false), 0);
        assert!(looked(&mut lookout, KEPT, [50, 20], true) > KEPT / 2);
    }

    #[test]
    fn nobody_looks_out_for_longer_than_it_pays() {
        let mut lookout = Lookout::default();
        let looks = (0..3 * TRIED).map(|_| {
            let mut looks = 0;
            let third = || {
                looks += 1;
                looks == 3
            };
            let look = lookout.look(|| true, third);
            lookout.learn(look);
            looks
        });
        assert_eq!(looks.max(), Some(3));
        let begun = Instant::now();
        let look = Lookout {
            pays: true,
            left: 9,
            ..lookout
        }
        .look(|| true, || false);
        assert!(look.looks && begun.elapsed() >= LOOK);
    }
}
