//! When a program may last have learnt what others have done. It must find all that they did before, and need not find more: so one that asks again
//! and again whether something has come is answered without a question to anybody.

use std::time::{Duration, Instant};

use crate::wire::shortcut::Key;

/// It also learns by its clock, but nothing that is younger than this.
const FRESH: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
pub struct Informed {
    at: Instant,
    /// The shortcut by which that was, and when it was last in another way. What a shortcut brings, it brings in order.
    by: Option<(Key, Instant)>,
}

impl Informed {
    /// In any way.
    pub fn at(at: Instant) -> Informed {
        Informed { at, by: None }
    }

    /// By this shortcut, too.
    #[must_use]
    pub fn by(self, key: Key, at: Instant) -> Informed {
        let by = Some((key, self.otherwise(Some(key))));
        Informed { at, by }
    }

    fn otherwise(self, key: Option<Key>) -> Instant {
        let same = self.by.filter(|(by, _)| Some(*by) == key);
        same.map_or(self.at, |(_, before)| before)
    }

    /// As of when a shortcut, or else home, must be known for a call that `began` then.
    pub fn needs(self, key: Option<Key>, began: Instant) -> Instant {
        let by_clock = began.checked_sub(FRESH).unwrap_or(began);
        self.otherwise(key).clamp(by_clock, began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_shortcut_brings_tells_of_all_but_itself() {
        let begin = Instant::now();
        let at = |micros| begin + Duration::from_micros(micros);
        let needs = |informed: Informed, began| {
            [Some(1), Some(2), None].map(|key| informed.needs(key, at(began)))
        };
        let informed = Informed::at(at(10)).by(1, at(20)).by(1, at(30));
        assert_eq!(needs(informed, 40), [at(10), at(30), at(30)]);
        assert_eq!(needs(informed.by(2, at(35)), 40), [at(35), at(30), at(35)]);
        // By its clock; and what another thread learns later is not for this call.
        assert_eq!(needs(informed, 5000), [at(4000); 3]);
        assert_eq!(needs(informed, 25), [at(10), at(25), at(25)]);
    }
}
