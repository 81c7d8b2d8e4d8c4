//! Sets up node 1 of a cluster that machines join, and runs a command on it.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use super::relay::client::Login;
use super::{maps, script};
use crate::allocations::file::JoinFile;
use crate::allocations::listener::Listener;
use crate::allocations::manager::{self, Access, Event, FirstNode, Lack, Manager, Submitter};
use crate::allocations::members::Members;
use crate::allocations::messages::Slot;
use crate::applets::checkpoint::series::Mosd;
use crate::applets::common::named;
use crate::applets::up::interface::Interfaces;
use crate::applets::up::link::Link;
use crate::applets::up::ports::{self, Port};
use crate::applets::up::protocol::{Facts, Files, Request};
use crate::applets::up::roster::{FIRST, Roster};
use crate::applets::up::saving::Saving;
use crate::applets::up::verify::{self, CpuLack};
use crate::applets::up::{Scope, is_program, job, job_options};
use crate::config::links::Route;
use crate::config::{Paths, Ports, Secret, joining, rejoin};
use crate::sys::socket;
use crate::sys::unix::{self, SIGCHLD, SignalFd};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A test can fail because another node joins, which restarts gossip.
const TEST_ATTEMPTS: usize = 4;

pub struct Options {
    pub sbatch: Option<Vec<String>>,
    pub via: Option<String>,
    pub file: Option<PathBuf>,
    pub port: Option<u16>,
    pub interfaces: Option<Interfaces>,
    pub manager: manager::Options,
}

/// The running manager. Dropping this ends all jobs.
pub struct Home {
    pub paths: Paths,
    events: Sender<Event>,
    started: Receiver<io::Result<()>>,
    manager: Option<JoinHandle<()>>,
}

/// The files that all nodes have in common.
pub fn settings(file: &JoinFile) -> Files {
    let (tcp, udp) = (file.port, file.port);
    vec![
        ("secret".into(), file.secret_line()),
        ("ports".into(), Port::Fixed(Ports { tcp, udp }).text()),
        ("encryption".into(), "required\n".into()),
        (rejoin::DISABLED.into(), String::new()),
        (joining::FILE.into(), "0\n".into()),
    ]
}

pub fn run_job(mut options: Options, request: &job_options::Request) -> io::Result<ExitStatus> {
    job::leave_job()?;
    // The user would otherwise learn this after the wait in the queue.
    if let Some(program) = request.program.as_ref().map(|it| it.to_string_lossy())
        && !program.starts_with('-')
        && !is_program(&program)
    {
        return Err(io::Error::other(format!("{program}: command not found")));
    }
    let job = request.prepare(Mosd::New)?;
    options.manager.is_portable = job.is_portable;
    if let Some(saving) = job.saving.as_ref().map(Arc::downgrade) {
        let stop = |it: Arc<Saving>| it.stop("the CPU hours are used up");
        options.manager.save_job = Some(Box::new(move || saving.upgrade().map_or((), stop)));
    }
    let login = options.via.as_deref().map(Login::open).transpose()?;
    // Threads and Slurm's commands inherit the mask, so Ctrl-C cannot lose the ID of a new job.
    let mut signals = job::block_signals()?;
    let home = Home::start(Link::local(Scope::Temporary)?, login, options)?;
    let status = match home.await_start(&mut signals)? {
        Some(signal) => Ok(ExitStatus::from_raw(signal)),
        None => job::execute(&home.paths, &job, signals, || {}),
    };
    drop(home);
    job.saving.iter().for_each(|it| it.on_exit(&status));
    status
}

/// Ports that node 1's mosd can use, at least one.
pub fn free_ports(agent: &Link, wanted: Option<u16>) -> io::Result<Vec<u16>> {
    let check = |_| {
        let port = wanted.unwrap_or_else(ports::random);
        (agent.ask(&Request::CheckPort(joining::HOME, port))).map(|_| port)
    };
    let (free, used): (Vec<_>, _) = (0..ports::ATTEMPTS).map(check).partition(Result::is_ok);
    Result::from_iter(if free.is_empty() { used } else { free })
}

/// Where a machine listens. A wildcard would conflict with the cluster's loopback addresses.
pub fn addresses(facts: &mut Facts, interfaces: Option<&Interfaces>) -> io::Result<Vec<IpAddr>> {
    interfaces.map_or(Ok(()), |it| it.restrict(facts))?;
    let mut addresses = facts.addresses.clone();
    addresses.extend(addresses.is_empty().then_some(Ipv4Addr::LOCALHOST));
    Ok(addresses.into_iter().map(Into::into).collect())
}

/// Binds one of the `ports` on all `addresses`.
pub fn listen(addresses: &[IpAddr], ports: &[u16]) -> io::Result<(u16, Vec<TcpListener>)> {
    let bind = |port: u16| {
        let bind = |address: &IpAddr| {
            TcpListener::bind((*address, port)).map_err(|why| {
                io::Error::other(format!("cannot listen on {address}:{port}: {why}"))
            })
        };
        Ok((port, addresses.iter().map(bind).collect::<io::Result<_>>()?))
    };
    let mut result = Err(io::ErrorKind::AddrInUse.into());
    for port in ports {
        result = result.or_else(|_| bind(*port));
    }
    result
}

/// The default is in the home directory, which compute nodes usually share.
pub fn file_path(chosen: Option<PathBuf>) -> io::Result<PathBuf> {
    if let Some(path) = chosen {
        return std::path::absolute(path);
    }
    let home = std::env::var_os("HOME").map(PathBuf::from);
    let home =
        home.ok_or_else(|| io::Error::other("HOME is not set; name a file with --listen"))?;
    let directory = home.join(".cache/mos");
    fs::create_dir_all(&directory).map_err(|error| named(&directory, error))?;
    Ok(directory.join(format!("join-{:012x}", unix::random_u64() >> 16)))
}

pub fn install(agent: &Link, file: &JoinFile) -> io::Result<()> {
    let mut roster = Roster::load(&agent.facts.paths(), false)?;
    let members = Members::new(agent.facts.hostname.clone());
    let maps = maps::files(&mut roster, members.slots(), FIRST, None);
    agent.ask(&Request::Claim(roster.identity(FIRST)))?;
    // The stored list never gets the other nodes, since `mos down` cannot log in to them.
    roster.save()?;
    agent.ask(&Request::Create(settings(file)))?;
    agent.ask(&Request::Update(maps))?;
    agent.ask(&Request::Start).map(drop)
}

fn local_access(agent: &mut Link, options: &Options, events: Sender<Event>) -> io::Result<Access> {
    let addresses = addresses(&mut agent.facts, options.interfaces.as_ref())?;
    let (port, sockets) = listen(&addresses, &free_ports(agent, options.port)?)?;
    let file = JoinFile {
        addresses,
        port,
        home_timeout: options.manager.home_timeout,
        is_relayed: false,
        secret: Secret::generate(),
    };
    let written = file.write(&file_path(options.file.clone())?)?;
    install(agent, &file)?;
    let listener = Listener {
        paths: agent.facts.paths(),
        secret: file.secret,
        events,
    };
    listener.start(sockets)?;
    let prepared = script::prepare(&written.0, file.home_timeout, options.sbatch.clone())?;
    if let Some(warning) = prepared.warning() {
        eprintln!("mos up: warning: {warning}");
    }
    Ok(Access {
        join_command: script::join_command(&std::env::current_exe()?, &written.0),
        submitter: prepared.request.map(Submitter::Local),
        directory: Some(prepared.directory),
        file: Some(written),
        relay: None,
    })
}

/// Node 1, as its agent manages it.
struct Installed {
    agent: Link,
    roster: Roster,
}

impl FirstNode for Installed {
    fn write_maps(&mut self, slots: &[Slot], hub: Option<(Ipv4Addr, Route)>) -> io::Result<()> {
        let files = maps::files(&mut self.roster, slots, FIRST, hub);
        self.agent.ask(&Request::Update(files))?;
        self.agent.ask(&Request::Reload).map(drop)
    }

    fn start_mosd(&self) -> io::Result<()> {
        self.agent.ask(&Request::Start).map(drop)
    }

    fn await_jobs(&self) {
        job::await_jobs(&self.agent);
    }
}

fn test(paths: &Paths, node: Ipv4Addr, option: &str) -> io::Result<Option<Lack>> {
    let migrate = || verify::reach(paths, node).and_then(|()| verify::migration(paths, node));
    (1..TEST_ATTEMPTS).fold(migrate(), |result, _| result.or_else(|_| migrate()))?;
    Ok(verify::cpu_lack(paths, node)?.map(|lack| Lack {
        is_basic: lack == CpuLack::Baseline,
        advice: lack.advice(option),
    }))
}

impl Home {
    /// Installs node 1 through its agent, and starts the threads.
    pub fn start(mut agent: Link, login: Option<Login>, options: Options) -> io::Result<Home> {
        agent.ask(&Request::Check)?;
        crate::applets::up::limits::watch_processes()?;
        let ((events, received), (notify, started)) = (mpsc::channel(), mpsc::channel());
        let access = match login {
            Some(login) => login.start(&agent, &options, events.clone())?,
            None => local_access(&mut agent, &options, events.clone())?,
        };
        let paths = agent.facts.paths();
        let cluster = manager::Cluster {
            paths: paths.clone(),
            hostname: agent.facts.hostname.clone(),
            first: Box::new(Installed {
                roster: Roster::load(&paths, false)?,
                agent,
            }),
            test,
            access,
        };
        let manager = Manager::new(options.manager, cluster, events.clone(), notify)?;
        let manager = std::thread::Builder::new().spawn(move || manager.run(&received))?;
        Ok(Home {
            paths,
            events,
            started,
            manager: Some(manager),
        })
    }

    /// Waits until the cluster can be used, or returns the signal that arrives first.
    pub fn await_start(&self, signals: &mut SignalFd) -> io::Result<Option<i32>> {
        loop {
            if let Some(signal) = std::iter::from_fn(|| signals.take()).find(|it| *it != SIGCHLD) {
                return Ok(Some(signal));
            }
            if let Ok(result) = self.started.try_recv() {
                return result.map(|()| None);
            }
            let _ = socket::wait_readable(signals, POLL_INTERVAL);
        }
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = self.events.send(Event::Stop);
        let _ = self.manager.take().map(JoinHandle::join);
    }
}
