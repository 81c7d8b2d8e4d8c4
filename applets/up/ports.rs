//! Chooses the cluster's port. Other users' clusters may run on the same hosts.

use std::io;
use std::ops::Range;

use crate::config::{Paths, Ports, read_ports, read_text};
use crate::sys::unix;

use super::Scope;
use super::link::{Link, parallel};
use super::protocol::Request;
use super::roster::Member;

/// Below the ephemeral range.
const PERSONAL: Range<u16> = 20_000..30_000;
pub const ATTEMPTS: usize = 20;

#[derive(Clone, Copy)]
pub enum Port {
    /// Set by the user, or the default of a system cluster.
    Fixed(Ports),
    /// Chosen by `mos up`, which may change it.
    Automatic(u16),
}

impl Port {
    /// The port of an existing cluster, or the first choice for a new one.
    pub fn initial(
        scope: Scope,
        existing: Option<&Paths>,
        wanted: Option<u16>,
    ) -> io::Result<Port> {
        let wanted = wanted.map(|port| Ports {
            tcp: port,
            udp: port,
        });
        let Some(file) = existing.map(Paths::ports).filter(|file| file.exists()) else {
            return Ok(match (wanted, scope) {
                (None, Scope::Personal | Scope::Temporary) => Port::Automatic(random()),
                _ => Port::Fixed(wanted.unwrap_or_default()),
            });
        };
        let ports = read_ports(&file)?;
        if wanted.is_some_and(|wanted| wanted != ports) {
            return Err(io::Error::other(format!(
                "the cluster uses port {}; to change it, run \"mos down{}\" first",
                ports.tcp,
                scope.option()
            )));
        }
        let automatic = Port::Automatic(ports.tcp);
        Ok(
            match wanted.is_none() && automatic.is_in(read_text(&file)?) {
                true => automatic,
                false => Port::Fixed(ports),
            },
        )
    }

    /// The contents of the `ports` file.
    pub fn text(self) -> String {
        match self {
            Port::Fixed(Ports { tcp, udp }) => format!("tcp {tcp}\nudp {udp}\n"),
            Port::Automatic(port) => {
                format!("# Chosen by mos up, which may change it.\ntcp {port}\nudp {port}\n")
            }
        }
    }

    pub fn is_in(self, file: Option<String>) -> bool {
        file.is_some_and(|text| text.trim_end() == self.text().trim_end())
    }

    /// Replaces an automatic port that is in use on one of `nodes`, unless they have processes,
    /// which would keep connecting to the old one.
    pub fn avoid_conflicts(self, nodes: &[(&Member, &Link)]) -> Port {
        let on_all = |request: &(dyn Fn(&Member) -> Request + Sync)| {
            let ask = |at: usize| nodes[at].1.ask(&request(nodes[at].0));
            parallel("choosing a port", nodes.len(), &ask)
                .iter()
                .all(Result::is_ok)
        };
        let is_free = |port: &u16| on_all(&|it| Request::CheckPort(it.address, *port));
        match self {
            Port::Automatic(port) if !is_free(&port) && on_all(&|_| Request::CheckIdle) => {
                let mut others = std::iter::repeat_with(random).take(ATTEMPTS);
                others.find(is_free).map_or(self, Port::Automatic)
            }
            _ => self,
        }
    }

    /// Prepares a node to use this port.
    pub fn apply(self, scope: Scope, member: &Member, link: &Link) -> io::Result<()> {
        let (port, remedy) = match self {
            Port::Fixed(ports) => (
                ports.tcp,
                format!(
                    "run \"mos down{}\", and create the cluster with another --port",
                    scope.option()
                ),
            ),
            Port::Automatic(port) => {
                link.ask(&Request::SetPort(port))?;
                let remedy = "to have the port changed, repeat this command when all hosts are \
                              reachable and no job is running";
                (port, remedy.into())
            }
        };
        let remedy = match scope {
            Scope::Temporary => "choose another with --port",
            _ => &remedy,
        };
        let checked = link.ask(&Request::CheckPort(member.address, port));
        checked
            .map(drop)
            .map_err(|why| io::Error::other(format!("{why}; {remedy}")))
    }
}

/// Not derived from the uid, which is the same on most personal machines.
pub fn random() -> u16 {
    PERSONAL.start + (unix::random_u64() % PERSONAL.len() as u64) as u16
}
