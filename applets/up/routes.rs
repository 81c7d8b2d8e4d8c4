//! Chooses how each pair of nodes communicates, from the results of their probes. No I/O.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::protocol::Facts;
use super::roster::Member;
pub(super) use crate::config::joining::loopback_address;
use crate::config::links::Route;

/// How one node reaches the port of another.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Reach {
    pub tcp: Option<IpAddr>,
    /// TCP and UDP work between the nodes' own addresses, without NAT.
    pub is_direct: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// mosd itself relays if a node lacks kernel TLS.
    Direct,
    Tcp,
    Ssh,
    ThroughFirst,
}

/// Indexed by the calling and then the called node. Node 1 is at index 0.
pub struct Survey(pub Vec<Vec<Reach>>);

impl Survey {
    pub fn path(&self, one: usize, other: usize) -> Path {
        let (there, back) = (self.0[one][other], self.0[other][one]);
        if there.is_direct && back.is_direct {
            Path::Direct
        } else if there.tcp.or(back.tcp).is_some() {
            Path::Tcp
        } else if one.min(other) == 0 {
            Path::Ssh
        } else {
            Path::ThroughFirst
        }
    }

    /// Whether node 1 opens all of its links itself, and so needs no address that others reach.
    /// `prefers_link` selects the hosts for which a link may replace a direct path.
    pub fn first_only_calls(&self, prefers_link: impl Fn(usize) -> bool) -> bool {
        self.0.len() > 1
            && (1..self.0.len()).all(|at| match self.path(0, at) {
                Path::Tcp => self.0[0][at].tcp.is_some(),
                Path::Direct => prefers_link(at),
                path => path == Path::Ssh,
            })
    }

    /// The entries for the `links` file of one node. `None` removes an entry.
    pub fn routes(&self, from: usize, nodes: &[Machine]) -> Vec<(Ipv4Addr, Option<Route>)> {
        let route = |to: usize| match self.path(from, to) {
            Path::Direct if from.min(to) > 0 || !nodes[0].0.address.is_loopback() => None,
            Path::Ssh if from == 0 => Some(Route::Ssh {
                host: nodes[to].0.host.clone(),
                command: nodes[to].1.carrier_command.clone(),
            }),
            Path::ThroughFirst => Some(Route::Via(nodes[0].0.address)),
            _ if to == 0 && nodes[0].0.address.is_loopback() => Some(Route::Accept),
            _ => Some(self.0[from][to].tcp.map_or(Route::Accept, Route::Tcp)),
        };
        let others = (0..nodes.len()).filter(|to| *to != from);
        others.map(|to| (nodes[to].0.address, route(to))).collect()
    }

    /// Tells the user how node 1 reaches a host, and what would be faster.
    pub fn describe(&self, at: usize, nodes: &[Machine], port: u16) -> String {
        let pair = [nodes[0], nodes[at]];
        let unable = pair.iter().filter(|it| !it.1.can_encrypt);
        let unable = Vec::from_iter(unable.map(|it| it.1.hostname.as_str())).join(" and ");
        let is_off = pair
            .iter()
            .any(|it| it.1.encryption.as_deref() == Some("off"));
        let then = match pair.iter().any(|it| it.0.address.is_loopback()) {
            true => "create the cluster again",
            false => "repeat mos up",
        };
        let tls = match lacks_tls(pair.map(|it| it.1)) {
            true => format!("run \"modprobe tls\" as root on {unable}, "),
            false => String::new(),
        };
        match self.path(0, at) {
            Path::Direct if is_off => "direct, without encryption".into(),
            Path::Direct if unable.is_empty() => "direct, with kernel TLS".into(),
            Path::Direct => format!("relayed over TCP; for a direct path, {tls}and {then}"),
            Path::Tcp => format!(
                "relayed over TCP; for a direct path, let both machines reach each other on TCP and \
                 UDP port {port} over IPv4 without NAT, {tls}and {then}"
            ),
            Path::Ssh | Path::ThroughFirst => format!(
                "relayed over ssh; for a faster path, open TCP port {port} on it, and repeat mos up"
            ),
        }
    }

    /// The same for the hosts before `at` that it does not reach directly.
    pub fn describe_others(&self, at: usize, nodes: &[Machine], port: u16) -> Vec<String> {
        let kinds = [
            (Path::Tcp, "over TCP", "IPv4 with TCP and UDP"),
            (Path::ThroughFirst, "through node 1", "TCP"),
        ];
        let describe = |(path, how, needs)| {
            let others = (1..at).filter(|other| self.path(*other, at) == path);
            let hosts = Vec::from_iter(others.map(|it| nodes[it].0.host.as_str())).join(", ");
            (!hosts.is_empty()).then(|| {
                format!(
                    "relayed {how} to {hosts}; a faster path needs {needs} port {port} between them"
                )
            })
        };
        kinds.into_iter().filter_map(describe).collect()
    }
}

pub type Machine<'a> = (&'a Member, &'a Facts);

/// Whether two nodes need a link in order to encrypt.
pub fn lacks_tls(pair: [&Facts; 2]) -> bool {
    pair.iter().any(|it| !it.can_encrypt)
        && pair
            .iter()
            .all(|it| it.encryption.as_deref() != Some("off"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fastest_working_path_is_chosen() {
        let none = Reach::default();
        let tcp = Reach {
            tcp: Some(Ipv4Addr::LOCALHOST.into()),
            ..none
        };
        let direct = Reach {
            is_direct: true,
            ..tcp
        };
        for (there, back, path, only_calls) in [
            (direct, direct, Path::Direct, false),
            (direct, tcp, Path::Tcp, true),
            (tcp, none, Path::Tcp, true),
            (none, tcp, Path::Tcp, false),
            (none, none, Path::Ssh, true),
        ] {
            let survey = Survey(vec![vec![none, there], vec![back, none]]);
            assert_eq!([survey.path(0, 1), survey.path(1, 0)], [path; 2]);
            assert_eq!(survey.first_only_calls(|_| false), only_calls);
        }
        assert_eq!(
            Survey(vec![vec![none; 3]; 3]).path(2, 1),
            Path::ThroughFirst
        );
    }
}
