//! Logs changes in the membership of the cluster, and tells jobs which nodes have gone down.

use std::cell::LazyCell;
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::config::down_nodes;
use crate::gossip::Standing;
use crate::node::clients::Role;
use crate::node::cluster::{Cluster, Context};

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unknown,
    Up,
    Unreachable,
    Down,
}

/// The last logged state of every other node. `None` before the first update.
#[derive(Default)]
pub struct Nodes(Option<HashMap<Ipv4Addr, State>>);

pub fn name(cluster: &Cluster, node: Ipv4Addr) -> String {
    match cluster.config().view.number(cluster.map_address(node)) {
        Some(number) => format!("node {number} ({node})"),
        None => format!("node {node}"),
    }
}

impl Nodes {
    /// The least time between updates, which keeps their share of a CPU independent of the
    /// cluster's size.
    pub fn interval(&self) -> Duration {
        Duration::from_millis(self.0.as_ref().map_or(0, HashMap::len) as u64)
    }

    pub fn update(&mut self, cx: Context) {
        let cluster = cx.cluster;
        // A node that is turned off receives no gossip.
        if cluster.modes().off {
            return;
        }
        // After a start, all nodes come up at once, and few have a file to remove.
        let listed = LazyCell::new(|| down_nodes::list(&cluster.config().paths));
        let has_no_file = |node| {
            let address = cluster.primary_address(node).into();
            listed.as_ref().is_ok_and(|down| !down.contains(&address))
        };
        let mut states = HashMap::with_capacity(self.0.as_ref().map_or(0, HashMap::len));
        for node in cluster
            .config()
            .world()
            .filter(|it| *it != cluster.address())
        {
            states.entry(node).or_insert_with(|| {
                let before = self.0.as_mut().map(|known| known.remove(&node));
                if before == Some(None) {
                    log::info!("{} was added to the configuration", name(cluster, node));
                }
                let before = before.flatten().unwrap_or(State::Unknown);
                let state = log_change(cx, node, before);
                let has_changed = state != before && [state, before].contains(&State::Up);
                if has_changed && !(before == State::Unknown && has_no_file(node)) {
                    publish(cluster, node, state != State::Up);
                }
                state
            });
        }
        for node in self.0.replace(states).unwrap_or_default().into_keys() {
            log::info!("{} was removed from the configuration", name(cluster, node));
        }
    }
}

fn publish(cluster: &Cluster, node: Ipv4Addr, is_down: bool) {
    let (paths, address) = (&cluster.config().paths, cluster.primary_address(node));
    let result = match is_down {
        true => down_nodes::insert(paths, address),
        false => down_nodes::remove(paths, address),
    };
    if let Err(error) = result {
        log::warn!(
            "cannot record the state of {}: {error}",
            name(cluster, node)
        );
    }
}

/// Returns the current state.
fn log_change(Context { cluster, clients }: Context, node: Ipv4Addr, before: State) -> State {
    let standing = cluster.membership().standing(node);
    let error = cluster.link_error(node, standing == Standing::Up);
    let state = match standing {
        _ if error.is_some() => State::Unreachable,
        // Gossip starts anew when the map changes.
        Standing::Unknown => before,
        Standing::Up => State::Up,
        Standing::Down => State::Down,
    };
    match error {
        _ if state == before => {}
        Some(why) => log::warn!("{} is unreachable: {why}", name(cluster, node)),
        None if state == State::Up => log::info!("{} is up", name(cluster, node)),
        None => {
            let home = cluster.primary_address(node);
            let guests = match clients
                .select(|it| it.role() == Role::Host { home })
                .count()
            {
                0 => String::new(),
                count => format!("; it is the home of {count} of this node's guests"),
            };
            log::warn!("{} is down or turned off{guests}", name(cluster, node));
        }
    }
    state
}
