//! Adapts remedies to a cluster that `mos up` manages. Its maps are generated, and a personal one
//! has no service, no `/etc/mosix`, and no commands in the `PATH` of its hosts.

use crate::config::Paths;

use super::remedy::{SAME_MAP, SAME_VERSION};
use super::{Found, HERE, SAME_NUMBERS};

/// The root of a personal node, for a shell on that node.
const ROOT: &str = "~/.local/state/mos/$(hostname)";

/// The remedies that `mos up` carries out.
const DONE_BY_UP: [&str; 8] = [
    SAME_MAP,
    SAME_NUMBERS,
    SAME_VERSION,
    "systemctl start mosd, or mosd",
    "systemctl restart mosd",
    "start mosd on that node",
    "run mossetpe on that node",
    "run mossetpe",
];

pub fn adapt(found: &mut Found, paths: &Paths) {
    let Some(option) = paths.up_option() else {
        return;
    };
    for fault in &mut found.faults {
        fault.cure = with_commands(&fault.cure, &fault.node, option);
    }
    if paths.is_system() {
        return;
    }
    let own = paths.root().to_string_lossy();
    for fault in &mut found.faults {
        let is_local = fault.node == HERE && !fault.cure.contains(" nodes");
        let root = if is_local { &own } else { ROOT };
        fault.what = with_root(&fault.what, root);
        fault.cure = with_root(&fault.cure, root);
    }
    for note in &mut found.ordered {
        *note = with_root(note, ROOT);
    }
}

fn with_commands(cure: &str, node: &str, option: &str) -> String {
    let up = format!("run mos up{option} on node 1");
    let down = match node {
        "1" => format!("with \"mos down{option}\" on each node"),
        _ => format!("with \"mos down{option} --force {node}\""),
    };
    DONE_BY_UP
        .iter()
        .fold(cure.to_owned(), |cure, step| cure.replace(step, &up))
        .replace("then mossetpe", &format!("then {up}"))
        .replace("machine and its mosd", &format!("machine and {up}"))
        .replace("from /etc/mosix/mosix.map", &down)
}

fn with_root(text: &str, root: &str) -> String {
    text.replace(" /etc/mosix", &format!(" {root}/etc/mosix"))
        .replace("journalctl -u mosd, or ", "")
        .replace(
            "run mosctl doctor on",
            &format!("run {root}/bin/mosctl doctor on"),
        )
}

#[cfg(test)]
mod tests {
    use super::super::remedy::{Peer, unreachable};
    use super::*;
    use crate::config::Ports;
    use crate::wire::unreached::Why::{Closed, Encryption, NoDaemon, Other, Secret, Silent};

    #[test]
    fn no_remedy_assumes_a_system_installation() {
        let peer = Peer {
            ports: Ports::default(),
            is_alive: false,
            partner: None,
            has_job: false,
        };
        for why in [Closed, Encryption, NoDaemon, Other, Secret, Silent] {
            let cure = with_root(&with_commands(&unreachable(why, &peer), "2", ""), ROOT);
            for wrong in [
                " /etc",
                "mosix.map",
                "journalctl",
                "mossetpe",
                "start mosd",
                "its mosd",
            ] {
                assert!(!cure.contains(wrong), "{cure}");
            }
        }
    }
}
