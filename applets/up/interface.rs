//! `mos up --interface`: the network on which the nodes communicate.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::protocol::Facts;
use crate::config::{Paths, read_text};

/// In `etc`: the option's value when the cluster was created.
pub const FILE: &str = "up.interface";

/// Names separated by commas. A machine uses the first of them that has an IPv4 address.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Interfaces(String);

impl Interfaces {
    pub fn parse(text: &str) -> Result<Interfaces, &'static str> {
        match text.split(',').any(str::is_empty) || text.contains(char::is_whitespace) {
            true => Err("expected interface names, separated by commas"),
            false => Ok(Interfaces(text.into())),
        }
    }

    /// An `existing` cluster keeps its network, because running processes depend on its addresses.
    pub fn of_cluster(
        existing: Option<&Paths>,
        wanted: Option<&Interfaces>,
    ) -> io::Result<Option<Interfaces>> {
        let Some(paths) = existing else {
            return Ok(wanted.cloned());
        };
        let stored = read_text(&paths.etc().join(FILE))?.map(|it| Interfaces(it.trim().into()));
        match wanted.is_none() || wanted == stored.as_ref() {
            true => Ok(stored),
            false => Err(io::Error::other(
                "--interface cannot change the network of an existing cluster; run mos down first",
            )),
        }
    }

    /// Removes a machine's addresses on other interfaces.
    pub fn restrict(&self, facts: &mut Facts) -> io::Result<()> {
        let usable = || facts.interfaces.iter().filter(|it| !it.1.is_loopback());
        let Some(name) = self
            .0
            .split(',')
            .find(|name| usable().any(|it| it.0 == *name))
        else {
            let found =
                Vec::from_iter(usable().map(|(name, address)| format!("{name} ({address})")));
            let found = if found.is_empty() {
                "none".into()
            } else {
                found.join(", ")
            };
            return Err(io::Error::other(format!(
                "{} has no usable IPv4 address on {self}; it has {found}",
                facts.hostname
            )));
        };
        facts.addresses = usable().filter(|it| it.0 == name).map(|it| it.1).collect();
        Ok(())
    }
}

impl fmt::Display for Interfaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_stored_choice_is_read() {
        let name = format!("mos-interface-{}", std::process::id());
        let paths = Paths::under(std::env::temp_dir().join(name));
        fs::create_dir_all(paths.etc()).unwrap();
        fs::write(
            paths.etc().join(FILE),
            include_str!("../../tests/data/stored/up.interface"),
        )
        .unwrap();
        let stored = Interfaces::of_cluster(Some(&paths), None);
        fs::remove_dir_all(paths.root()).unwrap();
        assert_eq!(stored.unwrap().unwrap().to_string(), "ib0,ibs1");
    }
}
