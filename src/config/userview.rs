//! `userview.map`: numbers by which users call nodes.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::Path;

use super::lines::{check_address, data_lines, number, read_text};
use super::map::hashed;
use super::{ConfigError, Lookup, NodeMap, Partner, Paths};

/// Highest number of a node.
const MAX_NUMBER: u32 = 65535;

/// Numbers of nodes, in ranges: first number, first address, count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserView {
    ranges: Vec<(u32, Ipv4Addr, u32)>,
}

impl UserView {
    /// Reads the numbers; none when there is no file.
    ///
    /// # Errors
    ///
    /// Names file, line and what is wrong.
    pub fn read(file: &Path, lookup: &dyn Lookup) -> Result<UserView, ConfigError> {
        UserView::parse(&read_text(file)?.unwrap_or_default(), file, lookup)
    }

    /// The numbers that `text` says; `file` is for messages.
    ///
    /// # Errors
    ///
    /// As [`UserView::read`].
    pub fn parse(text: &str, file: &Path, lookup: &dyn Lookup) -> Result<UserView, ConfigError> {
        let mut view = UserView::default();
        for (line, data) in data_lines(text) {
            view.line(data, lookup)
                .map_err(|what| ConfigError::new(file, line, what))?;
        }
        Ok(view)
    }

    /// The file's text when the nodes of this cluster have the numbers that `own` says. Those of partners keep theirs.
    ///
    /// # Errors
    ///
    /// When `own` or a partner's file is wrong. The numbers so far may be: they are replaced.
    pub fn renumbered(
        own: &str,
        paths: &Paths,
        lookup: &dyn Lookup,
    ) -> Result<String, ConfigError> {
        let file = paths.userview();
        let before = UserView::read(&file, lookup).unwrap_or_default();
        let partners = Partner::read_all(&paths.partners(), lookup)?;
        let mut view = UserView::parse(own, &file, lookup)?;
        view.keep(&before, &partners);
        Ok(view.to_string())
    }

    /// Adds the partners' nodes as they were numbered before; the next numbers are for those whose own are taken.
    fn keep(&mut self, before: &UserView, partners: &[Partner]) {
        let mut moved = Vec::new();
        for (first, address, count) in &before.ranges {
            let address = u32::from(*address);
            for range in partners.iter().flat_map(|partner| &partner.ranges) {
                let theirs = u32::from(range.first);
                let (from, to) = (
                    address.max(theirs),
                    (address + count).min(theirs + range.count),
                );
                let numbered = |(_, first, many): &(u32, Ipv4Addr, u32)| {
                    u32::from(*first) < to && from < u32::from(*first) + many
                };
                if from >= to || self.ranges.iter().any(numbered) {
                    continue;
                }
                let (number, count) = (first + (from - address), to - from);
                let taken = |(first, _, many): &(u32, Ipv4Addr, u32)| {
                    *first < number + count && number < first + many
                };
                if self.ranges.iter().any(taken) {
                    moved.push((from.into(), count));
                } else {
                    self.ranges.push((number, from.into(), count));
                }
            }
        }
        for (address, count) in moved {
            let ends = self.ranges.iter().map(|(first, _, count)| first + count);
            let next = ends.max().unwrap_or(1);
            if next + count - 1 <= MAX_NUMBER {
                self.ranges.push((next, address, count));
            }
        }
    }

    fn line(&mut self, data: &str, lookup: &dyn Lookup) -> Result<(), String> {
        let fields: Vec<&str> = data.split_whitespace().collect();
        let [first, host, count] = fields[..] else {
            return Err("must be \"number address-or-host count\"".into());
        };
        let first = number(first, "the node number", 1, MAX_NUMBER)?;
        let address = lookup.address(host)?;
        check_address(address)?;
        let count = number(count, "the number of nodes", 1, MAX_NUMBER)?;
        let last = first + count - 1;
        if last > MAX_NUMBER {
            return Err(format!(
                "the last node would have number {last}; the highest is {MAX_NUMBER}"
            ));
        }
        let end = u32::from(address)
            .checked_add(count - 1)
            .ok_or("the range extends past the last IPv4 address")?;
        check_address(end.into())?;
        if let Some((other, ..)) = self
            .ranges
            .iter()
            .find(|(n, _, c)| *n <= last && first < n + c)
        {
            return Err(format!(
                "numbers {first} to {last} overlap the range starting at {other}"
            ));
        }
        self.ranges.push((first, address, count));
        Ok(())
    }

    /// The node with this number.
    pub fn address(&self, number: u32) -> Option<Ipv4Addr> {
        let (first, address, _) = self
            .ranges
            .iter()
            .find(|(first, _, count)| number >= *first && number - first < *count)?;
        Some(Ipv4Addr::from(u32::from(*address) + (number - first)))
    }

    /// The number of this node.
    pub fn number(&self, node: Ipv4Addr) -> Option<u32> {
        self.ranges.iter().find_map(|(first, address, count)| {
            let offset = u32::from(node).checked_sub(u32::from(*address))?;
            (offset < *count).then(|| first + offset)
        })
    }

    /// A number that two files have in common only if they number the nodes of this map alike, however that is written.
    pub fn digest(&self, map: &NodeMap) -> u64 {
        let mut pieces = Vec::new();
        for (number, address, count) in &self.ranges {
            let address = u32::from(*address);
            for range in &map.ranges {
                let first = u32::from(range.first);
                let (from, to) = (
                    address.max(first),
                    (address + count).min(first + range.count),
                );
                if from < to {
                    pieces.push((number + (from - address), from, to - from));
                }
            }
        }
        pieces.sort_unstable();
        pieces.dedup_by(|next, last| {
            let joins = (last.0 + last.2, last.1 + last.2) == (next.0, next.1);
            if joins {
                last.2 += next.2;
            }
            joins
        });
        let numbers = |(number, address, count)| [number, address, count];
        hashed(pieces.into_iter().flat_map(numbers))
    }
}

/// The file's text.
impl fmt::Display for UserView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (first, address, count) in &self.ranges {
            writeln!(f, "{first} {address} {count}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Hosts;

    fn parse(text: &str) -> Result<UserView, String> {
        UserView::parse(text, Path::new("/u"), &Hosts::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn numbers_and_addresses_belong_together() {
        let view = parse("1 10.0.0.1 3\n20 10.1.0.1 1\n").unwrap();
        assert_eq!(view.address(3), Some(Ipv4Addr::new(10, 0, 0, 3)));
        assert_eq!(view.address(4), None);
        assert_eq!(view.number(Ipv4Addr::new(10, 1, 0, 1)), Some(20));
        assert_eq!(view.number(Ipv4Addr::new(10, 0, 0, 4)), None);
    }

    #[test]
    fn numbers_of_a_cluster_are_compared_however_they_are_written() {
        let map = NodeMap::parse("10.0.0.1 4", Path::new("/m"), &Hosts::default()).unwrap();
        let digest = |text: &str| parse(text).unwrap().digest(&map);
        let own = digest("1 10.0.0.1 4");
        assert_eq!(digest("3 10.0.0.3 2\n1 10.0.0.1 2\n9 10.1.0.1 1"), own);
        assert_ne!(digest("2 10.0.0.1 1\n1 10.0.0.2 1\n3 10.0.0.3 2"), own);
        assert_ne!(digest("1 10.0.0.1 3"), own);
    }

    #[test]
    fn partners_keep_their_numbers() {
        let range = |text: &str| crate::config::partners::range(text, &Hosts::default());
        let partner = Partner {
            name: "them".into(),
            description: String::new(),
            priority: 50,
            can_go: true,
            can_take: true,
            ranges: vec![
                range("10.1.0.1 4 1 1 1").unwrap(),
                range("10.2.0.1 2 1 1 1").unwrap(),
                // Said to be theirs as well.
                range("10.0.0.1 2 1 1 1").unwrap(),
            ],
        };
        let before = parse("1 10.0.0.1 2\n3 10.2.0.1 2\n100 10.0.0.9 1\n101 10.1.0.3 9\n").unwrap();
        let mut view = parse("1 10.0.0.1 4\n").unwrap();
        view.keep(&before, &[partner]);
        assert_eq!(
            view.to_string(),
            "1 10.0.0.1 4\n101 10.1.0.3 2\n103 10.2.0.1 2\n"
        );
    }

    #[test]
    fn mistakes_are_named() {
        assert!(
            parse("1 10.0.0.1")
                .unwrap_err()
                .starts_with("/u:1: must be")
        );
        assert!(
            parse("0 10.0.0.1 1")
                .unwrap_err()
                .contains("node number \"0\"")
        );
        assert!(
            parse("65000 10.0.0.1 1000")
                .unwrap_err()
                .contains("highest is 65535")
        );
        assert!(
            parse("1 10.0.0.1 5\n5 10.1.0.1 1")
                .unwrap_err()
                .contains("/u:2: numbers 5 to 5 overlap")
        );
    }
}
