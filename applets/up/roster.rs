//! The list of nodes (`up.hosts`), which node 1 keeps, and the files that follow from it.

use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

pub(super) use crate::config::joining::{FIRST, MAX_NODES};
use crate::config::{Paths, read_text, save};
use crate::sys::unix;

use super::protocol::Files;

pub const FILE: &str = crate::config::rejoin::HOSTS;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub number: u32,
    pub address: Ipv4Addr,
    /// The ssh destination; for node 1, its host name.
    pub host: String,
}

impl Member {
    /// The destination without its user.
    fn name(&self) -> &str {
        self.host.rsplit('@').next().unwrap_or_default()
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} ({}, {})", self.number, self.host, self.address)
    }
}

pub struct Roster {
    file: PathBuf,
    /// A random word that tells this cluster from others.
    cluster: String,
    /// Sorted by number.
    members: Vec<Member>,
}

impl Roster {
    /// Reads the list, which is empty if this machine manages no cluster. `force` skips invalid lines.
    pub fn load(paths: &Paths, force: bool) -> io::Result<Roster> {
        let file = paths.etc().join(FILE);
        Roster::parse(&read_text(&file)?.unwrap_or_default(), file, force)
    }

    fn parse(text: &str, file: PathBuf, force: bool) -> io::Result<Roster> {
        let cluster = format!("{:016x}", unix::random_u64());
        let mut roster = Roster {
            file,
            cluster,
            members: Vec::new(),
        };
        for (line, text) in (1..).zip(text.lines()) {
            if roster.parse_line(text).is_none() {
                let what = format!(
                    "{}:{line}: expected \"cluster ID\" or \"NUMBER ADDRESS HOST\"",
                    roster.file.display()
                );
                if !force {
                    return Err(io::Error::other(format!(
                        "{what}; correct or delete the line"
                    )));
                }
                eprintln!("{what}; line ignored");
            }
        }
        Ok(roster)
    }

    fn parse_line(&mut self, line: &str) -> Option<()> {
        match line
            .split('#')
            .next()?
            .split_whitespace()
            .collect::<Vec<_>>()[..]
        {
            [] => {}
            ["cluster", id] => self.cluster = id.into(),
            [number, address, host] => self.insert(Member {
                number: number.parse().ok()?,
                address: address.parse().ok()?,
                host: host.into(),
            }),
            _ => return None,
        }
        Some(())
    }

    pub fn save(&self) -> io::Result<()> {
        let nodes = self.lines(|it| format!("{} {} {}\n", it.number, it.address, it.host));
        let text = format!("cluster {}\n{nodes}", self.cluster);
        Ok(save(&self.file, &text, 0o644)?)
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The members that are reached through ssh.
    pub fn remote(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|it| it.number != FIRST)
    }

    pub fn get(&self, number: u32) -> Option<&Member> {
        self.members.iter().find(|it| it.number == number)
    }

    /// The host that a user means by its destination, its name without a user, its number or its address.
    pub fn find(&self, name: &str) -> Option<&Member> {
        let matches = |it: &&Member| {
            [it.name(), &it.number.to_string(), &it.address.to_string()].contains(&name)
        };
        let matching: Vec<&Member> = self.remote().filter(matches).collect();
        let unique = matching.first().copied().filter(|_| matching.len() == 1);
        self.remote().find(|it| it.host == name).or(unique)
    }

    /// The nodes' names, in the format of `/etc/hosts`.
    fn names(&self) -> String {
        let mut text = String::new();
        for member in &self.members {
            let short = Some(member.name())
                .filter(|it| *it != member.host && self.find(it) == Some(member));
            for name in short.into_iter().chain([member.host.as_str()]) {
                // A node's address never stands for another node.
                if !self.members.iter().any(|it| name.parse() == Ok(it.address)) {
                    text += &format!("{} {name}\n", member.address);
                }
            }
        }
        text
    }

    pub fn next_number(&self) -> u32 {
        self.members
            .last()
            .map_or(FIRST, |it| it.number.saturating_add(1))
    }

    /// Adds a member, or replaces the one with its number.
    pub fn insert(&mut self, member: Member) {
        self.remove(member.number);
        let at = self.members.partition_point(|it| it.number < member.number);
        self.members.insert(at, member);
    }

    pub fn remove(&mut self, number: u32) {
        self.members.retain(|it| it.number != number);
    }

    /// What marks the directory of node `number`.
    pub fn identity(&self, number: u32) -> String {
        format!("node {number} of cluster {}", self.cluster)
    }

    /// The maps, the address and the node names for `member`.
    pub fn files(&self, member: &Member) -> Files {
        let numbers = self.lines(|it| format!("{} {} 1\n", it.number, it.address));
        vec![
            (
                "mosix.map".into(),
                self.lines(|it| format!("{} 1 p\n", it.address)),
            ),
            ("userview.map".into(), numbers),
            ("mosip".into(), format!("{}\n", member.address)),
            (Paths::UP_NAMES.into(), self.names()),
        ]
    }

    fn lines(&self, line: fn(&Member) -> String) -> String {
        self.members.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_list_keeps_its_numbers() {
        let text = include_str!("../../tests/data/stored/up.hosts");
        let roster = Roster::parse(text, "f".into(), false).unwrap();
        assert_eq!(
            roster.identity(roster.next_number()),
            "node 5 of cluster 5f"
        );
        let files = roster.files(roster.remote().next().unwrap());
        assert_eq!(files[1].1, "1 192.0.2.1 1\n4 192.0.2.9 1\n");
        assert_eq!(files[2].1, "192.0.2.9\n");
        let error = Roster::parse("\n2 b c", "f".into(), false).err().unwrap();
        assert!(error.to_string().starts_with("f:2: expected"));
    }
}
