//! `links`: the nodes that cannot be reached at their addresses, and how to reach them instead.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::lines::{data_lines, node_address, read_text};
use super::{ConfigError, Paths};

pub(crate) const FILE: &str = "links";
/// Proxy addresses are in 127.0.128.0/17.
pub(crate) const FIRST_PROXY: u32 = 0x7f00_8000;
pub(crate) const PROXIES: u32 = 0x8000;
/// In `var`, this prefix and a proxy address name a symbolic link to the node's address.
pub(crate) const PROXY_PREFIX: &str = "proxy-";
const DEFAULT_COMMAND: &str = "mosd --stdio";

/// How this node gets a carrier for its link to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Route {
    Tcp(IpAddr),
    /// `command` is for sh on the other node.
    Ssh {
        host: String,
        command: String,
    },
    /// The other node, or a local command, opens the carrier.
    Accept,
    /// Through the links of a third node.
    Via(Ipv4Addr),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinksConf {
    pub routes: BTreeMap<Ipv4Addr, Route>,
    /// Where to accept carriers, besides the addresses of mosd.
    pub listen: Vec<IpAddr>,
}

pub(crate) fn file(paths: &Paths) -> PathBuf {
    paths.etc().join(FILE)
}

pub(crate) fn proxy_file(paths: &Paths, proxy: Ipv4Addr) -> PathBuf {
    paths.var().join(format!("{PROXY_PREFIX}{proxy}"))
}

pub(crate) fn is_proxy(address: Ipv4Addr) -> bool {
    (FIRST_PROXY..FIRST_PROXY + PROXIES).contains(&address.into())
}

/// Whether a connection goes through a link process.
pub(crate) fn is_relayed(stream: &TcpStream) -> bool {
    matches!(stream.peer_addr(), Ok(SocketAddr::V4(peer)) if is_proxy(*peer.ip()))
}

/// The node at the other end of a connection whose peer has `address`.
pub(crate) fn node_behind(paths: &Paths, address: Ipv4Addr) -> Ipv4Addr {
    let node = || {
        let target = proxy_file(paths, address).read_link().ok()?;
        target.to_str()?.parse().ok()
    };
    is_proxy(address).then(node).flatten().unwrap_or(address)
}

/// The node at the other end of a direct or relayed connection.
pub(crate) fn peer_node(stream: &TcpStream) -> io::Result<IpAddr> {
    Ok(match stream.peer_addr()?.ip() {
        IpAddr::V4(address) => node_behind(&Paths::from_env(), address).into(),
        other => other,
    })
}

impl LinksConf {
    pub fn read(paths: &Paths) -> Result<LinksConf, ConfigError> {
        let file = file(paths);
        LinksConf::parse(&read_text(&file)?.unwrap_or_default(), &file)
    }

    fn parse(text: &str, file: &Path) -> Result<LinksConf, ConfigError> {
        let mut conf = LinksConf::default();
        for (number, line) in data_lines(text) {
            conf.parse_line(line)
                .map_err(|what| ConfigError::new(file, number, what))?;
        }
        for route in conf.routes.values() {
            if let Route::Via(hub) = route
                && matches!(conf.routes.get(hub), Some(Route::Via(_)))
            {
                let what = format!("{hub} cannot forward, because its own line has \"via\"");
                return Err(ConfigError::new(file, 0, what));
            }
        }
        Ok(conf)
    }

    fn parse_line(&mut self, line: &str) -> Result<(), String> {
        let address = |text: &str| {
            text.parse::<IpAddr>()
                .map_err(|_| format!("\"{text}\" is not an IPv4 or IPv6 address"))
        };
        let ssh = |host: &str, command| Route::Ssh {
            host: host.into(),
            command,
        };
        let (node, route) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["listen", at] => return address(at).map(|at| self.listen.push(at)),
            [node, "tcp", at] => (node, Route::Tcp(address(at)?)),
            [node, "ssh", host] => (node, ssh(host, DEFAULT_COMMAND.into())),
            [node, "ssh", host, ref command @ ..] => (node, ssh(host, command.join(" "))),
            [node, "accept"] => (node, Route::Accept),
            [node, "via", hub] => (node, Route::Via(node_address(hub)?)),
            _ => {
                return Err(
                    "expected \"NODE tcp ADDRESS\", \"NODE ssh HOST [COMMAND]\", \
                            \"NODE accept\", \"NODE via NODE\" or \"listen ADDRESS\""
                        .into(),
                );
            }
        };
        match self.routes.insert(node_address(node)?, route) {
            Some(_) => Err(format!("{node} is listed twice")),
            None => Ok(()),
        }
    }
}

impl fmt::Display for LinksConf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for address in &self.listen {
            writeln!(f, "listen {address}")?;
        }
        self.routes
            .iter()
            .try_for_each(|(node, route)| match route {
                Route::Tcp(address) => writeln!(f, "{node} tcp {address}"),
                Route::Ssh { host, command } => writeln!(f, "{node} ssh {host} {command}"),
                Route::Accept => writeln!(f, "{node} accept"),
                Route::Via(hub) => writeln!(f, "{node} via {hub}"),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_file_keeps_its_meaning() {
        let text = include_str!("../../tests/data/stored/links");
        let ssh = |host: &str, command: &str| Route::Ssh {
            host: host.into(),
            command: command.into(),
        };
        let node = |last| Ipv4Addr::new(10, 0, 0, last);
        let routes = BTreeMap::from([
            (node(2), Route::Tcp("2001:db8::2".parse().unwrap())),
            (
                node(3),
                ssh("ann@gamma", "~/bin/mosd --root ~/node --stdio"),
            ),
            (node(4), ssh("delta", "mosd --stdio")),
            (node(5), Route::Via(node(2))),
            (Ipv4Addr::new(127, 0, 64, 1), Route::Accept),
        ]);
        let listen = vec!["fd00::1".parse().unwrap()];
        let conf = LinksConf::parse(text, Path::new(FILE)).unwrap();
        assert_eq!(conf, LinksConf { routes, listen });
    }

    #[test]
    fn routes_are_read_and_written() {
        let parse = |text| LinksConf::parse(text, Path::new("f")).map_err(|it| it.to_string());
        let text = "listen ::1\n10.0.0.1 tcp 2001:db8::1\n10.0.0.2 ssh me@b mosd --stdio\n\
                    10.0.0.3 accept\n10.0.0.4 via 10.0.0.1\n";
        assert_eq!(parse(text).unwrap().to_string(), text);
        let short = text.replace(" mosd --stdio", " # default\r");
        assert_eq!(parse(&short), parse(text));
        for (text, error) in [
            ("\n10.0.0.1 udp", "f:2: expected"),
            ("10.0.0.1 tcp beta", "not an IPv4 or IPv6"),
            ("10.0.0.1 accept\n10.0.0.1 accept", "twice"),
            ("10.0.0.1 via 10.0.0.1", "cannot forward"),
        ] {
            assert!(parse(text).unwrap_err().contains(error), "{text}");
        }
    }
}
