//! Names of hosts. A static binary must not load the system's name service into itself, so names are looked up in `/etc/hosts`
//! here, and elsewhere by `getent` in a process of its own.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::lines::reject_ipv6;
use super::node::read_mosip;
use super::{Paths, own_name, read_table};
use crate::sys::{nss, unix};

/// Long enough for the resolver to try each of its servers.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Finds the address of a host name. The error says why there is none.
pub trait Lookup {
    /// The IPv4 address by which all nodes know `name`.
    ///
    /// # Errors
    ///
    /// In words, naming the host.
    fn address(&self, name: &str) -> Result<Ipv4Addr, String>;
}

/// A table of names (of `/etc/hosts`), and whether to ask the system about others.
#[derive(Clone, Debug, Default)]
pub struct Hosts {
    entries: Vec<(Ipv4Addr, Vec<String>)>,
    /// The names that were given to `mos up`: any ssh destinations. They take precedence.
    aliases: Vec<(Ipv4Addr, Vec<String>)>,
    ask_system: bool,
    /// The address in `mosip`.
    own: Option<Ipv4Addr>,
}

impl Hosts {
    /// The names that this node knows.
    pub fn of(paths: &Paths) -> Hosts {
        let file = if paths.hosts().exists() {
            paths.hosts()
        } else {
            Path::new("/etc/hosts").to_path_buf()
        };
        let mosip = read_mosip(&paths.mosip()).ok().flatten();
        Hosts {
            aliases: Hosts::parse(&read_table(&paths.etc().join(Paths::UP_NAMES))).entries,
            ask_system: true,
            own: mosip.map(|(_, address)| address),
            ..Hosts::parse(&read_table(&file))
        }
    }

    /// Uses only the hosts file, so that lookups never wait for DNS.
    #[must_use]
    pub fn without_resolver(self) -> Hosts {
        Hosts {
            ask_system: false,
            ..self
        }
    }

    /// A table in the format of `/etc/hosts`; lines that are not understood (such as IPv6) are skipped.
    pub fn parse(text: &str) -> Hosts {
        let mut entries = Vec::new();
        for line in text.lines() {
            let mut fields = line.split('#').next().unwrap_or("").split_whitespace();
            if let Some(address) = fields.next().and_then(|field| field.parse().ok()) {
                entries.push((address, fields.map(str::to_string).collect()));
            }
        }
        Hosts {
            entries,
            ..Hosts::default()
        }
    }

    /// The first name of `address`, if it has one here (or the system knows one).
    pub fn name(&self, address: Ipv4Addr) -> Option<String> {
        let here = self
            .entries
            .iter()
            .chain(&self.aliases)
            .find(|(a, _)| *a == address)
            .and_then(|(_, names)| names.first().cloned());
        here.or_else(|| {
            if self.ask_system {
                let entry = nss::getent(&["hosts", &address.to_string()], TIMEOUT).ok()?;
                entry.split_whitespace().nth(1).map(str::to_string)
            } else {
                None
            }
        })
    }

    /// Chooses among the addresses of `name`: the first, unless other nodes cannot use it.
    fn choose(&self, name: &str, found: &[Ipv4Addr]) -> Result<Ipv4Addr, String> {
        let &first = found
            .first()
            .ok_or_else(|| format!("unknown host \"{name}\""))?;
        let is_loopback_cluster = self.own.is_some_and(|own| own.is_loopback());
        if is_loopback_cluster || !own_name::is_placeholder(name, first) {
            return Ok(first);
        }
        let listed = found.iter().copied().find(|it| !it.is_loopback());
        match listed.or(self.own) {
            Some(address) => Ok(address),
            None if !self.ask_system => Ok(first),
            None => {
                let local = unix::local_addresses().unwrap_or_default();
                let ask_dns = || addresses(&["-s", "dns", "ahostsv4", name]);
                own_name::network_address(name, first, local, &ask_dns)
            }
        }
    }
}

impl Lookup for Hosts {
    fn address(&self, name: &str) -> Result<Ipv4Addr, String> {
        let same = |known: &String| known.eq_ignore_ascii_case(name);
        let alias = self
            .aliases
            .iter()
            .find(|(_, names)| names.iter().any(same));
        if let Some(address) = alias.map(|it| it.0).or(name.parse().ok()) {
            return Ok(address);
        }
        reject_ipv6(name)?;
        let plain = !name.is_empty()
            && name
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        if !plain || name.starts_with('-') {
            return Err(format!("\"{name}\" is not a valid host name"));
        }
        let listed = self
            .entries
            .iter()
            .filter(|(_, names)| names.iter().any(same));
        let mut found: Vec<Ipv4Addr> = listed.map(|(address, _)| *address).collect();
        if found.is_empty() && is_numeric(name) {
            return Err(format!(
                "\"{name}\" is not an IPv4 address of the form a.b.c.d"
            ));
        }
        if found.is_empty() && self.ask_system {
            found = addresses(&["ahostsv4", name]);
        }
        self.choose(name, &found)
    }
}

/// Whether the system would take `name` for an address in an older notation, in which 010 is 8 and 10.5 is 10.0.0.5: nobody who writes a
/// node's address means that. No host has such a name, as its last part would be a number.
fn is_numeric(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let last = name.rsplit('.').next().unwrap_or(name);
    let hex = last.strip_prefix("0x").or_else(|| last.strip_prefix("0X"));
    last.bytes().all(|byte| byte.is_ascii_digit())
        || hex.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The addresses that `getent ARGS` prints.
fn addresses(args: &[&str]) -> Vec<Ipv4Addr> {
    let table = Hosts::parse(&nss::getent(args, TIMEOUT).unwrap_or_default());
    table.entries.iter().map(|(address, _)| *address).collect()
}

/// A node, as users name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Named {
    /// Its number in the user's view.
    Number(u32),
    /// Any of its addresses.
    Address(Ipv4Addr),
}

impl Named {
    /// What `name` means: a number, an address or the name of a host, for which alone `hosts` are read.
    ///
    /// # Errors
    ///
    /// As [`Lookup::address`].
    pub fn find<L: Lookup>(name: &str, hosts: impl FnOnce() -> L) -> Result<Named, String> {
        match name.parse() {
            Ok(number) => Ok(Named::Number(number)),
            Err(_) => hosts().address(name).map(Named::Address),
        }
    }
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Named::Number(number) => number.fmt(f),
            Named::Address(address) => address.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::lines::node_address;

    #[test]
    fn ipv6_addresses_are_reported_as_unsupported() {
        let hosts = Hosts::default();
        for text in ["fd00::1", "::1", "[fd00::1]", "fe80::1%eth0", "fd00::/64"] {
            let expected = Err(format!("\"{text}\": IPv6 addresses are not supported"));
            assert_eq!(hosts.address(text), expected);
            assert_eq!(node_address(text), expected);
        }
        let error = hosts.address("alpha:22").unwrap_err();
        assert!(error.ends_with("not a valid host name"), "{error}");
    }

    #[test]
    fn names_are_found_both_ways() {
        let hosts =
            Hosts::parse("127.0.0.1 localhost\n::1 ip6\n10.0.0.5\tbig.site.org big # a comment\n");
        let big = Ipv4Addr::new(10, 0, 0, 5);
        assert_eq!(hosts.address("BIG"), Ok(big));
        assert_eq!(hosts.address("1.2.3.4"), Ok(Ipv4Addr::new(1, 2, 3, 4)));
        assert_eq!(hosts.name(big).as_deref(), Some("big.site.org"));
        assert_eq!(
            hosts.address("comment"),
            Err("unknown host \"comment\"".into())
        );
        assert!(hosts.address("--help").is_err());
        for address in ["10.0.010.1", "10.5", "10", "0x7f.0x1", "10.0.0.1."] {
            let error = hosts.address(address).unwrap_err();
            assert!(error.ends_with("of the form a.b.c.d"), "{error}");
        }
    }
}
