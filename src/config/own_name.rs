//! This machine's own host name. Debian maps it to 127.0.1.1 in `/etc/hosts`, and some installers to
//! 127.0.0.1, but a node map must give the same address on every node.

use std::net::Ipv4Addr;

const DEBIAN: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// Whether `address` only says that `name` is this machine.
pub fn is_placeholder(name: &str, address: Ipv4Addr) -> bool {
    [DEBIAN, Ipv4Addr::LOCALHOST].contains(&address)
        && !name.to_ascii_lowercase().starts_with("localhost")
}

/// The address that other nodes have for `name`, which resolves to `placeholder` here.
/// `local` are this machine's addresses.
pub fn network_address(
    name: &str,
    placeholder: Ipv4Addr,
    mut local: Vec<Ipv4Addr>,
    ask_dns: &dyn Fn() -> Vec<Ipv4Addr>,
) -> Result<Ipv4Addr, String> {
    local.retain(|address| !address.is_loopback());
    if local.len() > 1 {
        let published = ask_dns();
        local.retain(|address| published.contains(address));
    }
    match local[..] {
        [address] => Ok(address),
        // A cluster of one node works with this address.
        _ if placeholder == Ipv4Addr::LOCALHOST => Ok(placeholder),
        _ => Err(format!(
            "\"{name}\" resolves to {placeholder}, which other nodes cannot reach: add a line \
             with this machine's network address and that name to /etc/hosts"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_chooses_among_several_addresses() {
        let [lan, bridge, other] = [1, 2, 3].map(|n| Ipv4Addr::new(192, 0, 2, n));
        let find = |local: &[Ipv4Addr], dns: &[Ipv4Addr]| {
            network_address("alpha", DEBIAN, local.to_vec(), &|| dns.to_vec())
        };
        assert_eq!(find(&[Ipv4Addr::LOCALHOST, lan], &[]), Ok(lan));
        assert_eq!(find(&[bridge, lan], &[DEBIAN, lan]), Ok(lan));
        assert!(find(&[bridge, lan], &[other]).is_err());
        assert!(find(&[Ipv4Addr::LOCALHOST], &[lan]).is_err());
        assert!(!is_placeholder("localhost", Ipv4Addr::LOCALHOST));
    }
}
