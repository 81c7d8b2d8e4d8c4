//! The results of the last request, which the program may use only in the order in which home
//! obtained them.
//!
//! A batch is not a snapshot. If a program could see a flag file and then use an earlier result for
//! the data that the flag announces, that result would be stale.

use super::query::{Answer, Query};
use crate::guest::task::{Stamp, Version};
use crate::sys::ids::Fd;

/// The place in a batch of results that an open file keeps.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    batch: u64,
    index: usize,
}

#[derive(Default)]
pub struct Batch {
    number: u64,
    stamp: Option<Stamp>,
    entries: Vec<Option<(Query, Answer)>>,
    /// The entry that was used last. It may be used again.
    cursor: usize,
}

impl Batch {
    /// Invalidates all entries and positions.
    pub fn restart(&mut self, version: Version) {
        self.entries.clear();
        (self.number, self.stamp, self.cursor) = (self.number + 1, Some(Stamp::new(version)), 0);
    }

    pub fn push(&mut self, query: Query, answer: Option<Answer>) {
        self.entries.push(answer.map(|answer| (query, answer)));
    }

    pub fn push_position(&mut self) -> Position {
        self.entries.push(None);
        Position {
            batch: self.number,
            index: self.entries.len() - 1,
        }
    }

    /// Whether nothing but the passage of time has invalidated the batch.
    pub fn is_latest(&self, version: Version) -> bool {
        self.stamp.is_some_and(|stamp| stamp.version() == version)
    }

    fn is_valid(&self, version: Version) -> bool {
        self.stamp.is_some_and(|stamp| stamp.is_valid(version))
    }

    /// Whether the results at `position` may be used. If so, earlier ones no longer may.
    pub fn advance_to(&mut self, position: Position, version: Version) -> bool {
        let is_usable = position.batch == self.number
            && position.index >= self.cursor
            && self.is_valid(version);
        if is_usable {
            self.cursor = position.index;
        }
        is_usable
    }

    /// Advances to the first entry that answers `query`.
    pub fn take(&mut self, query: &Query, version: Version) -> Option<&(Query, Answer)> {
        if !self.is_valid(version) {
            return None;
        }
        let answers = |(asked, answer): &(Query, Answer)| {
            asked == query || answer.is_missing() && asked.implies_missing(query)
        };
        self.cursor += self.entries[self.cursor..]
            .iter()
            .position(|entry| entry.as_ref().is_some_and(answers))?;
        self.entries[self.cursor].as_ref()
    }

    /// Call when `fd` is closed or created without a request.
    pub fn forget(&mut self, fd: Fd) {
        // Any path with that number may lead through `/proc/self/fd`.
        let number = fd.0.to_string();
        let has_number = |path: &[u8]| {
            path.split(|byte| *byte == b'/')
                .any(|it| it == number.as_bytes())
        };
        for entry in &mut self.entries {
            entry.take_if(|(query, _)| query.fd == fd || has_number(&query.path));
        }
    }

    /// Call when a file's status changes without a request.
    pub fn forget_inode(&mut self, inode: u64) {
        for entry in &mut self.entries {
            entry.take_if(|(query, answer)| answer.inode(query.kind) == Some(inode));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guest::fs::cache::query::Kind;

    fn query(kind: Kind, path: &str) -> Query {
        Query::new(kind, Fd(3), path.into())
    }

    /// A batch of missing files that does not age.
    fn missing(paths: &[&str]) -> (Batch, Position) {
        let mut batch = Batch {
            stamp: Some(Stamp::lasting(Version::after(1))),
            ..Batch::default()
        };
        let start = batch.push_position();
        for path in paths {
            batch.push(
                query(Kind::Stat, path),
                Some(Answer {
                    value: -2,
                    output: Vec::new(),
                }),
            );
        }
        (batch, start)
    }

    #[test]
    fn results_are_used_in_order() {
        let ((mut batch, start), now) = (missing(&["a", "b", "c", "a"]), Version::after(1));
        assert!(batch.advance_to(start, now));
        let hits = ["b", "b", "x", "a", "c"]
            .map(|path| batch.take(&query(Kind::Stat, path), now).is_some());
        assert_eq!(hits, [true, true, false, true, false]);
        assert!(!batch.advance_to(start, now));
        batch.restart(now);
        assert!(!batch.advance_to(start, now));
    }

    #[test]
    fn requests_observations_and_closes_invalidate_results() {
        let ((mut batch, _), now, a) = (missing(&["a"]), Version::after(1), query(Kind::Stat, "a"));
        let hits = [Version::after(2), now.observed(), now]
            .map(|version| batch.take(&a, version).is_some());
        assert_eq!(hits, [false, false, true]);
        batch.forget(Fd(3));
        assert!(batch.take(&a, now).is_none());
    }

    #[test]
    fn a_missing_target_says_nothing_about_the_link() {
        let (mut batch, _) = missing(&["no"]);
        let hits = ["no", "nor", "no/more"].map(|path| {
            batch
                .take(&query(Kind::Readlink, path), Version::after(1))
                .is_some()
        });
        assert_eq!(hits, [false, false, true]);
    }
}
