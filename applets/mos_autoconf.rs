//! mos_autoconf: finds the nodes of a subnet that have our password, and makes one cluster of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::config::{
    Encryption, Hosts, NodeMap, Paths, Ports, Security, UserView, read_ports, save,
};
use crate::link::control;
use crate::node::read_report;
use crate::sys::{socket, unix};
use crate::wire::auth;
use crate::wire::connecting::Connecting;
use crate::wire::control::Admin;
use crate::wire::frame::{LIMIT_BEFORE_AUTH, read_frame, write_frame};
use crate::wire::node::{Opening, Verdict};
use crate::wire::report::Report;
use clap::Command;

use crate::applets::cluster;
use crate::applets::common::{fail, parse};
use crate::applets::dialog::Dialog;
use crate::applets::mos_in_job::ranges;
use crate::applets::mosctl::order;
use crate::applets::output::Output;

/// How long an address may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// Addresses that are tried at the same time.
const AT_ONCE: usize = 128;
/// The largest subnet: a class B.
const LEAST_BITS: u32 = 16;

pub fn command() -> Command {
    Command::new("mos_autoconf")
        .about("discover the nodes of a subnet and configure them as one cluster")
        .version(env!("MOS_VERSION"))
}

pub fn run(args: &[OsString]) -> i32 {
    if let Err(status) = parse(command(), args) {
        return status;
    }
    match converse(&mut Dialog::new(io::stdin().lock(), Output)) {
        Ok(()) => 0,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => fail(
            "mos_autoconf",
            "unexpected end of input; nothing was changed",
        ),
        Err(error) => fail("mos_autoconf", error),
    }
}

/// What is needed to speak to a node.
struct Caller {
    own: Ipv4Addr,
    ports: Ports,
    security: Security,
}

/// Asks, looks, shows, asks again, and configures.
pub fn converse<R: BufRead, W: Write>(talk: &mut Dialog<R, W>) -> io::Result<()> {
    let paths = Paths::from_env();
    let caller = Caller {
        own: cluster::status(&mut cluster::connect()?)?.me.address,
        ports: read_ports(&paths.ports()).map_err(io::Error::other)?,
        security: Security::read(&paths).map_err(io::Error::other)?,
    };
    let [a, b, c, _] = caller.own.octets();
    let subnet = talk.ask_until(
        "Subnet to scan (must contain all nodes of this cluster and no other nodes)",
        &format!("{a}.{b}.{c}.0/24"),
        |text| subnet_with(text, caller.own),
    )?;
    talk.say(&format!("Scanning {} addresses...", subnet.1))?;
    let (found, closed) = caller.find(subnet);
    let (mine, others) = sort(found);
    for node in &closed {
        talk.say(&format!(
            "  {node} skipped: it has a different secret, or its map does not list this node"
        ))?;
    }
    for (node, report) in &others {
        talk.say(&format!(
            "  {node} skipped: it runs a different version ({})",
            report.version
        ))?;
    }
    for node in &mine {
        talk.say(&format!(
            "  {node}{}",
            if *node == caller.own {
                " (this node)"
            } else {
                ""
            }
        ))?;
    }
    if !mine.contains(&caller.own) {
        return Err(io::Error::other(format!(
            "this node ({}) did not respond to the scan; run mosctl doctor",
            caller.own
        )));
    }
    say_lost(talk, &paths, &mine)?;
    // A node with a map of its own would not be found from others any more.
    let alone = mine.len() == 1;
    let question = match mine.len() {
        1 => "No other node was found. Create a single-node cluster".to_string(),
        count => format!("Create a cluster of these {count} nodes"),
    };
    if !talk.yes(&question, !alone)? {
        return talk.say("Nothing was changed.");
    }
    let map: String = ranges(&mine)
        .iter()
        .map(|(first, count)| format!("{first} {count} p\n"))
        .collect();
    let view = match talk.yes("Number them from 1", true)? {
        true => {
            let parsed = NodeMap::parse(&map, &paths.map(), &Hosts::default());
            Some(number_all(&parsed.map_err(io::Error::other)?))
        }
        false => None,
    };
    // The others first: then they are asked by a node that they know, or that none of them knows yet.
    for node in mine.iter().filter(|node| **node != caller.own) {
        match caller.configure(*node, &map, view.as_deref()) {
            Ok(()) => talk.say(&format!("  {node} is configured"))?,
            Err(why) => talk.say(&format!("  {node} is NOT configured: {why}"))?,
        }
    }
    save(&paths.map(), &map, 0o644).map_err(io::Error::other)?;
    if let Some(view) = &view {
        let view = UserView::renumbered(view, &paths, &Hosts::of(&paths));
        let view = view.map_err(io::Error::other)?;
        save(&paths.userview(), &view, 0o644).map_err(io::Error::other)?;
    }
    order(Admin::Reread { wait: false })?;
    talk.say(&format!("  {} is configured", caller.own))
}

/// What the map has that the new one will not have: nodes that were not found (one may just be down), and other addresses of nodes.
fn say_lost<R: BufRead, W: Write>(
    talk: &mut Dialog<R, W>,
    paths: &Paths,
    mine: &BTreeSet<Ipv4Addr>,
) -> io::Result<()> {
    let Ok(map) = NodeMap::read(&paths.map(), &Hosts::of(paths)) else {
        return Ok(());
    };
    let lost: BTreeSet<Ipv4Addr> = map.nodes().filter(|node| !mine.contains(node)).collect();
    for (first, count) in ranges(&lost) {
        let nodes = match count {
            1 => format!("{first} is"),
            _ => format!("{first} and the next {} node(s) are", count - 1),
        };
        talk.say(&format!(
            "  {nodes} in the current map but not found, and will be removed"
        ))?;
    }
    for alias in &map.aliases {
        let (other, node) = (alias.other, alias.node);
        talk.say(&format!(
            "  {other} is an alias of {node} in the current map, and will be removed"
        ))?;
    }
    Ok(())
}

/// Nodes of our version, and the others. What counts are the first two numbers.
fn sort(found: Vec<(Ipv4Addr, Report)>) -> (BTreeSet<Ipv4Addr>, Vec<(Ipv4Addr, Report)>) {
    let head =
        |version: &str| -> Vec<String> { version.split('.').take(2).map(str::to_string).collect() };
    let ours = head(env!("CARGO_PKG_VERSION"));
    let (mine, others): (Vec<_>, Vec<_>) = found
        .into_iter()
        .partition(|(_, report)| head(&report.version) == ours);
    (mine.into_iter().map(|(node, _)| node).collect(), others)
}

/// The first address of a subnet, and how many it has.
fn parse_subnet(text: &str) -> Result<(Ipv4Addr, u32), String> {
    let wrong = || format!("invalid subnet \"{text}\": expected a.b.c.d/bits, with 16 to 32 bits");
    let (address, bits) = text.split_once('/').ok_or_else(wrong)?;
    let address: Ipv4Addr = address.parse().map_err(|_| wrong())?;
    let bits: u32 = bits.parse().map_err(|_| wrong())?;
    if !(LEAST_BITS..=32).contains(&bits) {
        return Err(wrong());
    }
    let count = 1u32 << (32 - bits);
    Ok((Ipv4Addr::from(u32::from(address) & !(count - 1)), count))
}

/// As [`parse_subnet`], of one that has this node.
fn subnet_with(text: &str, own: Ipv4Addr) -> Result<(Ipv4Addr, u32), String> {
    let (first, count) = parse_subnet(text)?;
    match u32::from(own).checked_sub(u32::from(first)) {
        Some(offset) if offset < count => Ok((first, count)),
        _ => Err(format!("this node ({own}) is not in that subnet")),
    }
}

impl Caller {
    /// All nodes of the subnet that prove to know the password, and where something listens that will not speak to us; in order.
    fn find(&self, (first, count): (Ipv4Addr, u32)) -> (Vec<(Ipv4Addr, Report)>, Vec<Ipv4Addr>) {
        let next = AtomicU32::new(0);
        let answers = Mutex::new(BTreeMap::new());
        std::thread::scope(|scope| {
            for _ in 0..AT_ONCE.min(count as usize) {
                scope.spawn(|| {
                    loop {
                        let offset = next.fetch_add(1, Ordering::Relaxed);
                        if offset >= count {
                            return;
                        }
                        let node = Ipv4Addr::from(u32::from(first) + offset);
                        if self.reach(node).is_ok() {
                            let answer = self.ask(node);
                            // A thread that panicked would have ended the scope.
                            answers
                                .lock()
                                .unwrap_or_else(|poisoned| poisoned.into_inner())
                                .insert(node, answer.ok());
                        }
                    }
                });
            }
        });
        let (mut found, mut closed) = (Vec::new(), Vec::new());
        for (node, answer) in answers.into_inner().unwrap_or_default() {
            match answer {
                Some(report) => found.push((node, report)),
                None => closed.push(node),
            }
        }
        (found, closed)
    }

    fn reach(&self, node: Ipv4Addr) -> io::Result<TcpStream> {
        let to = SocketAddrV4::new(node, self.ports.tcp);
        let stream = socket::connect_from(SocketAddrV4::new(self.own, 0), to)?;
        if !socket::wait_writable(&stream, PATIENCE)? {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if let Some(error) = stream.take_error()? {
            return Err(error);
        }
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(stream)
    }

    /// An authenticated connection, which is relayed if one of mosd would be.
    fn open(&self, node: Ipv4Addr) -> io::Result<TcpStream> {
        let paths = Paths::from_env();
        // This makes mosd open a link if necessary. Its other connections need a node of the map.
        Connecting::to_host(&paths, node)?.wait(cluster::REPORT_WAIT)?;
        let proxy = control::proxy(&paths, node)?;
        let mut security = self.security.clone();
        if proxy.is_some() || node == self.own && security.offer == Encryption::Off {
            (security.setting, security.offer) = (Encryption::Off, Encryption::Off);
        }
        let mut stream = self.reach(proxy.unwrap_or(node))?;
        auth::connect_with(&mut stream, &security, unix::uid())?;
        Ok(stream)
    }

    fn ask(&self, node: Ipv4Addr) -> io::Result<Report> {
        let mut stream = self.open(node)?;
        stream.set_read_timeout(Some(cluster::REPORT_WAIT))?;
        write_frame(&mut stream, &Opening::Ask)?;
        read_report(&mut stream)
    }

    fn configure(&self, node: Ipv4Addr, map: &str, view: Option<&str>) -> io::Result<()> {
        let mut stream = self.open(node)?;
        let opening = Opening::Configure {
            map: map.to_string(),
            view: view.map(str::to_string),
        };
        write_frame(&mut stream, &opening)?;
        match read_frame(&mut stream, LIMIT_BEFORE_AUTH)? {
            Verdict::Accept | Verdict::AcceptLate { .. } => Ok(()),
            Verdict::Refuse(why) => Err(io::Error::other(why)),
        }
    }
}

/// All nodes of the map, numbered from 1.
pub fn number_all(map: &NodeMap) -> String {
    let mut next = 1;
    let mut text = String::new();
    for range in &map.ranges {
        text += &format!("{next} {} {}\n", range.first, range.count);
        next += range.count;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_are_read() {
        let address = |text: &str| -> Ipv4Addr { text.parse().unwrap() };
        assert_eq!(parse_subnet("10.1.2.3/24"), Ok((address("10.1.2.0"), 256)));
        assert_eq!(parse_subnet("10.1.2.3/32"), Ok((address("10.1.2.3"), 1)));
        assert_eq!(
            parse_subnet("10.1.2.3/16"),
            Ok((address("10.1.0.0"), 65536))
        );
        for wrong in ["10.1.2.3", "10.1.2.3/8", "10.1/16", "10.1.2.3/x"] {
            assert!(parse_subnet(wrong).is_err(), "{wrong}");
        }
        let own = address("10.1.2.255");
        assert!(subnet_with("10.1.2.0/24", own).is_ok());
        assert!(subnet_with("10.1.3.0/24", own).is_err());
        assert!(subnet_with("10.1.1.0/24", own).is_err());
    }

    #[test]
    fn close_versions_belong_together() {
        let report = |version: &str| Report {
            version: version.into(),
            ..Report::default()
        };
        let own = env!("CARGO_PKG_VERSION");
        let close = format!("{}.99", own.rsplit_once('.').unwrap().0);
        let node = Ipv4Addr::new(10, 0, 0, 1);
        let (mine, others) = sort(vec![
            (node, report(&close)),
            (Ipv4Addr::new(10, 0, 0, 2), report("99.0.1")),
        ]);
        assert_eq!(mine, BTreeSet::from([node]));
        assert_eq!(others.len(), 1);
    }
}
