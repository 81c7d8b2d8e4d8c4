//! What the map and the partners' files must be together.

use std::net::Ipv4Addr;
use std::path::Path;

use super::{ConfigError, NodeMap, Partner};

/// Most nodes of a cluster and its partners.
const MAX_NODES: u64 = 65_536;

/// An alias must be of a node of this cluster or of a partner, and must not be the address by which one of them is known.
///
/// # Errors
///
/// Names the first that is wrong.
pub fn check_aliases(map: &NodeMap, partners: &[Partner], file: &Path) -> Result<(), ConfigError> {
    let owner = |address: Ipv4Addr| {
        let own = map.canonical(address) == Some(address);
        let partner = || partners.iter().find(|partner| partner.contains(address));
        match own {
            true => Some("a node in this map".to_owned()),
            false => partner().map(|partner| format!("a node of partner {}", partner.name)),
        }
    };
    for alias in &map.aliases {
        let (other, node) = (alias.other, alias.node);
        let what = match (owner(node), owner(other)) {
            (None, _) => format!(
                "{other} is an alias of {node}, which is neither in this map nor in a partner cluster"
            ),
            (_, Some(owner)) => {
                format!("{other} cannot be an alias of {node}: it is already {owner}")
            }
            _ => continue,
        };
        return Err(ConfigError::new(file, alias.line, what));
    }
    Ok(())
}

/// Refuses more nodes than can be known.
///
/// # Errors
///
/// Says how many there are.
pub fn check_size(map: &NodeMap, partners: &[Partner], file: &Path) -> Result<(), ConfigError> {
    let others = partners.iter().flat_map(|partner| &partner.ranges);
    let counts = map.ranges.iter().chain(others);
    let nodes: u64 = counts.map(|range| u64::from(range.count)).sum();
    match nodes <= MAX_NODES {
        true => Ok(()),
        false => Err(ConfigError::new(
            file,
            0,
            format!("the cluster and its partners have {nodes} nodes; the maximum is {MAX_NODES}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Hosts;

    #[test]
    fn too_many_nodes_are_refused() {
        let check = |text: &str| {
            let file = Path::new("/m");
            let map = NodeMap::parse(text, file, &Hosts::parse("")).unwrap();
            check_size(&map, &[], file).map_err(|error| error.to_string())
        };
        assert_eq!(check("10.1.0.0 65536"), Ok(()));
        assert_eq!(
            check("10.1.0.0 70000").unwrap_err(),
            "/m: the cluster and its partners have 70000 nodes; the maximum is 65536"
        );
    }
}
