//! The local addresses of a node. A multihomed node may have a different one in each network.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use mio::event::Source;
use mio::{Interest, Registry, Token};

use crate::config::Config;
use crate::sys::{socket, unix};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    pub(super) address: Ipv4Addr,
    /// It is on another interface than the primary address.
    other_network: bool,
}

/// The addresses to listen on, the primary one first.
pub fn local_addresses(config: &Config) -> Vec<Address> {
    let interfaces = unix::interface_addresses().unwrap_or_default();
    let (me, aliases) = (config.address, config.aliases());
    choose(me, &aliases, &interfaces, |address| {
        config.canonical(address).is_none_or(|node| node == me)
    })
}

/// Selects this node's aliases, and the machine's addresses that no other node has (`free`).
/// On loopback, where nodes share a machine, only aliases count.
fn choose(
    me: Ipv4Addr,
    aliases: &[(Ipv4Addr, Ipv4Addr)],
    interfaces: &[(String, Ipv4Addr)],
    free: impl Fn(Ipv4Addr) -> bool,
) -> Vec<Address> {
    let interface = |address: Ipv4Addr| interfaces.iter().find(|(_, other)| *other == address);
    let mine = interface(me);
    let named = aliases.iter().filter(|(_, node)| *node == me);
    let local = interfaces.iter().map(|(_, address)| *address);
    let local = local.filter(|address| !me.is_loopback() && !address.is_loopback());
    let mut addresses = vec![me];
    for address in named.map(|(other, _)| *other).chain(local) {
        if free(address) && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    let other_network = |address: Ipv4Addr| match (mine, interface(address)) {
        (Some((mine, _)), Some((other, _))) => mine != other,
        _ => false,
    };
    let known = addresses.into_iter().map(|address| Address {
        address,
        other_network: other_network(address),
    });
    known.collect()
}

/// One socket per local address, the primary one first.
pub struct Sockets<S> {
    port: u16,
    sockets: Vec<(Address, S)>,
}

impl<S: Source> Sockets<S> {
    /// Binds the primary address. [`Sockets::rebind`] adds the others.
    pub fn new(
        own: Ipv4Addr,
        port: u16,
        bind: impl Fn(SocketAddr) -> io::Result<S>,
    ) -> io::Result<Sockets<S>> {
        let socket = bind(SocketAddr::from((own, port)))?;
        let address = Address {
            address: own,
            other_network: false,
        };
        Ok(Sockets {
            port,
            sockets: vec![(address, socket)],
        })
    }

    pub fn own(&self) -> Ipv4Addr {
        self.sockets[0].0.address
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Binds the `wanted` addresses where possible, and closes sockets on other secondary addresses.
    pub fn rebind(
        &mut self,
        wanted: &[Address],
        bind: impl Fn(SocketAddr) -> io::Result<S>,
        (registry, token): (&Registry, Token),
    ) {
        let (own, port) = (self.own(), self.port);
        let kept = |at: Address| at.address == own || wanted.contains(&at);
        self.sockets.retain(|(at, _)| kept(*at));
        for at in wanted {
            if self.addresses().any(|address| address == at.address) {
                continue;
            }
            let there = SocketAddr::from((at.address, port));
            let bound = bind(there).and_then(|mut socket| {
                registry.register(&mut socket, token, Interest::READABLE)?;
                Ok(socket)
            });
            match bound {
                Ok(socket) => self.sockets.push((*at, socket)),
                // The alias may not be local, or another mosd may have bound it.
                Err(error) => log::debug!("cannot listen on {there}: {error}"),
            }
        }
    }

    /// Registers the primary socket.
    pub fn register(&mut self, (registry, token): (&Registry, Token)) -> io::Result<()> {
        registry.register(&mut self.sockets[0].1, token, Interest::READABLE)
    }

    pub fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.sockets.iter().map(|(at, _)| at.address)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &S> {
        self.sockets.iter().map(|(_, socket)| socket)
    }

    /// The source address for `to`: the primary one, unless the route uses another interface.
    pub fn source(&self, to: Ipv4Addr) -> Ipv4Addr {
        self.from(to).0.address
    }

    pub fn sender(&self, to: Ipv4Addr) -> &S {
        &self.from(to).1
    }

    fn from(&self, to: Ipv4Addr) -> &(Address, S) {
        let own = &self.sockets[0];
        if self.sockets.iter().all(|(at, _)| !at.other_network) {
            return own;
        }
        let source = socket::source_for(to).ok();
        let other_network =
            |(at, _): &&(Address, S)| at.other_network && source == Some(at.address);
        self.sockets.iter().find(other_network).unwrap_or(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> Ipv4Addr {
        text.parse().unwrap()
    }

    fn chosen(me: &str, free: &str) -> Vec<String> {
        let interfaces = [
            ("lo", "127.0.0.1"),
            ("ib0", "10.8.0.1"),
            ("ib0", "10.8.0.77"),
            ("eth0", "10.9.0.1"),
        ];
        let interfaces = interfaces.map(|(name, address)| (name.to_owned(), ip(address)));
        let aliases = [("10.9.9.9", "10.8.0.2"), ("127.3.0.1", "127.4.0.1")];
        let aliases = aliases.map(|(other, node)| (ip(other), ip(node)));
        let chosen = choose(ip(me), &aliases, &interfaces, |address| {
            free == "all" || address != ip(free)
        });
        let text = |at: &Address| {
            format!(
                "{}{}",
                at.address,
                if at.other_network { " apart" } else { "" }
            )
        };
        chosen.iter().map(text).collect()
    }

    #[test]
    fn a_node_uses_addresses_of_no_other_node() {
        assert_eq!(
            chosen("10.8.0.1", "all"),
            ["10.8.0.1", "10.8.0.77", "10.9.0.1 apart"]
        );
        assert_eq!(
            chosen("10.8.0.1", "10.8.0.77"),
            ["10.8.0.1", "10.9.0.1 apart"]
        );
        assert_eq!(chosen("127.4.0.1", "all"), ["127.4.0.1", "127.3.0.1"]);
        assert_eq!(chosen("127.0.0.1", "all"), ["127.0.0.1"]);
    }

    #[test]
    fn only_the_primary_address_is_required() {
        use mio::net::UdpSocket;
        let poll = mio::Poll::new().unwrap();
        let taken = std::net::UdpSocket::bind("127.5.0.2:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        assert!(Sockets::new(ip("127.5.0.2"), port, UdpSocket::bind).is_err());
        let mut sockets = Sockets::new(ip("127.5.0.1"), port, UdpSocket::bind).unwrap();
        let wanted = |addresses: &[&str]| -> Vec<Address> {
            let at = |text: &&str| Address {
                address: ip(text),
                other_network: false,
            };
            addresses.iter().map(at).collect()
        };
        let mut rebind = |addresses: &[&str]| -> Vec<String> {
            let poller = (poll.registry(), Token(1));
            sockets.rebind(&wanted(addresses), UdpSocket::bind, poller);
            sockets.addresses().map(|at| at.to_string()).collect()
        };
        let all = ["127.5.0.1", "127.5.0.2", "127.5.0.3"];
        assert_eq!(rebind(&all), ["127.5.0.1", "127.5.0.3"]);
        drop(taken);
        assert_eq!(rebind(&all), ["127.5.0.1", "127.5.0.3", "127.5.0.2"]);
        assert_eq!(rebind(&["127.5.0.1"]), ["127.5.0.1"]);
    }
}
