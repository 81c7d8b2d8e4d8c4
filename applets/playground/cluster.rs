//! The nodes of a playground: their addresses, files and daemons.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::config::{Paths, Secret};
use crate::home::habits;
use crate::sys::unix::{self, AbstractListener, SIGKILL, SignalMask, random_u64};
use crate::sys::{affinity, spawn};
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ToMosd};

use super::options::Options;
use super::{cpus, speeds};
use crate::applets::install;

/// What the names of playgrounds' directories begin with.
const PREFIX: &str = "mos-playground-";
/// How long the nodes may take until all know each other.
const START_WAIT: Duration = Duration::from_secs(20);

/// Nodes 127.x.y.1 to 127.x.y.N.
pub struct Cluster {
    dir: PathBuf,
    /// The directory was ours to make, and is ours to remove.
    made: bool,
    nodes: u32,
    balance: bool,
    cpus: Vec<Vec<usize>>,
    speeds: Vec<u32>,
    memory: Vec<u32>,
    /// Whoever has this has the block of addresses.
    _claim: AbstractListener,
}

impl Cluster {
    /// Gives a command the environment in which every command of mos talks to node 1.
    pub fn lead(&self, command: &mut Command) {
        let old = std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into());
        let dirs = std::iter::once(self.bin()).chain(std::env::split_paths(&old));
        if let Ok(path) = std::env::join_paths(dirs) {
            command.env("PATH", path);
        }
        command
            .env("MOSIX_ROOT", self.root(1))
            .env(habits::VARIABLE, self.dir().join("programs"))
            .env("MOS_PLAYGROUND", self.dir());
    }

    /// Claims addresses and writes the files of all nodes.
    ///
    /// # Errors
    ///
    /// When the directory cannot be used, or no addresses are to be had.
    pub fn prepare(options: &Options) -> io::Result<Cluster> {
        let (claim, block, port) = claim(options.nodes)?;
        let (dir, made) = match &options.dir {
            Some(dir) => make_dir(dir)?,
            None => (make_own_dir(options.keep)?, true),
        };
        let cluster = Cluster {
            dir,
            made,
            nodes: options.nodes,
            balance: options.balance,
            cpus: options.cpus.clone(),
            speeds: options.speeds.clone(),
            memory: options.memory.clone(),
            _claim: claim,
        };
        // What the command's new files are like is not for the playground to say.
        let mask = unix::umask(0o022);
        let written = cluster.write(block, port);
        unix::umask(mask);
        match written {
            Ok(()) => Ok(cluster),
            Err(error) => {
                cluster.remove();
                Err(error)
            }
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn nodes(&self) -> u32 {
        self.nodes
    }

    /// The directory of links to all commands.
    pub fn bin(&self) -> PathBuf {
        self.dir.join("bin")
    }

    /// The root directory of a node.
    pub fn root(&self, node: u32) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    fn write(&self, block: [u8; 2], port: u16) -> io::Result<()> {
        std::fs::create_dir(self.bin())?;
        install::links(&std::env::current_exe()?, &self.bin())?;
        let secret = [Secret::generate().0, vec![b'\n']].concat();
        let first = Ipv4Addr::new(127, block[0], block[1], 1);
        for node in 1..=self.nodes {
            let paths = Paths::under(self.root(node));
            DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(paths.var())?;
            std::fs::write(paths.map(), format!("{first} {} p\n", self.nodes))?;
            std::fs::write(paths.userview(), format!("1 {first} {}\n", self.nodes))?;
            std::fs::write(
                paths.mosip(),
                format!("{}\n", Ipv4Addr::new(127, block[0], block[1], node as u8)),
            )?;
            let freeze = self.root(node).join("freeze");
            std::fs::create_dir(&freeze)?;
            std::fs::write(paths.freeze(), format!("{}\n", freeze.display()))?;
            std::fs::write(paths.ports(), format!("tcp {port}\nudp {port}\n"))?;
            std::fs::write(paths.batch(), "accept yes\nroot yes\n")?;
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(paths.secret())?;
            file.write_all(&secret)?;
            if let Ok(setting) = std::env::var("MOS_PLAYGROUND_ENCRYPTION") {
                std::fs::write(paths.encryption(), setting + "\n")?;
            }
            if let Some(set) = self.cpus_of(node) {
                cpus::write(&self.root(node), set)?;
            }
            if let Some(percent) = turn(&self.speeds, node) {
                let name = format!("mos-playground-{first}-{node}");
                speeds::hold(&self.root(node), &name, *percent)?;
            }
        }
        Ok(())
    }

    /// The CPUs of a node, if it has some of its own.
    fn cpus_of(&self, node: u32) -> Option<&[usize]> {
        turn(&self.cpus, node).map(Vec::as_slice)
    }

    /// How the daemon of a node shares this machine with the others.
    fn daemon_options(&self, node: u32) -> Vec<String> {
        let mut options = Vec::new();
        if !self.balance {
            options.push("--no-balance".into());
        }
        let own = match self.cpus_of(node) {
            Some(cpus) => cpus.len(),
            None if !self.speeds.is_empty() => 1,
            None => {
                let all = affinity::allowed().map_or(1, |cpus| cpus.len());
                (all / self.nodes as usize).max(1)
            }
        };
        options.extend(["--cpus".into(), own.to_string()]);
        if let Some(megabytes) = turn(&self.memory, node) {
            options.extend(["--memory".into(), megabytes.to_string()]);
        }
        options
    }

    /// Starts the daemons of all nodes and waits until all know each other.
    ///
    /// # Errors
    ///
    /// Names the node that does not come up and what its daemon says.
    pub fn start(&self) -> io::Result<()> {
        for node in 1..=self.nodes {
            let log = File::create(Paths::under(self.root(node)).log())?;
            let mut command = Command::new("/proc/self/exe");
            command
                .arg0("mosd")
                .arg("-f")
                .args(self.daemon_options(node))
                .env("MOSIX_ROOT", self.root(node));
            command
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log);
            spawn::in_new_session(&mut command);
            spawn::with_signal_mask(&mut command, SignalMask::empty());
            spawn::dies_with_us(&mut command, SIGKILL);
            // Children are reaped by whoever runs the session.
            let child = command.spawn()?;
            if let Some(set) = self.cpus_of(node) {
                affinity::pin(child.id() as i32, set)?;
            }
            speeds::enter(&self.root(node), child.id())?;
        }
        let until = Instant::now() + START_WAIT;
        for node in 1..=self.nodes {
            while !self.knows_all(node) {
                if Instant::now() > until || self.has_failed(node) {
                    let log = std::fs::read_to_string(Paths::under(self.root(node)).log())
                        .unwrap_or_default();
                    let last = log.lines().last().unwrap_or("its log is empty");
                    return Err(io::Error::other(format!(
                        "node {node} failed to start: {last}"
                    )));
                }
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        Ok(())
    }

    fn knows_all(&self, node: u32) -> bool {
        let asked = Client::connect(&Paths::under(self.root(node))).and_then(|mut client| {
            client.set_timeout(Some(Duration::from_secs(1)))?;
            client.ask(&ToMosd::Status)
        });
        matches!(asked, Ok(FromMosd::Status { nodes, .. }) if nodes.iter().all(|info| info.alive))
    }

    /// Its daemon has said that it gives up.
    fn has_failed(&self, node: u32) -> bool {
        let log = std::fs::read_to_string(Paths::under(self.root(node)).log()).unwrap_or_default();
        log.lines().any(|line| line.starts_with("mosd: "))
    }

    /// Nodes are not held to anything any more.
    pub fn release(&self) {
        release_below(&self.dir);
    }

    /// Removes all files.
    pub fn remove(&self) {
        self.release();
        let result = if self.made {
            std::fs::remove_dir_all(&self.dir)
        } else {
            let entries = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
            entries
                .map(|entry| entry.path())
                .try_for_each(std::fs::remove_dir_all)
        };
        if let Err(error) = result
            && error.kind() != io::ErrorKind::NotFound
        {
            eprintln!("playground: cannot remove {}: {error}", self.dir.display());
        }
    }
}

/// What is given to the nodes in turn.
fn turn<T>(given: &[T], node: u32) -> Option<&T> {
    given.get((node - 1) as usize % given.len().max(1))
}

/// Takes a block of addresses that no other playground has, and a port that is free on all of them.
fn claim(nodes: u32) -> io::Result<(AbstractListener, [u8; 2], u16)> {
    let mut last = io::Error::other("no addresses");
    for _ in 0..100 {
        let random = random_u64().to_le_bytes();
        // 127.0.y.z is left to others.
        let block = [random[0].max(1), random[1]];
        let port = 20_000 + u16::from_le_bytes([random[2], random[3]]) % 10_000;
        let name = format!("mos-playground-127.{}.{}", block[0], block[1]);
        let claimed = AbstractListener::bind(&name).and_then(|claim| {
            for node in 1..=nodes {
                let address = (Ipv4Addr::new(127, block[0], block[1], node as u8), port);
                TcpListener::bind(address)?;
                UdpSocket::bind(address)?;
            }
            Ok(claim)
        });
        match claimed {
            Ok(claim) => return Ok((claim, block, port)),
            Err(error) => last = error,
        }
    }
    Err(io::Error::new(
        last.kind(),
        format!("cannot use addresses 127.x.y.z: {last}"),
    ))
}

/// Nodes whose roots are in this directory are not held any more, nor are those of playgrounds inside: their own processes may have been
/// killed with all others.
fn release_below(dir: &Path) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()) {
        let name = path.file_name().and_then(|name| name.to_str());
        match name.unwrap_or_default() {
            name if name.starts_with("node-") => speeds::release(&path),
            name if name.starts_with(PREFIX) => release_below(&path),
            _ => {}
        }
    }
}

/// Into a playground may look whom its nodes serve: with root's, all users.
fn create_dir(dir: &Path) -> io::Result<()> {
    let mode = if unix::euid() == 0 { 0o755 } else { 0o700 };
    DirBuilder::new().mode(mode).create(dir)?;
    std::fs::set_permissions(dir, Permissions::from_mode(mode))
}

/// A new directory for the nodes' files: in that of the playground around this one, if there is one, so that they end together. Files that
/// are to be kept are elsewhere.
fn make_own_dir(keep: bool) -> io::Result<PathBuf> {
    let around = std::env::var_os("MOS_PLAYGROUND").map(PathBuf::from);
    let around = around.filter(|dir| !keep && dir.is_dir());
    let parent = around.unwrap_or_else(std::env::temp_dir);
    let dir = parent.join(format!("{PREFIX}{:016x}", random_u64()));
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", dir.display()));
    create_dir(&dir).map_err(named)?;
    Ok(dir)
}

/// The directory for the nodes' files that the user wants, and whether it is new.
fn make_dir(wanted: &Path) -> io::Result<(PathBuf, bool)> {
    let dir = std::path::absolute(wanted)?;
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", dir.display()));
    match create_dir(&dir) {
        Ok(()) => Ok((dir, true)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if std::fs::read_dir(&dir).map_err(named)?.next().is_some() {
                return Err(io::Error::other(format!("{} is not empty", dir.display())));
            }
            Ok((dir, false))
        }
        Err(error) => Err(named(error)),
    }
}

/// Has this process, and what it starts, run where the node with this root does.
pub fn enter(root: &Path) -> std::io::Result<()> {
    cpus::enter(root)?;
    speeds::enter(root, 0)
}
