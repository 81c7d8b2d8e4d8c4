//! Queries about nodes. Each uses its own connection to mosd.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::config::Hosts;
use crate::config::{Named, Paths, UserView};
use crate::link::control;
use crate::sys::ids::Pid;
use crate::sys::{socket, unix};
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::load::Load;
use crate::wire::refuge::{self, Chooser};

/// The canonical address of a node, given its number or an address as an integer.
pub fn resolve(number: u32) -> Option<Ipv4Addr> {
    let node = match number {
        0..=0xffff => Named::Number(number),
        _ => Named::Address(number.into()),
    };
    Some(Client::node(&Paths::from_env(), node)?.name)
}

/// The address to which a deputy connects in order to reach a node.
pub fn address(name: Ipv4Addr) -> Ipv4Addr {
    let node = map_address(name);
    // In case of doubt the connection must fail, because a direct one might not be encrypted.
    control::proxy(&Paths::from_env(), node).map_or(Ipv4Addr::BROADCAST, |it| it.unwrap_or(node))
}

fn map_address(name: Ipv4Addr) -> Ipv4Addr {
    Client::node(&Paths::from_env(), Named::Address(name)).map_or(name, |node| node.address)
}

pub fn is_same(one: Ipv4Addr, other: Ipv4Addr) -> bool {
    one == other || map_address(one) == map_address(other)
}

/// A node as programs see it: its number if it has one, or else its address.
pub fn number(node: Ipv4Addr) -> u32 {
    let paths = Paths::from_env();
    let view = UserView::read(&paths.userview(), &Hosts::of(&paths));
    let number = |node| view.as_ref().ok().and_then(|view| view.number(node));
    number(node).unwrap_or_else(|| {
        let address = map_address(node);
        number(address).unwrap_or(address.into())
    })
}

/// Whether a node, given as for [`resolve`], belongs to this cluster.
pub fn in_cluster(number: u32) -> bool {
    let reply = resolve(number)
        .map(|node| Client::connect(&Paths::from_env())?.ask(&ToMosd::Relation { node }));
    matches!(reply, Some(Ok(FromMosd::Relation { partner: None, .. })))
}

/// The other nodes of this cluster that accept guests.
pub fn servers() -> io::Result<Vec<(Ipv4Addr, Load)>> {
    refuge::servers(&Paths::from_env())
}

/// Has mosd choose nodes for the processes of `home`.
pub(crate) fn chooser(home: Ipv4Addr) -> Chooser {
    Chooser::new(Paths::from_env(), home)
}

fn connect() -> io::Result<Client> {
    let client = Client::connect(&Paths::from_env())?;
    client.set_timeout(Some(Duration::from_secs(2)))?;
    Ok(client)
}

/// The pid of this node's mosd.
pub(crate) fn mosd_pid() -> io::Result<Pid> {
    socket::peer_pid(&Client::connect(&Paths::from_env())?).map(Pid)
}

/// The load of this node.
pub(crate) fn own_load() -> Option<Load> {
    let FromMosd::Status { me, .. } = connect().ok()?.ask(&ToMosd::Status).ok()? else {
        return None;
    };
    me.load.map(|(load, _)| load)
}

/// Creates the contents of the program interface's priority file.
pub fn priority() -> io::Result<File> {
    let mut client = Client::connect(&Paths::from_env())?;
    let FromMosd::Report(report) = client.ask(&ToMosd::Report)? else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let mut file = unix::memfd(c"priority")?;
    writeln!(file, "{}", report.availability)?;
    file.rewind()?;
    Ok(file)
}
