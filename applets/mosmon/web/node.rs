//! A node, as the local mosd knows it from gossip.

use std::net::Ipv4Addr;

use crate::wire::control::NodeInfo;
use crate::wire::load::Load;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Up,
    /// It has not reported its load yet.
    Starting,
    /// It refuses guests.
    Blocked,
    /// It responds to gossip, but connections fail.
    Unreachable,
    Down,
}

/// A connection is encrypted if this is `On` for both of its nodes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Encryption {
    On,
    Off,
    /// The node runs an older release, without kernel TLS.
    Unavailable,
}

#[derive(Clone, Copy, Serialize)]
pub struct Resources {
    pub load: f64,
    /// The number of runnable processes.
    pub running: f64,
    pub cpus: u16,
    pub speed: u32,
    pub guests: u16,
    pub frozen: u16,
    pub memory_used: u64,
    pub memory_total: u64,
    pub swap_used: u64,
    pub swap_total: u64,
    pub encryption: Encryption,
    pub age_ms: u64,
}

impl Resources {
    fn new((load, age_ms): (Load, u64)) -> Resources {
        let bytes = |megabytes: u32| u64::from(megabytes) << 20;
        Resources {
            load: f64::from(load.load) / 100.0,
            running: f64::from(load.running()) / 100.0,
            cpus: load.cpus,
            speed: load.speed,
            guests: load.guests,
            frozen: load.frozen,
            memory_used: bytes(load.mem_total.saturating_sub(load.mem_free)),
            memory_total: bytes(load.mem_total),
            swap_used: bytes(load.swap_total.saturating_sub(load.swap_free)),
            swap_total: bytes(load.swap_total),
            encryption: match load.flags {
                flags if flags & Load::ENCRYPTS != 0 => Encryption::On,
                flags if flags & Load::ENCRYPTION_OFF != 0 => Encryption::Off,
                _ => Encryption::Unavailable,
            },
            age_ms,
        }
    }
}

#[derive(Serialize)]
pub struct Node {
    pub address: Ipv4Addr,
    /// The address by which processes, migrations and jobs refer to it.
    pub primary: Ipv4Addr,
    pub number: Option<u32>,
    pub host: Option<String>,
    /// `None` in this cluster.
    pub partner: Option<String>,
    pub state: State,
    pub error: Option<String>,
    pub resources: Option<Resources>,
    #[serde(skip)]
    pub sends_summary: bool,
}

impl Node {
    pub fn new(info: NodeInfo, host: Option<String>, partner: Option<String>) -> Node {
        let report = info.load.filter(|(load, _)| info.alive && !load.unknown());
        let state = match report {
            _ if !info.alive => State::Down,
            _ if info.trouble.is_some() => State::Unreachable,
            None => State::Starting,
            Some((load, _)) if load.blocked() => State::Blocked,
            Some(_) => State::Up,
        };
        Node {
            address: info.address,
            primary: info.name,
            number: info.number,
            host,
            partner,
            state,
            sends_summary: info
                .load
                .is_some_and(|(it, _)| it.flags & Load::SENDS_SUMMARY != 0),
            error: info.trouble.map(|trouble| trouble.what),
            resources: report.map(Resources::new),
        }
    }

    pub fn is_reachable(&self) -> bool {
        !matches!(self.state, State::Down | State::Unreachable)
    }
}
