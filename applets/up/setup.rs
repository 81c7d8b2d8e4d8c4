//! The steps of `mos up`. A failure on this machine ends the command; any other affects one host.

mod network;

use std::fmt::Display;
use std::io;
use std::net::Ipv4Addr;

use crate::config::rejoin::DISABLED;
use crate::config::{Paths, Secret, read_text};
use crate::sys::socket;
use crate::sys::terminal::printable;

use super::doubts::{self, Doubt};
use super::interface::{self, Interfaces};
use super::link::{Link, parallel};
use super::ports::Port;
use super::protocol::{Facts, Files, Request};
use super::roster::{FIRST, MAX_NODES, Member, Roster};
use super::routes::loopback_address;
use super::slurm::Allocation;
use super::{Scope, encryption, login, verify};

pub struct Node {
    pub member: Member,
    pub link: Link,
}

impl Node {
    fn is_new(&self) -> bool {
        self.link.facts.identity.is_none()
    }
}

/// What the command line says about the cluster.
pub struct Options<'a> {
    pub hosts: &'a [String],
    pub doubts: &'a [Doubt],
    pub port: Option<u16>,
    pub interfaces: Option<&'a Interfaces>,
}

struct Setup {
    scope: Scope,
    paths: Paths,
    roster: Roster,
    /// Replaces ssh and the list of hosts.
    allocation: Option<Allocation>,
    interfaces: Option<Interfaces>,
    /// The nodes without a failure so far, this machine first.
    nodes: Vec<Node>,
    /// Kept until the end, because an exiting agent may remove a binary that others share.
    failed: Vec<Node>,
    complete: bool,
}

/// Returns whether all hosts work.
pub fn run(scope: Scope, options: &Options, rejoin: Option<bool>) -> io::Result<bool> {
    let mut setup = Setup::create(scope, options, None)?;
    if let Some(is_enabled) = rejoin {
        setup.set_rejoin(is_enabled)?;
    }
    setup.finish()
}

/// Starts nodes, this machine first, that last until they are dropped.
pub fn temporary(options: &Options, allocation: Option<Allocation>) -> io::Result<Vec<Node>> {
    let mut setup = Setup::create(Scope::Temporary, options, allocation)?;
    if !setup.complete {
        eprintln!("mos up: continuing with {} nodes", setup.nodes.len());
    }
    setup.nodes.iter_mut().for_each(|it| it.link.stop_sharing());
    Ok(setup.nodes)
}

impl Setup {
    fn create(
        scope: Scope,
        options: &Options,
        allocation: Option<Allocation>,
    ) -> io::Result<Setup> {
        let local = Link::local(scope)?;
        let paths = local.facts.paths();
        let mut setup = Setup {
            scope,
            roster: Roster::load(&paths, false)?,
            paths,
            allocation,
            interfaces: None,
            nodes: Vec::new(),
            failed: Vec::new(),
            complete: true,
        };
        let existing = setup.roster.get(FIRST).map(|_| &setup.paths);
        let mut ports = Port::initial(scope, existing, options.port)?;
        setup.interfaces = Interfaces::of_cluster(existing, options.interfaces)?;
        setup.connect(local, options)?;
        if setup.nodes.len() == setup.roster.members().len() {
            let nodes: Vec<_> = setup
                .nodes
                .iter()
                .map(|it| (&it.member, &it.link))
                .collect();
            ports = ports.avoid_conflicts(&nodes);
        }
        let started = setup.require_hosts().and_then(|()| setup.start(ports));
        if started.is_err() && setup.nodes[0].is_new() && setup.roster.remote().next().is_none() {
            setup.nodes[0].link.ask(&Request::Remove)?;
        }
        started.map(|()| setup)
    }

    fn report(&mut self, host: &str, why: &dyn Display) {
        eprintln!("mos up: {host}: {why}");
        self.complete = false;
    }

    fn set_rejoin(&self, is_enabled: bool) -> io::Result<()> {
        let file = self.paths.etc().join(DISABLED);
        if !is_enabled {
            let files = vec![(DISABLED.into(), String::new())];
            self.nodes[0].link.ask(&Request::Create(files))?;
        } else if file.exists() {
            std::fs::remove_file(file)?;
        }
        Ok(())
    }

    fn facts(&self) -> Vec<&Facts> {
        self.nodes.iter().map(|node| &node.link.facts).collect()
    }

    fn require_hosts(&self) -> io::Result<()> {
        let may_be_alone = self.scope == Scope::Temporary && self.complete;
        match self.nodes[0].is_new() && self.nodes.len() == 1 && !may_be_alone {
            true => Err(io::Error::other(
                "no cluster was created: no other host is usable",
            )),
            false => Ok(()),
        }
    }

    /// The existing hosts, then the new ones.
    fn destinations(&self, added: &[String]) -> io::Result<Vec<String>> {
        let mut hosts: Vec<String> = self.roster.remote().map(|it| it.host.clone()).collect();
        let allocated = self.allocation.iter().flat_map(|it| &it.others);
        for host in added.iter().chain(allocated.map(|it| &it.name)) {
            if !hosts.contains(host) {
                hosts.push(host.clone());
            }
            if hosts.len() >= MAX_NODES {
                return Err(io::Error::other(format!(
                    "too many hosts: the limit is {MAX_NODES} nodes; use mosconf for more"
                )));
            }
        }
        if hosts.is_empty() && self.roster.members().is_empty() && self.allocation.is_none() {
            return Err(io::Error::other(
                "this machine manages no cluster yet; name its hosts: mos up HOST...",
            ));
        }
        Ok(hosts)
    }

    fn on_chosen_network(&self, mut link: Link) -> io::Result<Link> {
        if let Some(interfaces) = &self.interfaces {
            interfaces.restrict(&mut link.facts)?;
        }
        Ok(link)
    }

    /// Starts the agents, and decides which hosts become nodes.
    fn connect(&mut self, local: Link, options: &Options) -> io::Result<()> {
        let local = self.on_chosen_network(local)?;
        let hosts = self.destinations(options.hosts)?;
        let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
        self.check_identity(FIRST, None, &local.facts)?;
        local.ask(&Request::Check)?;
        let is_new = |it: &&Doubt| self.roster.find(it.word()).is_none();
        let doubts = Vec::from_iter(options.doubts.iter().filter(is_new));
        let (name, links) = match &self.allocation {
            Some(Allocation { home, others }) => {
                local.ask(&Request::Limit(home.resources))?;
                (home.name.clone(), login::to_allocated(others))
            }
            None => (
                local.facts.hostname.clone(),
                doubts::log_in(self.scope, &hosts, &doubts)?,
            ),
        };
        let links = Vec::from_iter(links.into_iter().map(|it| self.on_chosen_network(it?)));
        let checks = parallel("checking", links.len(), &|at| match &links[at] {
            Ok(link) => link.ask(&Request::Check),
            Err(error) => Err(io::Error::other(error.to_string())),
        });
        self.add(FIRST, &name, local, own_address(&links));
        for ((host, link), check) in hosts.into_iter().zip(links).zip(checks) {
            if let Err(why) = check.and(link).and_then(|link| self.admit(host, link)) {
                self.report(host, &why);
                if self.roster.remote().any(|it| it.host == host) {
                    let option = self.scope.option();
                    eprintln!("To remove it from the cluster: mos down{option} --force {host}");
                }
            }
        }
        Ok(())
    }

    fn check_identity(&self, number: u32, host: Option<&str>, facts: &Facts) -> io::Result<()> {
        match &facts.identity {
            Some(found) if *found != self.roster.identity(number) => {
                let ssh = std::env::var("MOS_SSH").unwrap_or_else(|_| "ssh".into());
                let mos = host.map_or("mos".into(), |host| {
                    format!("{ssh} {host} {}", facts.program)
                });
                Err(io::Error::other(format!(
                    "{} is already {found}; manage it from that cluster's node 1, \
                     or remove it with \"{mos} down{}\"",
                    facts.hostname,
                    self.scope.option()
                )))
            }
            _ => Ok(()),
        }
    }

    fn admit(&mut self, host: &str, link: Link) -> io::Result<()> {
        let facts = &link.facts;
        let is_same = |node: &&Node| {
            node.link.facts.hostname == facts.hostname && node.link.facts.machine == facts.machine
        };
        if let Some(node) = self.nodes.iter().find(is_same) {
            let what = format!("is the same machine as node {}", node.member.number);
            if self.allocation.is_some() {
                return Err(io::Error::other(what));
            }
            println!("{host} {what}");
            return Ok(());
        }
        let known = self.roster.remote().find(|it| {
            it.host == host
                || facts.identity == Some(self.roster.identity(it.number))
                    && facts.has_address(it.address)
        });
        let number = known.map_or(self.roster.next_number(), |it| it.number);
        self.check_identity(number, Some(host), facts)?;
        self.add(number, host, link, None);
        Ok(())
    }

    /// A node keeps its address for as long as the machine has it. A machine without an IPv4
    /// address that is unique in the cluster gets a loopback address.
    fn add(&mut self, number: u32, host: &str, link: Link, best: Option<Ipv4Addr>) {
        let previous = self.roster.get(number).map(|it| it.address);
        let choices = [previous, best, link.facts.addresses.first().copied()];
        let is_usable = |address: &Ipv4Addr| {
            let mut members = self.roster.members().iter();
            link.facts.has_address(*address)
                && members.all(|it| it.address != *address || it.number == number)
        };
        let address = choices
            .into_iter()
            .flatten()
            .find(is_usable)
            .unwrap_or(loopback_address(number));
        let member = Member {
            number,
            address,
            host: host.into(),
        };
        self.roster.insert(member.clone());
        self.nodes.push(Node { member, link });
    }

    /// The files that a node gets once. Node 1's are the model, since the user may change them.
    fn settings(&self, ports: Port) -> io::Result<Files> {
        let generate = || format!("{}\n", String::from_utf8_lossy(&Secret::generate().0));
        let secret = read_text(&self.paths.secret())?.unwrap_or_else(generate);
        let mut files = vec![("secret".into(), secret), ("ports".into(), ports.text())];
        files
            .extend((self.interfaces.iter()).map(|it| (interface::FILE.into(), format!("{it}\n"))));
        let complete = self.nodes.len() == self.roster.members().len();
        if let Some(setting) = encryption::setting(&self.facts(), complete) {
            files.push(("encryption".into(), format!("{setting}\n")));
        }
        Ok(files)
    }

    fn start(&mut self, ports: Port) -> io::Result<()> {
        let settings = Request::Create(self.settings(ports)?);
        let install = |setup: &Setup, node: &Node| {
            let Node { member, link } = node;
            link.ask(&Request::Claim(setup.roster.identity(member.number)))?;
            if member.number == FIRST {
                setup.roster.save()?;
            }
            link.adopt_binary()?;
            link.ask(&settings)?;
            link.ask(&Request::Update(setup.roster.files(member)))?;
            ports.apply(setup.scope, member, link)?;
            link.ask(&Request::Start)
        };
        // Node 1 is first, so that no host gets a secret which node 1 has not stored.
        match install(self, &self.nodes[0]) {
            Ok(note) => show(&self.nodes[0].member, &note),
            Err(error) => {
                if self.nodes[0].is_new() {
                    self.nodes[0].link.ask(&Request::Remove)?;
                }
                return Err(error);
            }
        }
        let listed = self.roster.members().len();
        self.on_hosts("starting mosd", &install)?;
        self.choose_paths()?;
        self.on_hosts("testing the network", &|setup, node| {
            verify::reach(&setup.paths, node.member.address)?;
            node.link
                .ask(&Request::Reach(setup.nodes[0].member.address))
        })?;
        if self.scope == Scope::Temporary {
            // The command starts at once, and must not size its pools for a host that it cannot use.
            self.on_hosts("testing migration", &Setup::test_migration)?;
        }
        self.require_hosts()?;
        if self.roster.members().len() < listed {
            self.distribute_roster(ports)?;
        }
        Ok(())
    }

    /// After hosts were removed again.
    fn distribute_roster(&mut self, ports: Port) -> io::Result<()> {
        let settings = Request::Create(self.settings(ports)?);
        let update = |setup: &Setup, node: &Node| {
            node.link.ask(&settings)?;
            node.link
                .ask(&Request::Update(setup.roster.files(&node.member)))?;
            node.link.ask(&Request::Reload)
        };
        update(self, &self.nodes[0])?;
        self.on_hosts("updating the node list", &|setup, node| {
            update(setup, node)?;
            verify::reach(&setup.paths, node.member.address).map(|()| String::new())
        })
    }

    /// Runs `step` for all nodes but the first. A new node on which it fails is removed again.
    fn on_hosts(
        &mut self,
        label: &str,
        step: &(dyn Fn(&Setup, &Node) -> io::Result<String> + Sync),
    ) -> io::Result<()> {
        let hosts = self.nodes.split_off(1);
        let results = parallel(label, hosts.len(), &|at| step(self, &hosts[at]));
        for (node, result) in hosts.into_iter().zip(results) {
            match result {
                Ok(note) => {
                    show(&node.member, &note);
                    self.nodes.push(node);
                }
                Err(why) => {
                    self.report(&node.member.host, &why);
                    if self.scope == Scope::Temporary
                        || node.is_new() && node.link.ask(&Request::Remove).is_ok()
                    {
                        self.roster.remove(node.member.number);
                        self.roster.save()?;
                        show(&node.member, "removed");
                    }
                    self.failed.push(node);
                }
            }
        }
        Ok(())
    }

    /// Describes the processes whose connections are not encrypted, with their home nodes.
    fn unencrypted(&self) -> Vec<String> {
        let without_tls = self.nodes.iter().filter(|it| !it.link.facts.can_encrypt);
        let request = Request::Unencrypted(without_tls.map(|it| it.member.address).collect());
        let list = |at: usize| {
            let Node { member, link } = &self.nodes[at];
            let found = link.ask(&request);
            let found = found.unwrap_or_else(|why| format!("cannot check its jobs: {why}"));
            Vec::from_iter(
                found
                    .lines()
                    .map(|it| format!("{member}: {}", printable(it))),
            )
        };
        parallel("checking running jobs", self.nodes.len(), &list).concat()
    }

    /// Returns a note for the user.
    fn test_migration(&self, node: &Node) -> io::Result<String> {
        match verify::migration(&self.paths, node.member.address) {
            Ok(()) => Ok("a test process migrated there and back".into()),
            Err(why) => Err(io::Error::other(format!("migration failed: {why}"))),
        }
    }

    /// Tests a standing cluster, and tells the user how to use it.
    fn finish(&mut self) -> io::Result<bool> {
        let hosts: Vec<Member> = self.nodes[1..].iter().map(|it| it.member.clone()).collect();
        let migrate = |at: usize| self.test_migration(&self.nodes[at + 1]);
        let results = parallel("testing migration", hosts.len(), &migrate);
        for (member, result) in hosts.iter().zip(results) {
            match result {
                Ok(note) => show(member, &note),
                Err(why) => self.report(&member.host, &why),
            }
            if let Ok(Some(lack)) = verify::cpu_lack(&self.paths, member.address) {
                show(member, &lack.advice("mosrun --portable"));
            }
        }
        let healthy = verify::doctor(&self.paths)?;
        println!(
            "{}",
            encryption::summary(&self.facts(), &self.unencrypted())
        );
        match self.scope {
            Scope::System => println!("All users can use mosrun. For batch jobs, see mosbatch(1)."),
            _ => println!("{}", self.nodes[0].link.ask(&Request::LinkCommands)?),
        }
        println!("To spread a process pool or a build, add --workers, or use: mos up -- COMMAND");
        if Paths::from_env() != self.paths {
            println!(
                "Commands use another node by default. For this one: export MOSIX_ROOT=\"{}\"",
                self.paths.root().display()
            );
        }
        Ok(self.complete && healthy)
    }
}

fn show(member: &Member, note: &str) {
    if !note.is_empty() {
        println!("{member}: {note}");
    }
}

/// The address from which this machine reaches most hosts.
fn own_address(links: &[io::Result<Link>]) -> Option<Ipv4Addr> {
    let source = |link: &Link| socket::source_for(*link.facts.addresses.first()?).ok();
    let sources: Vec<Ipv4Addr> = links.iter().flatten().filter_map(source).collect();
    let uses = |address: &Ipv4Addr| sources.iter().filter(|it| *it == address).count();
    sources.iter().rev().copied().max_by_key(uses)
}
