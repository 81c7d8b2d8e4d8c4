//! Chooses the `encryption` setting. An existing setting is never changed.

use super::protocol::Facts;

const REQUIRED: &str = "required";

/// The setting for those of `nodes` that have none. `complete`: the cluster has no other nodes.
pub fn setting<'a>(nodes: &[&'a Facts], complete: bool) -> Option<&'a str> {
    let existing = nodes.iter().find_map(|node| node.encryption.as_deref());
    // An existing node without kernel TLS may run a release that cannot relay.
    let encrypts = |node: &&Facts| node.can_encrypt || node.identity.is_none();
    existing.or((complete && nodes.iter().all(encrypts)).then_some(REQUIRED))
}

/// Tells the user whether the traffic between `nodes` is encrypted, and for which processes not.
pub fn summary(nodes: &[&Facts], unencrypted: &[String]) -> String {
    match nodes
        .iter()
        .find(|it| it.encryption.as_deref() == Some("off"))
    {
        None if unencrypted.is_empty() => "Traffic between these nodes is encrypted.".into(),
        None => format!(
            "Warning: new jobs are encrypted, but the traffic of these running jobs is NOT \
             encrypted until they end or return home (mosmigrate PID home):\n  {}",
            unencrypted.join("\n  ")
        ),
        Some(node) => format!(
            "Warning: traffic is NOT encrypted, so use this cluster only on a trusted network.\n\
             Cause: encryption is set to \"off\" on {}.",
            node.hostname
        ),
    }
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
    fn encryption_is_required_unless_an_older_node_may_lack_it() {
        let (able, new) = (&node(true, None), &node(false, None));
        let old = &Facts {
            identity: Some(String::new()),
            ..Facts::default()
        };
        assert_eq!(setting(&[able, new], true), Some(REQUIRED));
        assert_eq!(setting(&[able, able], false), None);
        assert_eq!(setting(&[able, old], true), None);
        assert!(!summary(&[able, new], &[]).contains("NOT"));
    }

    #[test]
    fn a_new_host_follows_the_existing_setting() {
        let able = &node(true, None);
        let (strict, off) = (&node(true, Some(REQUIRED)), &node(true, Some("off")));
        assert_eq!(setting(&[strict, able], false), Some(REQUIRED));
        assert_eq!(setting(&[off, able], true), Some("off"));
        assert!(summary(&[off, able], &[]).contains("NOT"));
    }
}
