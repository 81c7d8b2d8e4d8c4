//! The agent: installs and removes the node of one machine, on requests from stdin.

mod commands;
mod daemon;
mod drain;
mod in_use;
mod logind;
mod manifest;
mod memory;
mod network;
mod settings;
pub(super) mod temporary;
mod unencrypted;

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use crate::config::cpu_limit::CpuLimit;
use crate::config::{Paths, joining, read_text};
use crate::sys::abilities::{self, Presence};
use crate::sys::{ktls, process, process_limit, unix};
use crate::wire::frame::{read_frame, to_frame};

use super::protocol::{Facts, LIMIT, Reply, Request, Resources, Response};
use super::{Scope, limits, roster, verify};
use crate::applets::common::named;
use daemon::Daemon;
use drain::Drain;
use manifest::Manifest;

const IDENTITY: &str = Paths::UP_IDENTITY;

struct Agent {
    scope: Scope,
    paths: Paths,
    /// The node's directory has an identity, which the command has seen or assigned.
    claimed: bool,
    /// See [`Request::Force`].
    force: bool,
    /// Set in a Slurm job.
    resources: Option<Resources>,
    /// The address of node 1, once this host has reached it.
    first: Option<Ipv4Addr>,
    manifest: Manifest,
    /// To be removed on exit, when agents that share the home directory have finished too.
    garbage: Vec<PathBuf>,
}

/// `is_home`: the command runs on this machine.
pub fn serve(scope: Scope, is_home: bool) -> io::Result<()> {
    // mosd must not keep the caller's pipes open. `Request::Check` reports a kernel without this.
    let _ = process::close_range(3, u32::MAX);
    unix::umask(0o022);
    let mut node = None;
    let paths = match scope {
        Scope::Temporary => {
            temporary::Node::create(is_home).map(|it| node.insert(it).paths.clone())
        }
        _ => scope.paths(),
    };
    let opened = paths.and_then(|paths| Agent::open(scope, paths));
    let greeting = opened.as_ref().map(|(_, facts)| facts);
    send(&greeting.map_err(process_limit::explain))?;
    let (mut agent, _) = opened?;
    while let Ok(request) = read_frame(&mut io::stdin(), LIMIT) {
        let reply: Reply = agent.handle(request).map_err(process_limit::explain);
        if send(&Response::Done(reply)).is_err() {
            break;
        }
        let first = agent.first.filter(|_| agent.resources.is_some());
        if node.as_ref().is_some_and(|it| !it.await_request(first)) {
            break;
        }
    }
    let mut unused = agent.garbage.iter().filter(|it| !in_use::is_marked(it));
    unused.try_for_each(|path| manifest::remove(path))
}

fn send(message: &impl serde::Serialize) -> io::Result<()> {
    io::stdout().write_all(&to_frame(message))?;
    io::stdout().flush()
}

/// Tells the user what delays the current request. Fails if the command has exited.
fn waiting_for(what: &str) -> io::Result<()> {
    send(&Response::Waiting(what.into()))
}

impl Agent {
    fn open(scope: Scope, paths: Paths) -> io::Result<(Agent, Facts)> {
        let facts = Facts {
            hostname: crate::config::host_name()?,
            root: paths.root().as_os_str().as_encoded_bytes().into(),
            addresses: addresses()?,
            interfaces: unix::interface_addresses()?,
            identity: read_text(&paths.etc().join(IDENTITY))?.map(|text| text.trim().into()),
            program: commands::for_login(scope, &paths)?,
            server: network::server_address(),
            machine: network::machine_id(),
            carrier_command: network::carrier_command(scope, &paths),
            can_encrypt: ktls::available(),
            encryption: settings::encryption(&paths),
            daemon: Daemon::new(scope, &paths).state(),
        };
        let agent = Agent {
            scope,
            claimed: facts.identity.is_some(),
            force: false,
            resources: None,
            first: None,
            manifest: Manifest::load(&paths)?,
            paths,
            garbage: Vec::new(),
        };
        Ok((agent, facts))
    }

    fn handle(&mut self, request: Request) -> io::Result<String> {
        let (paths, manifest) = (&self.paths, &mut self.manifest);
        let daemon = Daemon::new(self.scope, paths);
        let drain = Drain::new(self.scope, paths, self.force);
        let is_temporary = self.scope == Scope::Temporary;
        match request {
            // Other commands may be using the cached binary.
            Request::AdoptBinary if is_temporary => {}
            // The node is removed when the agent exits.
            Request::Remove if is_temporary => {}
            Request::Start if is_temporary => {
                let bin = commands::install(self.scope, paths, manifest)?;
                daemon.start_temporary(&bin, self.resources)?;
            }
            Request::Limit(resources) => self.resources = Some(resources),
            Request::AwaitJobs => return Ok(temporary::await_jobs(paths)),
            Request::Force => self.force = true,
            Request::CheckPort(address, port) => daemon.check_port(address, port)?,
            Request::CheckIdle => drain.check_idle()?,
            Request::Check => self.check()?,
            Request::Claim(identity) => self.claim(&identity)?,
            Request::AdoptBinary if self.claimed => {
                cached_binary()?
                    .iter()
                    .rev()
                    .try_for_each(|path| manifest.add(path))?;
            }
            Request::AdoptBinary => self.garbage = cached_binary()?,
            Request::Recall | Request::Remove if !self.claimed => {}
            _ if !self.claimed => return Err(io::Error::other("mos up has not set up this node")),
            Request::Create(files) => {
                settings::create(self.scope, paths, manifest, files)?;
                if joining::planned_cpus(paths).is_some() {
                    CpuLimit::own().save_for_login_node(paths)?;
                }
            }
            Request::Update(files) => settings::update(paths, manifest, &files)?,
            Request::SetPort(port) => daemon.set_port(port)?,
            Request::Start if daemon.is_current()? => {
                return daemon.turn_on().map(|()| "running".into());
            }
            Request::Start => {
                return daemon.start(&commands::install(self.scope, paths, manifest)?);
            }
            Request::Stop => daemon.kill()?,
            Request::Reload => daemon.reload()?,
            Request::LinkCommands => return commands::link_into_path(paths),
            Request::Listen => network::listen(paths, manifest, &daemon)?,
            Request::Probe(targets) => return network::probe(paths, &targets),
            Request::Route(routes) => network::set_routes(paths, manifest, &daemon, routes)?,
            Request::Reach(node) => {
                verify::reach(paths, node)?;
                self.first = Some(node);
            }
            Request::Unencrypted(nodes) => return unencrypted::processes(paths, &nodes),
            Request::Peaks => return memory::guest_peaks(paths),
            Request::CheckMemory(peaks, nodes) => {
                let note = memory::shortage(paths, &peaks, &nodes)?;
                if self.force && !note.is_empty() {
                    memory::order_home(paths, &peaks)?;
                }
                return Ok(note);
            }
            Request::Recall => {
                // Processes outlive mosd, and only a new one can bring them home.
                if daemon.has_run() && !daemon.responds()? {
                    daemon.kill()?;
                    let bin = commands::install(self.scope, paths, manifest);
                    if let Err(why) = bin.and_then(|bin| daemon.start(&bin)) {
                        return drain.without_daemon(&why);
                    }
                }
                drain.recall()?;
            }
            Request::Remove => {
                let note = drain.turn_off()?;
                daemon.shut_down()?;
                // Without lingering, logind would kill the jobs that mosd has started.
                if drain.helpers(&["mos-relay", "mos-warden"])?.is_empty() {
                    logind::restore(paths);
                }
                let mut notes = self.remove()?;
                notes.extend((!note.is_empty()).then_some(note));
                return Ok(notes.join("; "));
            }
        }
        Ok(String::new())
    }

    fn check(&self) -> io::Result<()> {
        if let Some(missing) = abilities::all()
            .iter()
            .find(|it| it.state == Presence::Needed)
        {
            return Err(io::Error::other(format!(
                "{}: {}: {}; {}",
                missing.name, missing.found, missing.without, missing.how
            )));
        }
        if !self.claimed {
            limits::check_processes()?;
        }
        settings::check(&self.paths, self.claimed)
    }

    fn claim(&mut self, identity: &str) -> io::Result<()> {
        if self.claimed {
            return Ok(());
        }
        let (root, etc) = (self.paths.root(), self.paths.etc());
        let new: Vec<_> = etc.ancestors().take_while(|dir| !dir.exists()).collect();
        fs::create_dir_all(&etc).map_err(|error| named(&etc, error))?;
        if self.scope == Scope::Temporary {
            // Without an identity, mosd does not restart hosts, and no message suggests `mos up`.
            self.claimed = true;
            return Ok(());
        }
        if self.scope == Scope::Personal {
            if fs::metadata(root)?.uid() != unix::euid() {
                return Err(named(root, io::Error::other("belongs to another user")));
            }
            fs::set_permissions(root, Permissions::from_mode(0o700))?;
        }
        let path = etc.join(IDENTITY);
        let mut file = File::create_new(&path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => io::Error::other(format!(
                "another node uses {}; hosts that share a home need different host names",
                etc.display()
            )),
            _ => named(&path, error),
        })?;
        self.claimed = true;
        writeln!(file, "{identity}").map_err(|error| named(&path, error))?;
        new.iter().rev().try_for_each(|dir| self.manifest.add(dir))
    }

    /// Returns a note for each file that is kept.
    fn remove(&mut self) -> io::Result<Vec<String>> {
        manifest::remove_tree(&self.paths.cache())?;
        manifest::remove_tree(&self.paths.var())?;
        let (own, mut notes) = (std::env::current_exe()?, Vec::new());
        for path in self.manifest.newest_first() {
            if in_use::is_marked(path) {
                let path = path.display();
                notes.push(format!("{path} is kept: a temporary cluster is using it"));
            } else if path.is_dir() || *path == own {
                self.garbage.push(path.clone());
            } else {
                manifest::remove(path)?;
            }
        }
        for name in [roster::FILE, manifest::FILE, IDENTITY] {
            manifest::remove(&self.paths.etc().join(name))?;
        }
        if self.scope == Scope::Personal {
            commands::unlink_from_path(&self.paths)?;
            self.garbage.extend(commands::stray_binaries());
            // With a shared home, the agent that created the parent may not be the last to exit.
            self.garbage
                .extend(self.paths.root().ancestors().take(2).map(PathBuf::from));
        }
        self.claimed = false;
        let mut dirs = self.garbage.iter().filter(|path| path.is_dir());
        dirs.try_for_each(|dir| manifest::remove(dir))?;
        Ok(notes)
    }
}

pub fn addresses() -> io::Result<Vec<Ipv4Addr>> {
    let mut addresses = unix::local_addresses()?;
    addresses.retain(|address| !address.is_loopback());
    let server = network::server_address();
    if let Some(at) = addresses.iter().position(|it| server == Some((*it).into())) {
        addresses.swap(0, at);
    }
    Ok(addresses)
}

/// This binary in the cache of [`crate::ssh`], followed by the cache's directories.
fn cached_binary() -> io::Result<Vec<PathBuf>> {
    let binary = std::env::current_exe()?;
    let in_home = binary.parent().is_some_and(|dir| dir.ends_with("mos/bin"));
    let count = if in_home { 3 } else { 2 };
    Ok(binary.ancestors().take(count).map(PathBuf::from).collect())
}
