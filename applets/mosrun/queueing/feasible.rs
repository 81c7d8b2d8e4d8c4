//! Tells at submission whether the nodes could run a job even if they were idle.

use std::io;
use std::time::{Duration, Instant};

use crate::applets::cluster::{self, Status};
use crate::config::Paths;
use crate::wire::again::with_mosd;
use crate::wire::control::NodeInfo;
use crate::wire::load::Load;
use crate::wire::queue::ext::{SUPPORTS_EXTENSIONS, Terms, gpu_count};
use crate::wire::queue::{Allowed, Needs};

/// How long gossip may take to report GPUs that have just been configured.
const GOSSIP_DELAY: Duration = Duration::from_secs(3);

pub struct Shortage {
    pub what: String,
    /// All nodes that the job may use have reported their size.
    pub is_certain: bool,
}

fn status() -> io::Result<Status> {
    with_mosd(|mut mosd| cluster::status(&mut mosd))
}

pub fn require_extensions() -> io::Result<()> {
    match status()?.me.load {
        Some((load, _)) if load.flags & SUPPORTS_EXTENSIONS == 0 => Err(io::Error::other(format!(
            "this node's mosd is too old for these options: {}",
            Paths::from_env().how_to_upgrade()
        ))),
        _ => Ok(()),
    }
}

pub fn check(needs: &Needs, terms: Terms) -> io::Result<Option<Shortage>> {
    if needs.memory_mb == 0 && terms.gpus == 0 && !terms.is_threaded {
        return Ok(None);
    }
    let deadline = Instant::now() + GOSSIP_DELAY;
    loop {
        let shortage = shortage(&status()?, needs, terms);
        if shortage.is_none() || terms.gpus == 0 || Instant::now() > deadline {
            return Ok(shortage);
        }
        std::thread::sleep(GOSSIP_DELAY / 10);
    }
}

fn shortage(status: &Status, needs: &Needs, terms: Terms) -> Option<Shortage> {
    let is_allowed = |node: &&NodeInfo| match &needs.allowed {
        Allowed::Anywhere => true,
        Allowed::Home => node.name == status.me.name,
        Allowed::BatchNodes => node.load.is_none_or(|(it, _)| it.flags & Load::BATCH != 0),
        Allowed::Nodes(nodes) | Allowed::BatchNodesOf(nodes) => nodes.contains(&node.name),
    };
    let nodes = status.nodes.iter().filter(is_allowed);
    let loads: Vec<Load> = nodes.clone().filter_map(|it| Some(it.load?.0)).collect();
    let (processes, threads) = match terms.is_threaded {
        true => (1, needs.processes),
        false => (u64::from(needs.processes), 0),
    };
    let suitable = loads
        .iter()
        .filter(|it| it.cpus >= threads && gpu_count(it.flags) >= terms.gpus);
    let slots = suitable.map(|it| {
        it.mem_total
            .checked_div(needs.memory_mb)
            .map_or(processes, u64::from)
    });
    let room = if needs.single_node {
        slots.max().unwrap_or(0)
    } else {
        slots.sum()
    };
    if loads.is_empty() || room >= processes {
        return None;
    }
    let amounts = [
        (processes * u64::from(needs.memory_mb), "MB of memory"),
        (threads.into(), "CPU(s)"),
        (terms.gpus.into(), "GPU(s)"),
    ];
    let amounts: Vec<String> = amounts
        .iter()
        .filter(|it| it.0 > 0)
        .map(|(count, unit)| format!("{count} {unit}"))
        .collect();
    Some(Shortage {
        what: format!("no node that the job may use has {}", amounts.join(" and ")),
        is_certain: loads.len() == nodes.count(),
    })
}
