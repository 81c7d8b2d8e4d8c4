//! Probes the network between the running nodes, and sets up the links that they need.

use std::io::{self, IsTerminal};
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

use super::{Node, Setup, show};
use crate::applets::up::Scope;
use crate::applets::up::link::{PROGRAM_TIMEOUT, parallel};
use crate::applets::up::protocol::Request;
use crate::applets::up::roster::FIRST;
use crate::applets::up::routes::{Path, Reach, Survey, lacks_tls, loopback_address};
use crate::config::links::{LinksConf, Route};
use crate::config::read_ports;
use crate::link::attach;
use crate::ssh::sharing::Settings;
use crate::ssh::timed;

/// Each address that does not respond costs a timeout.
const MAX_ADDRESSES: usize = 4;

impl Setup {
    /// Whether links may use ssh, and the addresses that it has connected to.
    fn may_use_ssh(&self) -> bool {
        self.allocation.is_none() && self.interfaces.is_none()
    }

    pub(super) fn choose_paths(&mut self) -> io::Result<()> {
        self.on_hosts("preparing links", &|_, node| {
            node.link.ask(&Request::Listen)
        })?;
        let mut survey = self.survey();
        while !self.may_use_ssh() && self.reject_unreachable(&survey)? {
            survey = self.survey();
        }
        let facts = self.facts();
        let may_move = self.scope == Scope::Personal
            && self.nodes[0].is_new()
            && is_leased(self.nodes[0].member.address);
        if survey.first_only_calls(|at| may_move && lacks_tls([facts[0], facts[at]])) {
            self.detach_first_from_its_address()?;
        }
        let machines = Vec::from_iter(self.nodes.iter().map(|it| (&it.member, &it.link.facts)));
        let port = read_ports(&self.paths.ports())?.tcp;
        for (at, (member, _)) in machines.iter().enumerate().skip(1) {
            show(member, &survey.describe(at, &machines, port));
            survey
                .describe_others(at, &machines, port)
                .iter()
                .for_each(|it| show(member, it));
        }
        let request = |at: usize| {
            (
                machines[at].0.number,
                Request::Route(survey.routes(at, &machines)),
            )
        };
        let requests = std::collections::BTreeMap::from_iter((0..machines.len()).map(request));
        let apply = |setup: &Setup, node: &Node| {
            node.link
                .ask(&Request::Update(setup.roster.files(&node.member)))?;
            node.link.ask(&requests[&node.member.number])
        };
        self.on_hosts("setting up links", &apply)?;
        apply(self, &self.nodes[0])?;
        self.log_in()
    }

    /// Fails the hosts that only ssh could reach. Returns whether there were any.
    fn reject_unreachable(&mut self, survey: &Survey) -> io::Result<bool> {
        let hosts = (1..self.nodes.len()).filter(|at| survey.path(0, *at) == Path::Ssh);
        let numbers = Vec::from_iter(hosts.map(|at| self.nodes[at].member.number));
        let port = read_ports(&self.paths.ports())?.tcp;
        let through =
            (self.interfaces.as_ref()).map_or(String::new(), |it| format!(" through {it}"));
        self.on_hosts(
            "probing the network",
            &|_, node| match numbers.contains(&node.member.number) {
                true => Err(io::Error::other(format!(
                    "no connection on TCP port {port}{through}; name an open port with --port"
                ))),
                false => Ok(String::new()),
            },
        )?;
        Ok(!numbers.is_empty())
    }

    fn survey(&self) -> Survey {
        let count = self.nodes.len();
        let targets = parallel("looking up addresses", count, &|at| {
            let node = &self.nodes[at];
            (node.member.address, addresses(node, self.may_use_ssh()))
        });
        let request = Request::Probe(targets);
        Survey(parallel("probing the network", count, &|at| {
            // The next step reports an agent that has failed.
            let reply = self.nodes[at].link.ask(&request).unwrap_or_default();
            let mut row: Vec<Reach> = serde_json::from_str(&reply).unwrap_or_default();
            row.resize(count, Reach::default());
            row
        }))
    }

    /// Gives node 1 an address that it keeps on other networks, if nothing uses the present one.
    fn detach_first_from_its_address(&mut self) -> io::Result<()> {
        let is_idle = |node: &Node| node.link.ask(&Request::CheckIdle).is_ok();
        if !self.nodes[0].member.address.is_loopback()
            && self.nodes.len() == self.roster.members().len()
            && self.nodes.iter().all(is_idle)
        {
            self.nodes[0].member.address = loopback_address(FIRST);
            self.roster.insert(self.nodes[0].member.clone());
            self.roster.save()?;
        }
        Ok(())
    }

    /// Replaces all ssh carriers. The link process cannot ask for a password, and may not have
    /// noticed yet that a carrier has failed.
    fn log_in(&mut self) -> io::Result<()> {
        if !self.may_use_ssh() {
            return Ok(());
        }
        let conf = LinksConf::read(&self.paths)?;
        let terminal = io::stdin().is_terminal().then(|| std::sync::Mutex::new(()));
        self.on_hosts("opening ssh links", &|setup, node| {
            let address = node.member.address;
            if let Some(Route::Ssh { host, command }) = conf.routes.get(&address) {
                let turn = terminal.as_ref().map(|it| it.lock());
                crate::applets::common::announce("");
                let (route, may_prompt) = ((host.as_str(), command.as_str()), turn.is_some());
                match node.link.shared_ssh() {
                    Some(ssh) => attach::over_ssh(&setup.paths, address, ssh, route, may_prompt)?,
                    None => attach::log_in(&setup.paths, address, route, may_prompt)?,
                };
            }
            Ok(String::new())
        })
    }
}

/// Whether an address of this machine has a limited lifetime, as one from DHCP does.
fn is_leased(address: Ipv4Addr) -> bool {
    let mut ip = Command::new("ip");
    ip.args([
        "-4",
        "-o",
        "address",
        "show",
        "dynamic",
        "to",
        &address.to_string(),
    ]);
    timed::output(&mut ip, PROGRAM_TIMEOUT).is_ok_and(|it| !it.stdout.is_empty())
}

/// Where others may reach a node: at its own address, where its sshd listens, or at the address
/// that ssh called, which differs on most cloud servers.
fn addresses(node: &Node, uses_ssh: bool) -> Vec<IpAddr> {
    let mut all = vec![IpAddr::from(node.member.address)];
    if uses_ssh && node.member.number != FIRST {
        all.extend(node.link.facts.server);
        all.extend(resolve(&node.member.host).unwrap_or_default());
    }
    let is_new = |at: &usize| !all[..*at].contains(&all[*at]) && !all[*at].is_loopback();
    (0..all.len())
        .filter(is_new)
        .map(|at| all[at])
        .take(MAX_ADDRESSES)
        .collect()
}

fn resolve(host: &str) -> Option<Vec<IpAddr>> {
    let settings = Settings::of(host);
    let name = settings.get("hostname")?;
    if let Ok(address) = name.parse() {
        return Some(vec![address]);
    }
    // A static binary cannot load the modules of nsswitch.conf.
    let mut getent = Command::new("getent");
    let found = timed::output(getent.args(["--", "ahosts", name]), PROGRAM_TIMEOUT).ok()?;
    let found = String::from_utf8_lossy(&found.stdout);
    Some(
        found
            .split_whitespace()
            .filter_map(|it| it.parse().ok())
            .collect(),
    )
}
