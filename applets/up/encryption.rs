//! Chooses the `encryption` setting. An existing setting is never changed.

use super::protocol::Facts;

const REQUIRED: &str = "required";
const REMEDY: &str = "run \"modprobe tls\" there as root";

fn is_set(node: &Facts, setting: &str) -> bool {
    node.encryption.as_deref() == Some(setting)
}

/// Why `host` cannot join `nodes`.
pub fn refusal(nodes: &[&Facts], host: &Facts) -> Option<String> {
    (!host.can_encrypt && nodes.iter().any(|node| is_set(node, REQUIRED))).then(|| {
        format!(
            "the cluster requires encryption, but this host has no kernel TLS; {REMEDY}, \
             or run \"mos down\" and create an unencrypted cluster"
        )
    })
}

/// The setting for those of `nodes` that have none. `complete`: the cluster has no other nodes.
pub fn setting<'a>(nodes: &[&'a Facts], complete: bool) -> Option<&'a str> {
    let existing = nodes.iter().find_map(|node| node.encryption.as_deref());
    existing.or((complete && nodes.iter().all(|node| node.can_encrypt)).then_some(REQUIRED))
}

/// Tells the user whether the traffic between `nodes` is encrypted.
pub fn summary(nodes: &[&Facts]) -> String {
    let unable = nodes.iter().filter(|node| !node.can_encrypt);
    let unable: Vec<&str> = unable.map(|node| node.hostname.as_str()).collect();
    let why = match nodes.iter().find(|node| is_set(node, "off")) {
        Some(node) => format!("encryption is set to \"off\" on {}", node.hostname),
        None if unable.is_empty() => return "Traffic between these nodes is encrypted.".into(),
        None => format!(
            "no kernel TLS on {}; {REMEDY}, then repeat mos up",
            unable.join(", ")
        ),
    };
    format!(
        "Warning: traffic is NOT encrypted, so use this cluster only on a trusted network.\n\
         Cause: {why}."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(can_encrypt: bool, setting: Option<&str>) -> Facts {
        Facts {
            can_encrypt,
            encryption: setting.map(Into::into),
            ..Facts::default()
        }
    }

    #[test]
    fn encryption_is_required_only_if_all_nodes_support_it() {
        let (able, unable) = (&node(true, None), &node(false, None));
        assert_eq!(setting(&[able, able], true), Some(REQUIRED));
        assert_eq!(setting(&[able, able], false), None);
        assert_eq!(setting(&[able, unable], true), None);
        assert!(summary(&[able, unable]).contains("NOT"));
        assert!(!summary(&[able, able]).contains("NOT"));
    }

    #[test]
    fn a_new_host_follows_the_existing_setting() {
        let (able, unable) = (&node(true, None), &node(false, None));
        let (strict, off) = (&node(true, Some(REQUIRED)), &node(true, Some("off")));
        assert!(refusal(&[able, strict], unable).is_some());
        assert!(refusal(&[strict], able).is_none());
        assert_eq!(setting(&[strict, able], false), Some(REQUIRED));
        assert_eq!(setting(&[off, able], true), Some("off"));
        assert!(summary(&[off, able]).contains("NOT"));
    }
}
