//! What the user calls the nodes of a job.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use crate::config::{Hosts, Paths, host_name};
use crate::home::warden::link::nodes;

#[derive(Clone)]
pub struct Label {
    /// Its number, or its address if it has none.
    pub node: String,
    pub host: Option<String>,
}

impl Label {
    pub fn name(&self) -> String {
        (self.host.clone()).unwrap_or_else(|| format!("node {}", self.node))
    }
}

/// Looks up each node once, and never waits for a name server.
pub struct Labels {
    home: Ipv4Addr,
    hosts: Option<Hosts>,
    known: HashMap<Ipv4Addr, Label>,
}

impl Labels {
    pub fn new(home: Ipv4Addr) -> Labels {
        Labels {
            home,
            hosts: None,
            known: HashMap::new(),
        }
    }

    pub fn of(&mut self, address: Ipv4Addr) -> Label {
        let look_up = || {
            let read = || Hosts::of(&Paths::from_env()).without_resolver();
            let listed = self.hosts.get_or_insert_with(read).name(address);
            let own = || host_name().ok().filter(|_| address == self.home);
            Label {
                node: match nodes::number(address) {
                    number @ 0..=0xffff => number.to_string(),
                    address => Ipv4Addr::from(address).to_string(),
                },
                host: listed.filter(|it| it != "localhost").or_else(own),
            }
        };
        self.known.entry(address).or_insert_with(look_up).clone()
    }
}
