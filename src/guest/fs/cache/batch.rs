//! The results of the last request, which the program may use only in the order in which home
//! obtained them.
//!
//! A batch is not a snapshot. If a program could see a flag file and then use an earlier result for
//! the data that the flag announces, that result would be stale.

use std::time::Instant;

use super::opening::Opened;
use super::query::{Answer, Query};
use crate::guest::task::{FileStat, Stamp, Version};
use crate::sys::ids::Fd;

/// The place in a batch of results that an open file keeps.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    batch: u64,
    index: usize,
}

enum Outcome {
    /// With the query's [`Query::named_fds`].
    Answer(Answer, Vec<Fd>),
    /// A file that home has opened ahead.
    Opened(Box<Opened>),
}

#[derive(Default)]
pub struct Batch {
    number: u64,
    stamp: Option<Stamp>,
    entries: Vec<Option<(Query, Outcome)>>,
    /// The entry that was used last. It may be used again.
    cursor: usize,
}

impl Batch {
    /// Invalidates all entries and positions.
    pub fn restart(&mut self, stamp: Stamp) {
        self.entries.clear();
        (self.number, self.stamp, self.cursor) = (self.number + 1, Some(stamp), 0);
    }

    pub fn push(&mut self, query: Query, answer: Option<Answer>) {
        if let Some(answer) = answer {
            let position = self.push_position();
            self.set(position, query, answer);
        }
    }

    pub fn set(&mut self, position: Position, query: Query, answer: Answer) {
        let outcome = Outcome::Answer(answer, query.named_fds());
        self.entries[position.index] = Some((query, outcome));
    }

    pub fn set_opened(&mut self, query: Query, opened: Opened) {
        let index = opened.position.index;
        self.entries[index] = Some((query, Outcome::Opened(Box::new(opened))));
    }

    pub fn stamp(&self) -> Option<Stamp> {
        self.stamp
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

    pub fn is_valid(&self, version: Version) -> bool {
        self.stamp.is_some_and(|stamp| stamp.is_valid(version))
    }

    /// Whether only their age prevents the use of the results at `position`.
    pub fn has_expired_at(&self, position: Position, version: Version) -> bool {
        (position.batch, position.index) == (self.number, self.cursor)
            && self.is_latest(version)
            && !self.is_valid(version)
    }

    /// Treats the requests up to `version` like the passage of time.
    pub fn expire(&mut self, version: Version) {
        self.stamp = Some(Stamp::new(version).expired());
    }

    /// See [`Stamp::renew`].
    pub fn renew(&mut self) {
        if let Some(stamp) = &mut self.stamp {
            stamp.renew(Instant::now());
        }
    }

    fn move_cursor(&mut self, index: usize) {
        if std::mem::replace(&mut self.cursor, index) != index {
            self.renew();
        }
    }

    /// Whether the results at `position` may be used. If so, earlier ones no longer may.
    pub fn advance_to(&mut self, position: Position, version: Version) -> bool {
        let is_usable = position.batch == self.number
            && position.index >= self.cursor
            && self.is_valid(version);
        if is_usable {
            self.move_cursor(position.index);
        }
        is_usable
    }

    /// Advances to the first entry that answers `query`.
    pub fn take(&mut self, query: &Query, version: Version) -> Option<(&Query, &Answer)> {
        let entry = self.find(version, |(asked, outcome)| {
            matches!(outcome, Outcome::Answer(answer, _)
                if asked == query || answer.is_missing() && asked.implies_missing(query))
        });
        match entry?.as_ref()? {
            (asked, Outcome::Answer(answer, _)) => Some((asked, answer)),
            (_, Outcome::Opened(_)) => None,
        }
    }

    /// The same for an open, whose entry is used only once.
    pub fn take_opened(&mut self, query: &Query, version: Version) -> Option<Opened> {
        match self.find(version, |(asked, _)| asked == query)?.take()? {
            (_, Outcome::Opened(opened)) => Some(*opened),
            (_, Outcome::Answer(..)) => None,
        }
    }

    fn find(
        &mut self,
        version: Version,
        matches: impl Fn(&(Query, Outcome)) -> bool,
    ) -> Option<&mut Option<(Query, Outcome)>> {
        if !self.is_valid(version) {
            return None;
        }
        let skipped = self.entries[self.cursor..]
            .iter()
            .position(|entry| entry.as_ref().is_some_and(&matches))?;
        self.move_cursor(self.cursor + skipped);
        Some(&mut self.entries[self.cursor])
    }

    /// Call when `fd` is not what it was during the script.
    pub fn forget(&mut self, fd: Fd) {
        for entry in &mut self.entries[self.cursor..] {
            entry.take_if(|(query, outcome)| {
                query.fd == fd
                    || matches!(outcome, Outcome::Answer(_, named) if named.contains(&fd))
            });
        }
    }

    /// Call when a file's status changes without a request.
    pub fn forget_inode(&mut self, inode: u64) {
        for entry in &mut self.entries[self.cursor..] {
            entry.take_if(|(query, outcome)| match outcome {
                Outcome::Answer(answer, _) => answer.inode(query.kind) == Some(inode),
                Outcome::Opened(opened) => FileStat::parse(&opened.stat).inode == inode,
            });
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
        batch.restart(Stamp::lasting(now));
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
    fn polling_does_not_renew_a_batch() {
        let ((mut batch, _), now) = (missing(&["a", "b"]), Version::after(1));
        batch.move_cursor(1);
        batch.stamp = batch.stamp.map(Stamp::expired);
        assert!(batch.take(&query(Kind::Stat, "b"), now).is_none());
        let is_renewed = [1, 2].map(|index| {
            let before = batch.stamp;
            batch.move_cursor(index);
            batch.stamp != before
        });
        assert_eq!(is_renewed, [false, true]);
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
