//! Probes other nodes, and maintains the `links` file.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::{fs, thread};

use super::daemon::Daemon;
use super::manifest::Manifest;
use super::{commands, settings};
use crate::applets::up::Scope;
use crate::applets::up::routes::Reach;
use crate::config::links::{self, LinksConf, Route};
use crate::config::{Config, Paths};
use crate::link::{control, probe};
use crate::sys::socket;

/// The address on which sshd accepted this login, or that of the route to srun.
pub fn server_address() -> Option<IpAddr> {
    let Ok(connection) = std::env::var("SSH_CONNECTION") else {
        let srun = std::env::var("SLURM_LAUNCH_NODE_IPADDR").ok()?;
        return socket::source_for(srun.parse().ok()?).ok().map(IpAddr::V4);
    };
    let address: IpAddr = connection.split(' ').nth(2)?.parse().ok()?;
    Some(address.to_canonical())
}

/// Distinguishes machines and containers whose names and private addresses are equal.
pub fn machine_id() -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let network = fs::read_link("/proc/self/ns/net").unwrap_or_default();
    format!("{boot}{}", network.display())
}

/// What ssh runs to reach this node's link process.
pub fn carrier_command(scope: Scope, paths: &Paths) -> String {
    match scope {
        Scope::System => format!("{}/mosd --root / --stdio", commands::SYSTEM_BIN),
        Scope::Temporary => format!("{0}/bin/mosd --root {0} --stdio", paths.root().display()),
        Scope::Personal => {
            let home = std::env::var_os("HOME").unwrap_or_default();
            let root = paths
                .root()
                .strip_prefix(home)
                .unwrap_or(paths.root())
                .display();
            format!("~/{root}/bin/mosd --root ~/{root} --stdio")
        }
    }
}

/// Returns one [`Reach`] for each node, as JSON.
pub fn probe(paths: &Paths, targets: &[(Ipv4Addr, Vec<IpAddr>)]) -> io::Result<String> {
    let config = Config::read(paths)?;
    let reach = |node: Ipv4Addr, addresses: &[IpAddr]| {
        let works = |at: &IpAddr| node != config.address && probe::tcp(&config, node, *at).is_ok();
        let tcp = addresses.iter().copied().find(works);
        let is_direct = tcp == Some(node.into()) && probe::udp(&config, node).is_ok();
        Reach { tcp, is_direct }
    };
    let results = thread::scope(|scope| {
        let mut threads = Vec::new();
        for (node, addresses) in targets {
            threads.push(thread::Builder::new().spawn_scoped(scope, || reach(*node, addresses))?);
        }
        let results = threads.into_iter().map(|it| it.join().unwrap_or_default());
        io::Result::Ok(Vec::from_iter(results))
    });
    Ok(serde_json::to_string(&results?)?)
}

/// Accepts carriers where sshd does, unless mosd listens there.
pub fn listen(paths: &Paths, manifest: &mut Manifest, daemon: &Daemon) -> io::Result<()> {
    let (own, mut conf) = (Config::read(paths)?.address, LinksConf::read(paths)?);
    let is_needed = |at: &IpAddr| !at.is_loopback() && (at.is_ipv6() || own.is_loopback());
    let Some(address) = server_address().filter(is_needed) else {
        return Ok(());
    };
    conf.listen = vec![address];
    apply(paths, manifest, daemon, &conf)
}

/// Keeps the routes to other nodes, which may be hosts that are down.
pub fn set_routes(
    paths: &Paths,
    manifest: &mut Manifest,
    daemon: &Daemon,
    routes: Vec<(Ipv4Addr, Option<Route>)>,
) -> io::Result<()> {
    let (config, mut conf) = (Config::read(paths)?, LinksConf::read(paths)?);
    conf.routes.retain(|node, _| config.member(*node).is_some());
    for (node, route) in routes {
        conf.routes.remove(&node);
        conf.routes.extend(route.map(|route| (node, route)));
    }
    if conf.routes.is_empty() {
        conf.listen.clear();
    }
    apply(paths, manifest, daemon, &conf)
}

fn apply(
    paths: &Paths,
    manifest: &mut Manifest,
    daemon: &Daemon,
    conf: &LinksConf,
) -> io::Result<()> {
    if *conf != LinksConf::read(paths)? {
        settings::update(
            paths,
            manifest,
            &vec![(links::FILE.into(), conf.to_string())],
        )?;
    }
    daemon.reload()?;
    // The link process answers after it has applied the settings.
    control::proxy(paths, Ipv4Addr::UNSPECIFIED).map(drop)
}
