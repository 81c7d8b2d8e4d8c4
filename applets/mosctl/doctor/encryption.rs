//! Reports the nodes whose connections are not encrypted, according to their load reports.

use crate::wire::control::NodeInfo;
use crate::wire::load::Load;

use super::{Fault, Found};
use crate::applets::cluster::Status;

/// How the description of each of these faults begins.
pub const NOT_ENCRYPTED: &str = "its connections are not encrypted";
/// The remedy if a node refuses an unencrypted connection.
pub const MISMATCH: &str = "use the same /etc/mosix/encryption and release of mos on both nodes";
const OFF: (&str, &str) = (
    "encryption is set to off",
    "write \"preferred\" or \"required\" to /etc/mosix/encryption",
);
const UNSUPPORTED: (&str, &str) = (
    "it runs an older mos, without kernel TLS",
    "upgrade mos there",
);

pub(super) fn check(status: &Status, found: &mut Found) {
    let flags = |node: &NodeInfo| node.load.map(|(load, _)| load.flags);
    let known = || {
        status
            .nodes
            .iter()
            .filter_map(|node| Some((node, flags(node)?)))
    };
    if known().count() < 2 {
        return;
    }
    let is_off = |flags| flags & Load::ENCRYPTION_OFF != 0;
    if known().all(|(_, flags)| is_off(flags)) {
        let note = "connections are not encrypted: /etc/mosix/encryption is \"off\" on all nodes";
        return found.ordered.push(note.into());
    }
    // Traffic between loopback addresses reaches no network.
    let exposed = known().filter(|(node, _)| !node.address.is_loopback());
    for (node, flags) in exposed.filter(|(_, flags)| flags & Load::ENCRYPTS == 0) {
        let (why, cure) = if is_off(flags) { OFF } else { UNSUPPORTED };
        let what = format!("{NOT_ENCRYPTED}: {why}");
        found.faults.push(match node.number {
            _ if node.address == status.me.address => Fault::here(what, cure),
            Some(number) => Fault::new(number, what, cure),
            None => Fault::new(node.address, what, cure),
        });
    }
}
