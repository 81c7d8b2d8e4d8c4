//! Sends every process to a random other node (`mos playground --shake`).

use std::net::Ipv4Addr;

use crate::home::shake::Choices;
use crate::home::warden::tree::Tree;
use crate::sys::ids::Pid;
use crate::wire::control::{Frozen, Target};

/// The number of processes per iteration of the event loop.
const BATCH: usize = 8;

#[derive(Default)]
pub struct Shaker {
    nodes: Vec<Ipv4Addr>,
    remaining: Vec<Pid>,
    choices: Choices,
}

impl Shaker {
    pub fn is_active(&self) -> bool {
        !self.remaining.is_empty()
    }

    /// Starts a round. If one is in progress, only its nodes change.
    pub fn start(&mut self, tree: &Tree, nodes: Vec<Ipv4Addr>) {
        self.nodes = nodes;
        if !self.is_active() {
            self.remaining = tree.pids();
            self.remaining.sort_unstable();
        }
    }

    pub fn next_batch(&mut self) -> Vec<Pid> {
        let rest = self.remaining.len().saturating_sub(BATCH);
        self.remaining.split_off(rest)
    }

    pub fn pick(&mut self, tree: &Tree, pid: Pid) -> Option<Target> {
        let process = tree.get(pid)?;
        if process.is_native()
            || process.proxy_for().is_some()
            || process.has_request()
            || process.frozen() != Frozen::No
        {
            return None;
        }
        let is_other = |node: &Ipv4Addr| *node != tree.job().home && process.node() != Some(*node);
        let nodes = self.nodes.iter().copied().filter(is_other);
        let home = process.node().map(|_| Target::Home);
        let targets: Vec<Target> = nodes.map(Target::Node).chain(home).collect();
        self.choices.pick(&targets)
    }
}
