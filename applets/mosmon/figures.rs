//! What is shown of each node.

use std::fmt::Write;
use std::net::Ipv4Addr;

use crate::sys::terminal::printable;
use crate::wire::load::Load;
use serde::{Serialize, Serializer};

/// A node and its figures, as far as they are known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Node {
    #[serde(serialize_with = "bare_number")]
    pub number: Option<u32>,
    pub address: Ipv4Addr,
    pub alive: bool,
    /// It answers, but no connection can be made.
    pub cut: bool,
    pub figures: Option<Figures>,
    /// The name that was given to `mos up`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
}

impl Node {
    /// The node's number for display.
    pub fn label(&self) -> String {
        self.number
            .map_or_else(|| "-".into(), |number| number.to_string())
    }
}

/// The host names of all nodes, without their domains, if each has one.
pub fn short_hosts<'a>(nodes: &[&'a Node]) -> Option<Vec<&'a str>> {
    let short = |node: &&'a Node| {
        let host = node.host.as_deref()?;
        let is_address = host.parse::<Ipv4Addr>().is_ok();
        host.split('.').next().filter(|_| !is_address)
    };
    nodes.iter().map(short).collect()
}

/// The published RON format has `number: 1`, not `number: Some(1)`.
fn bare_number<S: Serializer>(number: &Option<u32>, serializer: S) -> Result<S::Ok, S::Error> {
    match number {
        Some(number) => serializer.serialize_u32(*number),
        None => serializer.serialize_none(),
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Figures {
    /// Hundredths of a standard unit.
    pub load: u32,
    /// 10000: a standard processor.
    pub speed: u32,
    pub cpus: u32,
    pub frozen: u32,
    /// Megabytes.
    pub memory_used: u32,
    pub memory_total: u32,
    pub swap_used: u32,
    pub swap_total: u32,
}

impl Figures {
    /// What a node has told of itself.
    pub fn of(load: &Load) -> Figures {
        Figures {
            load: load.load,
            speed: load.speed,
            cpus: load.cpus.into(),
            frozen: load.frozen.into(),
            memory_used: load.mem_total.saturating_sub(load.mem_free),
            memory_total: load.mem_total,
            swap_used: load.swap_total.saturating_sub(load.swap_free),
            swap_total: load.swap_total,
        }
    }
}

/// What the bars are of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shown {
    #[default]
    Load,
    Speed,
    Memory,
    Swap,
    Frozen,
    Cores,
}

/// A bar: its solid part, and how far it reaches with its other part, in units of the axis.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Bar {
    pub solid: f64,
    pub whole: f64,
}

impl Shown {
    pub fn title(self) -> &'static str {
        match self {
            Shown::Load => "LOAD",
            Shown::Speed => "SPEED",
            Shown::Memory => "MEMORY, MB (# used, + free)",
            Shown::Swap => "SWAP SPACE, GB (# used, + free)",
            Shown::Frozen => "FROZEN PROCESSES",
            Shown::Cores => "CORES",
        }
    }

    pub fn bar(self, figures: &Figures) -> Bar {
        let alone = |n: f64| Bar { solid: n, whole: n };
        let gigabytes = |megabytes: u32| f64::from(megabytes) / 1024.0;
        match self {
            Shown::Load => alone(f64::from(figures.load) / 100.0),
            Shown::Speed => alone(figures.speed.into()),
            Shown::Frozen => alone(figures.frozen.into()),
            Shown::Cores => alone(figures.cpus.into()),
            Shown::Memory => Bar {
                solid: figures.memory_used.into(),
                whole: figures.memory_total.into(),
            },
            Shown::Swap => Bar {
                solid: gigabytes(figures.swap_used),
                whole: gigabytes(figures.swap_total),
            },
        }
    }

    /// The axis ends at least here, so that small figures look small.
    pub fn least_top(self) -> f64 {
        match self {
            Shown::Load | Shown::Frozen | Shown::Swap => 1.0,
            Shown::Cores => 2.0,
            Shown::Speed => 10_000.0,
            Shown::Memory => 100.0,
        }
    }
}

/// How many nodes and processors there are.
pub fn count(nodes: &[Node]) -> String {
    let alive: Vec<&Node> = nodes.iter().filter(|node| node.alive).collect();
    let cpus: u32 = alive
        .iter()
        .filter_map(|node| node.figures.map(|figures| figures.cpus))
        .sum();
    format!("{} of {} nodes, {cpus} CPUs", alive.len(), nodes.len())
}

/// All nodes as plain text, for a pipe.
pub fn table(nodes: &[&Node]) -> String {
    let mut text = String::from(
        "  NODE ADDRESS          STATE   LOAD  SPEED CPUS FROZEN  MEM-USED MEM-TOTAL SWAP-USED SWAP-TOTAL",
    );
    let width = text.len();
    let has_hosts = nodes.iter().any(|it| it.host.is_some());
    text += if has_hosts { " HOST\n" } else { "\n" };
    for node in nodes {
        let state = match (node.alive, node.cut) {
            (true, false) => "up",
            (true, true) => "cut",
            (false, _) => "down",
        };
        let (number, address) = (node.label(), node.address.to_string());
        let row = match &node.figures {
            Some(f) => format!(
                "{number:>6} {address:<16} {state:<5} {:>6.2} {:>6} {:>4} {:>6} {:>9} {:>9} {:>9.1} {:>10.1}",
                f64::from(f.load) / 100.0,
                f.speed,
                f.cpus,
                f.frozen,
                f.memory_used,
                f.memory_total,
                f64::from(f.swap_used) / 1024.0,
                f64::from(f.swap_total) / 1024.0
            ),
            None => format!("{number:>6} {address:<16} {state}"),
        };
        // Writing to a string cannot fail.
        let _ = match &node.host {
            Some(host) => writeln!(text, "{row:width$} {}", printable(host)),
            None => writeln!(text, "{row}"),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_in_the_units_of_their_axis() {
        let figures = Figures {
            load: 250,
            memory_used: 100,
            memory_total: 400,
            swap_used: 512,
            swap_total: 2048,
            ..Figures::default()
        };
        assert_eq!(Shown::Load.bar(&figures).solid, 2.5);
        let memory = Shown::Memory.bar(&figures);
        assert_eq!((memory.solid, memory.whole), (100.0, 400.0));
        let swap = Shown::Swap.bar(&figures);
        assert_eq!((swap.solid, swap.whole), (0.5, 2.0));
    }

    #[test]
    fn a_table_has_a_line_for_each_node() {
        let node = |number, figures: Option<Figures>| Node {
            number: Some(number),
            address: Ipv4Addr::new(10, 0, 0, number as u8),
            host: None,
            alive: figures.is_some(),
            cut: false,
            figures,
        };
        let nodes = [node(1, Some(Figures::default())), node(2, None)];
        let mut nodes = nodes.to_vec();
        nodes.push(Node {
            cut: true,
            ..node(3, Some(Figures::default()))
        });
        let text = table(&nodes.iter().collect::<Vec<_>>());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 4);
        assert!(lines[1].contains("10.0.0.1") && lines[1].contains("0.00"));
        assert!(lines[2].ends_with("down"));
        assert!(lines[3].contains(" cut "));
        assert_eq!(count(&nodes), "2 of 3 nodes, 0 CPUs");
    }
}
