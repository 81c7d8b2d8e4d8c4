//! The argument of `-j`: node numbers, addresses, ranges of either, and host names.

use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::str::FromStr;

use crate::home::launch::Location;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, NodeInfo, ToMosd};

use crate::applets::cluster::unexpected;
use crate::applets::mosrun::wanted::{Mistake, mistake};

/// Which of the listed nodes are wanted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Listed {
    All,
    /// Those that are up and not blocked.
    Available,
}

#[derive(Clone, Debug, Default)]
pub struct NodeList {
    text: String,
    numbers: Vec<RangeInclusive<u32>>,
    addresses: Vec<RangeInclusive<Ipv4Addr>>,
    hosts: Vec<String>,
}

fn range<T: FromStr + Ord>(item: &str) -> Option<(T, T)> {
    let (first, last) = item.split_once('-').unwrap_or((item, item));
    Some((first.parse().ok()?, last.parse().ok()?)).filter(|(first, last)| first <= last)
}

impl NodeList {
    pub fn parse(text: String) -> Result<NodeList, Mistake> {
        let mut list = NodeList::default();
        for item in text.split(',') {
            if let Some((first, last)) = range::<NonZeroU16>(item) {
                list.numbers.push(first.get().into()..=last.get().into());
            } else if let Some((first, last)) = range(item) {
                list.addresses.push(first..=last);
            } else if item.contains(char::is_alphabetic) {
                list.hosts.push(item.to_owned());
            } else {
                return mistake(format!(
                    "-j{text}: \"{item}\" is not a node or an ascending range; expected a list such as 2-5,8"
                ));
            }
        }
        Ok(NodeList { text, ..list })
    }

    /// Stands for the list in `Options::start` until a node is chosen.
    pub fn location(&self) -> Location {
        Location::Node(self.text.clone())
    }

    /// Fails if the list names no known node.
    pub fn nodes(&self, which: Listed, client: &mut Client) -> io::Result<Vec<Ipv4Addr>> {
        let mut addresses = self.addresses.clone();
        for host in &self.hosts {
            let address = client.resolve(host)?.address;
            addresses.push(address..=address);
        }
        let FromMosd::Status { me, nodes, .. } = client.ask(&ToMosd::Status)? else {
            return Err(unexpected());
        };
        let listed = |node: &&NodeInfo| {
            addresses.iter().any(|range| range.contains(&node.address))
                || node
                    .number
                    .is_some_and(|number| self.numbers.iter().any(|range| range.contains(&number)))
        };
        if !nodes.iter().any(|node| listed(&node)) {
            return Err(io::Error::other(format!(
                "no node in -j{self} is in the map"
            )));
        }
        let usable = |node: &&NodeInfo| {
            let blocked = node.load.is_some_and(|(load, _)| load.blocked());
            node.address == me.address || node.alive && node.trouble.is_none() && !blocked
        };
        Ok(nodes
            .iter()
            .filter(listed)
            .filter(|node| which == Listed::All || usable(node))
            .map(|node| node.address)
            .collect())
    }
}

impl fmt::Display for NodeList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
