//! What to do about a node that cannot be reached.

use crate::config::Ports;
use crate::wire::unreached::Why;

pub const SAME_VERSION: &str = "install the same version of mos on all nodes";
pub const SAME_MAP: &str = "use the same /etc/mosix/mosix.map on all nodes";

/// What is known about the node.
pub struct Peer<'a> {
    pub ports: Ports,
    /// Its datagrams arrive.
    pub is_alive: bool,
    /// The partner cluster to which it belongs.
    pub partner: Option<&'a str>,
    /// A batch system has replaced this node's map.
    pub has_job: bool,
}

pub fn open_port(protocol: &str, port: u16) -> String {
    format!("open {protocol} port {port} between all nodes, in both directions")
}

pub fn unreachable(why: Why, peer: &Peer) -> String {
    let Ports { tcp, udp } = peer.ports;
    let file = match peer.partner {
        None => "/etc/mosix/mosix.map".to_owned(),
        Some(_) if peer.has_job => "the list of all nodes (world.conf)".to_owned(),
        Some(partner) => format!("/etc/mosix/partners/{partner}"),
    };
    match why {
        Why::Version => SAME_VERSION.into(),
        Why::Secret => "use the same /etc/mosix/secret on all nodes".into(),
        Why::Encryption => super::encryption::MISMATCH.into(),
        Why::Closed if peer.partner.is_none() => SAME_MAP.into(),
        Why::Closed => "add this cluster to /etc/mosix/partners on that node".into(),
        // A node counts as alive for some seconds after its mosd has exited.
        Why::NoDaemon => format!(
            "start mosd on that node, or remove the node from {file}; if mosd is running, check \
             that it uses TCP port {tcp} and that no firewall rejects it"
        ),
        Why::Silent if peer.is_alive => open_port("TCP", tcp),
        Why::Silent => format!(
            "start the machine and its mosd, or remove it from {file}; if both are running, open \
             TCP port {tcp} and UDP port {udp} between all nodes"
        ),
        Why::Other => {
            "see the log of mosd on both nodes (journalctl -u mosd, or /etc/mosix/var/mosd.log)"
                .into()
        }
    }
}
