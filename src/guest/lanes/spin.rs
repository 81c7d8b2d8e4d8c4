//! Programs that *spin*: they ask again and again, without waiting, whether something has come, as those of MPI do. Of their lanes they can find that out
//! by themselves. Of their other descriptors home has said that nothing has happened, and that holds for a while.

use std::time::{Duration, Instant};

/// After so many such waits that have found nothing, a program is taken to spin.
const SPINS: u32 = 16;
/// For how long home's answer holds: at first, and when it has been the same for long.
const HOLDS: Duration = Duration::from_millis(1);
const HOLDS_AT_MOST: Duration = Duration::from_millis(8);
/// Of the time in which home has had nothing, this part.
const PART: u32 = 4;

/// A call that does not wait, of which all that can have happened at home has not.
#[derive(Clone, Debug)]
pub struct Glance {
    pub nr: u64,
    /// That of an `epoll`.
    pub list: i32,
    /// What it asks for: as the code for lanes knows it, and the descriptor if that has a shortcut.
    pub entries: Vec<(u64, Option<i32>)>,
    /// When home has said so.
    pub as_of: Instant,
}

#[derive(Debug, Default)]
pub struct Spin {
    in_vain: u32,
    since: Option<Instant>,
    last: Option<Glance>,
}

impl Spin {
    pub fn glances(&mut self, glance: Glance, has_found: bool) {
        self.in_vain = self.in_vain.saturating_add((!has_found).into());
        self.since.get_or_insert(glance.as_of);
        self.last = Some(glance);
    }

    pub fn is_on(&self) -> bool {
        self.in_vain >= SPINS
    }

    /// What the program may do by itself, and for how long.
    pub fn left_to_program(&self) -> Option<(&Glance, Duration)> {
        let last = self.last.as_ref().filter(|_| self.is_on())?;
        let quiet = last.as_of.saturating_duration_since(self.since?);
        let holds = (quiet / PART).clamp(HOLDS, HOLDS_AT_MOST);
        Some((last, holds.checked_sub(last.as_of.elapsed())?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_is_asked_more_rarely_the_longer_it_has_had_nothing() {
        // However slowly this test runs.
        let (mut spin, begin) = (Spin::default(), Instant::now() + Duration::from_secs(3600));
        let mut holds = |millis, has_found| {
            let (entries, as_of) = (Vec::new(), begin + Duration::from_millis(millis));
            spin.glances(
                Glance {
                    nr: 7,
                    list: 0,
                    entries,
                    as_of,
                },
                has_found,
            );
            spin.left_to_program().map(|(_, time)| time.as_millis())
        };
        assert!((0..100).all(|_| holds(0, true).is_none()));
        assert!((1..SPINS).all(|_| holds(0, false).is_none()));
        assert_eq!([0, 12, 500].map(|at| holds(at, false)), [1, 3, 8].map(Some));
    }
}
