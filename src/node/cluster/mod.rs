//! What this node knows about the cluster: configuration, modes, live nodes and their reachability.
//!
//! Inside mosd a node is identified by its *map address*. Messages for processes and for other nodes
//! carry its *primary address*, which every map lists at least as an alias. After a restart of mosd
//! the modes and the configuration are read from their files, and the rest is learned again.

mod datagrams;
mod membership;
mod modes;
mod queue_view;
mod reachability;
mod rejoin;
mod settings;

use std::net::Ipv4Addr;
use std::time::Instant;

use crate::config::{Config, Member, Range, journal};
use crate::node::clients::Clients;
use crate::node::net;
use crate::wire::auth::AuthError;
use crate::wire::control::{FromMosd, NodeInfo, Place, ProcInfo};
use crate::wire::node::Opening;
use crate::wire::unreached::{self, Unreached, Why};
pub use membership::Membership;
use modes::Modes;
pub use queue_view::{check_queue_join, queue_view};
use reachability::Reachability;
pub use rejoin::Rejoin;
pub use settings::Settings;

/// The read-only view of the node that `requests` and `policy` borrow.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub cluster: &'a Cluster,
    pub clients: &'a Clients,
}

pub struct Cluster {
    settings: Settings,
    membership: Membership,
    reachability: Reachability,
}

impl Cluster {
    /// Binds the gossip port.
    pub fn new(settings: Settings, links: net::Links) -> Result<Cluster, String> {
        let (config, now) = (settings.config(), Instant::now());
        let membership = Membership::new(config, links, now)
            .map_err(|error| net::cannot_listen_udp(config, &error))?;
        Ok(Cluster {
            settings,
            membership,
            reachability: Reachability::new(now),
        })
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn settings_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }

    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    pub fn membership_mut(&mut self) -> &mut Membership {
        &mut self.membership
    }

    pub fn reachability(&self) -> &Reachability {
        &self.reachability
    }

    pub fn reachability_mut(&mut self) -> &mut Reachability {
        &mut self.reachability
    }

    pub fn config(&self) -> &Config {
        self.settings.config()
    }

    pub fn modes(&self) -> &Modes {
        self.settings.modes()
    }

    pub fn address(&self) -> Ipv4Addr {
        self.config().address
    }

    pub fn is_alive(&self, node: Ipv4Addr) -> bool {
        self.membership.is_alive(node)
    }

    /// The other live nodes of all clusters.
    pub fn live_peers(&self) -> impl Iterator<Item = Ipv4Addr> {
        let nodes = self.config().world();
        nodes.filter(|node| *node != self.address() && self.is_alive(*node))
    }

    pub fn next_deadline(&self) -> Instant {
        let next = self.settings.next_deadline();
        next.min(self.membership.next_deadline())
            .min(self.reachability.next_deadline())
    }

    /// The node to probe now. `connecting`: the previous probe is still in its handshake.
    pub fn next_probe(&mut self, connecting: bool, now: Instant) -> Option<Ipv4Addr> {
        let paused = self.modes().off || connecting;
        self.reachability
            .next_probe(self.settings.config(), &self.membership, paused, now)
    }

    pub fn primary_address(&self, node: Ipv4Addr) -> Ipv4Addr {
        let primary = self.membership.name(node);
        let is_listed = self.settings.lookup(primary) == Some(node);
        if is_listed { primary } else { node }
    }

    pub fn map_address(&self, node: Ipv4Addr) -> Ipv4Addr {
        self.settings.lookup(node).unwrap_or(node)
    }

    /// Whether a peer may attempt to authenticate.
    pub fn accepts(&self, peer: Ipv4Addr) -> bool {
        self.settings.lookup(peer).is_some() || self.settings.awaits_map()
    }

    /// Identifies an authenticated peer. One that no map lists may only query or configure this node.
    pub fn on_connection(&mut self, from: Ipv4Addr, opening: &Opening) -> Option<Ipv4Addr> {
        let is_setup = matches!(opening, Opening::Ask | Opening::Configure { .. });
        let Some(node) = self.settings.lookup(from).or(is_setup.then_some(from)) else {
            log::info!("connection from {from} closed: not in map");
            return None;
        };
        self.reachability.on_connection(node, Instant::now());
        Some(node)
    }

    /// Checks and journals the departure for `node` of a process whose home is `home`.
    pub fn depart(&self, node: Ipv4Addr, home: Ipv4Addr, uid: u32) -> Result<(), String> {
        if let Some(why) = self.forbidden(node).filter(|_| home == self.address()) {
            return Err(why);
        }
        self.journal(&format!(
            "a process of {home} (user {uid}) leaves for {node}"
        ));
        Ok(())
    }

    pub fn journal(&self, text: &str) {
        if self.config().log_mosrun {
            journal::note(&self.config().paths, text);
        }
    }

    /// Why this node's processes must not run on `node`, if so.
    pub fn forbidden(&self, node: Ipv4Addr) -> Option<String> {
        if self.modes().off {
            return Some("mos is turned off on this node (mossetpe turns it on)".into());
        }
        match self.config().member(node) {
            Some(Member::Own) => None,
            Some(Member::Partner(partner)) if self.modes().isolated => Some(format!(
                "this node is disconnected from {} (mos ctl rejoin reconnects it)",
                partner.name
            )),
            Some(Member::Partner(partner)) if !partner.can_go => Some(format!(
                "processes of this cluster are not allowed to migrate to {}",
                partner.name
            )),
            Some(Member::Partner(_)) => None,
            None => Some("not in map".into()),
        }
    }

    /// The index of a node's cluster: 0 for this one, `u16::MAX` for none.
    pub fn cluster_of(&self, node: Ipv4Addr) -> u16 {
        let partners = &self.config().partners;
        match self.config().member(node) {
            Some(Member::Own) => 0,
            Some(Member::Partner(partner)) => {
                let at = partners.iter().position(|other| other.name == partner.name);
                at.map_or(u16::MAX, |at| at as u16 + 1)
            }
            None => u16::MAX,
        }
    }

    pub fn node_info(&self, address: Ipv4Addr) -> NodeInfo {
        // A node that is turned off receives no gossip.
        let is_visible = !self.modes().off || address == self.address();
        let alive = is_visible && self.is_alive(address);
        let known = self.membership.report(address, Instant::now());
        NodeInfo {
            address,
            name: self.primary_address(address),
            number: self.config().view.number(address),
            alive,
            load: known.map(|known| (known.info, known.age)),
            trouble: self.link_error(address, alive),
        }
    }

    /// Why this node cannot communicate with `node`, if known.
    pub fn link_error(&self, node: Ipv4Addr, alive: bool) -> Option<Unreached> {
        match alive {
            true => self.reachability.error(node),
            false if self.membership.has_wrong_secret(node) => Some(Unreached {
                what: format!("{node}: {}", AuthError::Secret),
                why: Why::Secret,
            }),
            false => None,
        }
    }

    /// Why a host could not connect to `home`. Only timeouts count: hosts detect other errors at once.
    pub fn unreachable_home(&self, home: Ipv4Addr) -> Option<String> {
        let why = self.reachability.connect_error(self.map_address(home))?;
        (why.why == Why::Silent).then(|| unreached::home(why))
    }

    /// Gives local processes a reason for staying if no live node is reachable.
    pub fn explain_isolation(&self, procs: &mut [ProcInfo]) {
        let others: Vec<Ipv4Addr> = self.live_peers().collect();
        let all = |test: &dyn Fn(Ipv4Addr) -> bool| others.iter().all(|node| test(*node));
        let why = if others.is_empty() || !all(&|node| self.reachability.is_unreachable(node)) {
            return;
        } else if all(&|node| self.reachability.connect_error(node).is_none()) {
            "no other node can connect to this one (see mos ctl doctor)"
        } else {
            "no connection to any other node (see mos ctl doctor)"
        };
        for info in procs {
            if info.from.is_none() && info.place == Place::Home {
                info.stays.get_or_insert_with(|| why.into());
            }
        }
    }

    /// The cluster of `node`, and whether processes may migrate there.
    pub fn relation(&self, node: Ipv4Addr) -> FromMosd {
        match self.config().canonical(node) {
            None => FromMosd::Error(format!("{node}: not in map")),
            Some(node) => FromMosd::Relation {
                partner: match self.config().member(node) {
                    Some(Member::Partner(partner)) => Some(partner.name.clone()),
                    _ => None,
                },
                forbidden: self.forbidden(node),
            },
        }
    }

    pub fn status(&self) -> FromMosd {
        let nodes = self.config().world().map(|node| self.node_info(node));
        let nodes = nodes.collect();
        FromMosd::Status {
            me: self.node_info(self.config().address),
            nodes,
            port: self.config().ports.tcp,
            version: env!("CARGO_PKG_VERSION").into(),
        }
    }

    /// The address ranges of all clusters.
    pub fn ranges(&self) -> FromMosd {
        let pairs = |ranges: &[Range]| ranges.iter().map(|it| (it.first, it.count)).collect();
        let partners = self.config().partners.iter();
        FromMosd::World {
            own: pairs(&self.config().map.ranges),
            partners: partners
                .map(|partner| (partner.name.clone(), pairs(&partner.ranges)))
                .collect(),
        }
    }
}
