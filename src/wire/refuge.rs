//! Asks mosd for a node for a process that must have another: for a recovery or a thaw, or because
//! its home is full. mosd counts the process there from then on.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::client::Client;
use super::control::{FromMosd, ToMosd};
use super::events::Event;
use super::load::Load;
use crate::config::Paths;
use crate::sys::ids::Pid;
use crate::sys::unix;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Nodes are named by their primary addresses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Request {
    /// In the sender's pid namespace. A further request for it replaces this one.
    pub pid: i32,
    pub megabytes: u32,
    pub nodes: Nodes,
    /// These have just lost a process, and come after home.
    pub failed: Vec<Ipv4Addr>,
    /// Set if the process may run at home.
    pub home: Option<Home>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Nodes {
    Except(Vec<Ipv4Addr>),
    Only(Vec<Ipv4Addr>),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Home {
    /// What the process may take there. Only its warden knows the job's limits.
    pub room_mb: u64,
    /// Otherwise servers come first, since home may be much smaller.
    pub is_preferred: bool,
    /// The process has used up the memory of this node, so home must have more.
    pub exhausted: Option<Ipv4Addr>,
}

impl Request {
    /// For any server.
    pub(crate) fn new(Pid(pid): Pid, megabytes: u64) -> Request {
        Request {
            pid,
            megabytes: u32::try_from(megabytes).unwrap_or(u32::MAX),
            nodes: Nodes::Except(Vec::new()),
            failed: Vec::new(),
            home: None,
        }
    }

    pub(crate) fn allows(&self, node: Ipv4Addr) -> bool {
        match &self.nodes {
            Nodes::Except(nodes) => !nodes.contains(&node),
            Nodes::Only(nodes) => nodes.contains(&node),
        }
    }

    /// Replaces each address.
    pub(crate) fn rename(&mut self, name: impl Fn(Ipv4Addr) -> Ipv4Addr) {
        let (Nodes::Except(nodes) | Nodes::Only(nodes)) = &mut self.nodes;
        let exhausted = self.home.iter_mut().flat_map(|it| &mut it.exhausted);
        for node in nodes.iter_mut().chain(&mut self.failed).chain(exhausted) {
            *node = name(*node);
        }
    }

    /// Whether the process may go to `home` beside `claimed_mb`. `total_mb` gives a server's memory.
    pub(crate) fn fits_home(
        &self,
        home: Ipv4Addr,
        claimed_mb: f64,
        total_mb: impl Fn(Ipv4Addr) -> Option<f64>,
    ) -> bool {
        self.home.is_some_and(|it| {
            let room_mb = it.room_mb as f64;
            let is_smaller = |node| total_mb(node).is_some_and(|total| total < room_mb);
            self.allows(home)
                && claimed_mb + f64::from(self.megabytes) <= room_mb
                && it.exhausted.is_none_or(is_smaller)
        })
    }

    /// `home` is set if it fits. `server` gives the best of those that have, or have not, failed.
    pub(crate) fn choose(
        &self,
        home: Option<Ipv4Addr>,
        mut server: impl FnMut(bool) -> Option<Ipv4Addr>,
    ) -> Option<Ipv4Addr> {
        home.filter(|_| self.home.is_some_and(|it| it.is_preferred))
            .or_else(|| server(false))
            .or(home)
            .or_else(|| server(true))
    }
}

/// Serves a series of requests. A mosd that does not answer delays only the first.
pub(crate) struct Chooser {
    paths: Paths,
    home: Ipv4Addr,
    mosd: Option<Client>,
    /// Set once mosd has not answered. An older one still lists its servers.
    fallback: Option<Vec<(Ipv4Addr, Load)>>,
}

impl Chooser {
    pub(crate) fn new(paths: Paths, home: Ipv4Addr) -> Chooser {
        Chooser {
            paths,
            home,
            mosd: None,
            fallback: None,
        }
    }

    /// `None` if no node has room.
    pub(crate) fn choose(&mut self, request: &Request) -> Option<Ipv4Addr> {
        if self.fallback.is_none() {
            self.fallback = Some(match self.ask(request) {
                Ok(node) => return node,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Vec::new(),
                // An older mosd closes the connection.
                Err(_) => servers(&self.paths).unwrap_or_default(),
            });
            // A mosd that reads the request later must see that nobody waits for the answer.
            self.mosd = None;
        }
        choose_at_random(request, self.home, self.fallback.as_mut()?)
    }

    fn ask(&mut self, request: &Request) -> io::Result<Option<Ipv4Addr>> {
        let mosd = self.mosd.take().map_or_else(|| connect(&self.paths), Ok)?;
        let mosd = self.mosd.insert(mosd);
        mosd.send_event(&Event::Refuge(request.clone()))?;
        mosd.answer_as()
    }
}

/// Chance spreads the processes without a record of earlier choices, and gets past a node that refuses.
fn choose_at_random(
    request: &Request,
    home: Ipv4Addr,
    servers: &mut [(Ipv4Addr, Load)],
) -> Option<Ipv4Addr> {
    let total_mb = |node| Some(servers.iter().find(|it| it.0 == node)?.1.mem_total.into());
    let home = request.fits_home(home, 0.0, total_mb).then_some(home);
    request.choose(home, |has_failed| {
        let suitable = servers.iter_mut().filter(|(node, load)| {
            request.allows(*node)
                && request.failed.contains(node) == has_failed
                && request.megabytes <= load.room_mb()
        });
        let drawn = suitable.map(|it| (unix::chance().powf(1.0 / f64::from(it.1.cpus.max(1))), it));
        let (_, (node, load)) = drawn.max_by(|a, b| a.0.total_cmp(&b.0))?;
        load.mem_free -= request.megabytes;
        Some(*node)
    })
}

fn connect(paths: &Paths) -> io::Result<Client> {
    let client = Client::connect(paths)?;
    client.set_timeout(Some(TIMEOUT))?;
    Ok(client)
}

/// The other nodes of this cluster that accept guests.
pub(crate) fn servers(paths: &Paths) -> io::Result<Vec<(Ipv4Addr, Load)>> {
    let mut client = connect(paths)?;
    let (FromMosd::Status { me, nodes, .. }, FromMosd::World { own, .. }) =
        (client.ask(&ToMosd::Status)?, client.ask(&ToMosd::World)?)
    else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let others = nodes
        .iter()
        .filter(|it| it.name != me.name && it.is_in(&own));
    Ok(others
        .filter_map(|it| Some((it.name, it.load_if_available()?)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn node(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, number)
    }

    fn request() -> Request {
        Request {
            nodes: Nodes::Except(vec![node(4)]),
            failed: vec![node(2)],
            home: Some(Home {
                room_mb: 500,
                is_preferred: false,
                exhausted: None,
            }),
            ..Request::new(Pid(1), 400)
        }
    }

    #[test]
    fn the_fallback_keeps_the_order_and_the_memory() {
        let load = Load {
            mem_total: 1000,
            mem_free: 900,
            ..Load::default()
        };
        let servers = &mut [2, 3, 4].map(|it| (node(it), load));
        let chosen = [true, true, true, false, false, false].map(|may_stay| {
            let home = request().home.filter(|_| may_stay);
            choose_at_random(&Request { home, ..request() }, node(1), servers)
        });
        let expected = [Some(3), Some(3), Some(1), Some(2), Some(2), None];
        assert_eq!(chosen, expected.map(|it| it.map(node)));
    }

    #[test]
    fn without_mosd_only_home_remains() {
        let mut chooser = Chooser::new(Paths::under("/nonexistent"), node(1));
        assert_eq!(chooser.choose(&request()), Some(node(1)));
        assert_eq!(chooser.choose(&Request::new(Pid(1), 1)), None);
    }
}
