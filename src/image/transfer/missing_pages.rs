//! What of a process's memory has not come yet though it runs already. Pure.

use std::collections::BTreeMap;

use crate::image::format::ranges::Range;

/// Pages that are still to come: by start, the end.
#[derive(Debug, Default)]
pub struct Late(BTreeMap<u64, u64>);

impl Late {
    /// Of ascending ranges.
    pub fn new(ranges: &[Range]) -> Late {
        Late(ranges.iter().copied().collect())
    }

    /// Whether all of it is there.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All of it, ascending.
    pub fn ranges(&self) -> Vec<Range> {
        self.0.iter().map(|(start, end)| (*start, *end)).collect()
    }

    /// Bytes.
    pub fn total(&self) -> u64 {
        self.0.iter().map(|(start, end)| end - start).sum()
    }

    /// Whether the contents for this address are still to come.
    pub fn holds(&self, addr: u64) -> bool {
        let before = self.0.range(..=addr).next_back();
        before.is_some_and(|(_, end)| addr < *end)
    }

    /// Where the next of it begins at or behind an address that has nothing to come.
    pub fn next_from(&self, addr: u64) -> Option<u64> {
        self.0.range(addr..).next().map(|(start, _)| *start)
    }

    /// The parts of it between two addresses.
    pub fn within(&self, start: u64, end: u64) -> Vec<Range> {
        let touched = self.touched(start, end).into_iter();
        touched
            .map(|(from, to)| (from.max(start), to.min(end)))
            .collect()
    }

    /// Contents between two addresses are not to come any more: they are there, or not wanted.
    pub fn remove(&mut self, start: u64, end: u64) {
        for (from, to) in self.touched(start, end) {
            self.0.remove(&from);
            if from < start {
                self.0.insert(from, start);
            }
            if end < to {
                self.0.insert(end, to);
            }
        }
    }

    fn touched(&self, start: u64, end: u64) -> Vec<Range> {
        let first = self.0.range(..=start).next_back();
        let first = first.map_or(start, |(from, _)| *from);
        let runs = self.0.range(first..end.max(first));
        let runs = runs.filter(|(from, to)| **to > start && **from < end);
        runs.map(|(from, to)| (*from, *to)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::format::ranges::{common, minus};

    #[test]
    fn what_has_come_or_gone_is_not_to_come() {
        let mut seed = 3u32;
        let mut next = |below: u64| {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            u64::from(seed >> 16) % below
        };
        for _ in 0..300 {
            let mut list = vec![(4, 12), (20, 36), (40, 41)];
            let mut late = Late::new(&list);
            while !late.is_empty() {
                let (start, len) = (next(50), 1 + next(10));
                let asked = (start, start + len);
                assert_eq!(late.within(asked.0, asked.1), common(&list, &[asked]));
                late.remove(asked.0, asked.1);
                list = minus(&list, &[asked]);
                assert_eq!(late.ranges(), list);
                assert_eq!(
                    late.total(),
                    list.iter().map(|run| run.1 - run.0).sum::<u64>()
                );
                for at in 0..50 {
                    let inside = list.iter().any(|run| run.0 <= at && at < run.1);
                    assert_eq!(late.holds(at), inside);
                    let follows = list.iter().map(|run| run.0).find(|from| *from >= at);
                    assert_eq!(late.next_from(at), follows);
                }
            }
        }
    }
}
