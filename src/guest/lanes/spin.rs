//! Programs that *spin*: they ask again and again, without waiting, whether something has come, as those of MPI do. Of their lanes they can find that out
//! by themselves. Of their other descriptors home has said that nothing has happened, and that holds for a while.

use std::time::{Duration, Instant};

use crate::sys::abi;
use crate::syscall::streams::POLLIN;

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

impl Glance {
    /// The entries of a `poll` that tells whether anything has happened to it at home, and takes nothing from a list.
    pub fn at_home(&self) -> Vec<u64> {
        if self.nr != abi::SYS_POLL {
            return vec![u64::from(self.list as u32) | u64::from(POLLIN) << 32];
        }
        let others = self
            .entries
            .iter()
            .filter(|(_, shortcut)| shortcut.is_none());
        others.map(|(word, _)| *word).collect()
    }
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

    /// It waits for something else for a while, as for room, or something has happened at home.
    pub fn changes(&mut self) {
        (self.since, self.last) = (None, None);
    }

    pub fn is_on(&self) -> bool {
        self.in_vain >= SPINS
    }

    pub fn last(&self) -> Option<&Glance> {
        self.last.as_ref()
    }

    /// Whether its wait looks at any of these shortcuts.
    pub fn concerns(&self, fds: &[i32]) -> bool {
        let mut entries = self.last.iter().flat_map(|last| &last.entries);
        entries.any(|(_, fd)| fd.is_some_and(|fd| fds.contains(&fd)))
    }

    /// Home has said the same when it was `asked` again; for how long that holds.
    pub fn is_confirmed(&mut self, asked: Instant) -> Option<Duration> {
        self.last.as_mut()?.as_of = asked;
        self.left_to_program().map(|(_, holds)| holds)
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
