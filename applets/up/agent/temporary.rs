//! A node that lasts only as long as its agent.
//!
//! The agent and its parent are both subreapers, so all processes of the node are their
//! descendants. If one of the two is killed, the other removes the node. If both are, the next
//! temporary node of the machine removes the directory.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::in_use;
use crate::applets::common::named;
use crate::applets::up::{job, slurm, verify};
use crate::applets::{cleanup, cluster};
use crate::config::links::{LinksConf, Route};
use crate::config::temporary::PREFIX;
use crate::config::{Paths, host_name, read_ports};
use crate::sys::unix::{self, Fork, SIGCHLD, SIGKILL, SIGSTOP, SIGTERM, SignalFd};
use crate::sys::{procfs, sharers, socket, tracked};

/// Tried after `TMPDIR`.
const PARENTS: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];
/// Exists once the directory has been locked, and holds the pid of the process that removes it.
const MARKER: &str = "up.temporary";
/// For the configuration and the log, in bytes.
const MIN_SPACE: u64 = 1 << 20;
/// For helpers that exit after the main process, such as Python's resource tracker.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const REAP_INTERVAL: Duration = Duration::from_secs(1);

/// Dropping this kills the node's processes and removes its files.
pub struct Node {
    pub paths: Paths,
    is_home: bool,
    /// Other commands also find the node by this fd; see [`crate::config::temporary`].
    _lock: File,
    _binary: File,
}

impl Node {
    /// Returns in a child process. The calling process exits after that child.
    pub fn create(is_home: bool) -> io::Result<Node> {
        let signals = SignalFd::new(&[&job::SIGNALS[..], &[SIGCHLD]].concat())?;
        unix::become_subreaper()?;
        let _binary = in_use::mark()?;
        let (root, _lock) = create_directory()?;
        let paths = Paths::under(root);
        let node = Node {
            paths,
            is_home,
            _lock,
            _binary,
        };
        if let Fork::Parent { child } = unix::fork()? {
            node.supervise(child, signals);
            std::process::exit(0);
        }
        unix::new_session()?;
        unix::become_subreaper()?;
        Ok(node)
    }

    fn supervise(self, agent: i32, mut signals: SignalFd) {
        while let Ok(None) = unix::reap(agent, false) {
            let _ = socket::wait_readable(&signals, Duration::from_secs(3600));
            // Slurm signals all processes. At home, the command may need time to save its work.
            if signals.take() == Some(SIGTERM) && !self.is_home {
                // SIGKILL may follow at once, and would leave only the files.
                let _ = fs::remove_dir_all(self.paths.cache());
                // While the job is running, the signal is only a warning.
                if !slurm::is_job_running() {
                    let _ = fs::remove_dir_all(self.paths.root());
                    return;
                }
            }
        }
    }

    /// Reaps orphans until stdin is readable. Returns false if this node or node 1, at `first`,
    /// ends instead. The input of a job step stays open after srun has been killed.
    pub fn await_request(&self, first: Option<Ipv4Addr>) -> bool {
        while let Ok(false) = socket::wait_readable(&io::stdin(), REAP_INTERVAL) {
            cleanup::reap_all();
            let has_children = unix::reap(-1, false).is_ok();
            if first.is_some_and(|it| !has_children || self.has_ended(it).unwrap_or(false)) {
                return false;
            }
        }
        true
    }

    /// Whether `node` is silent, and its machine refuses connections that it used to accept.
    fn has_ended(&self, node: Ipv4Addr) -> io::Result<bool> {
        let nodes = cluster::status(&mut verify::client(&self.paths)?)?.nodes;
        if nodes.iter().any(|it| it.address == node && it.alive) {
            return Ok(false);
        }
        let address = match LinksConf::read(&self.paths)?.routes.get(&node) {
            None => node.into(),
            Some(Route::Tcp(address)) => *address,
            Some(_) => return Ok(false),
        };
        let address = SocketAddr::new(address, read_ports(&self.paths.ports())?.tcp);
        let connected = TcpStream::connect_timeout(&address, REAP_INTERVAL);
        Ok(connected.is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.is_home {
            kill_jobs(&self.paths);
        }
        cleanup::kill_descendants();
        self.paths.remove_temporary();
    }
}

fn create_directory() -> io::Result<(PathBuf, File)> {
    // Machines may share the parent directory, but not their locks.
    let prefix = format!("{PREFIX}{}+", host_name()?);
    // The name is used without quoting in configuration files, PATH and ssh commands.
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@".contains(c);
    let chosen = std::env::var("TMPDIR").ok();
    let chosen = chosen.filter(|it| it.starts_with('/') && it.chars().all(is_plain));
    let mut errors = Vec::new();
    for parent in chosen.as_deref().into_iter().chain(PARENTS).map(Path::new) {
        remove_stale(parent, &prefix);
        let root = parent.join(format!("{prefix}{:012x}", unix::random_u64() >> 16));
        match create_locked(&root) {
            Ok(lock) => return Ok((root, lock)),
            Err(error) => errors.push(named(parent, error).to_string()),
        }
    }
    Err(io::Error::other(format!(
        "cannot create a directory for the node ({}); set TMPDIR",
        errors.join(", ")
    )))
}

fn create_locked(root: &Path) -> io::Result<File> {
    DirBuilder::new().mode(0o700).create(root)?;
    let lock = || {
        let directory = File::open(root)?;
        let space = rustix::fs::fstatvfs(&directory)?;
        if space.f_blocks > 0 && space.f_bavail.saturating_mul(space.f_frsize) < MIN_SPACE {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // Some network filesystems have no locks.
        if let Ok(true) = unix::try_lock(&directory) {
            fs::write(root.join(MARKER), format!("{}\n", std::process::id()))?;
        }
        Ok(directory)
    };
    lock().inspect_err(|_| drop(fs::remove_dir_all(root)))
}

fn remove_stale(parent: &Path, prefix: &str) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(prefix)
            && entry
                .metadata()
                .is_ok_and(|it| it.is_dir() && it.uid() == unix::euid())
            && entry.path().join(MARKER).exists()
            && let Ok(true) = File::open(entry.path()).and_then(|it| unix::try_lock(&it))
        {
            Paths::under(entry.path()).remove_temporary();
        }
    }
}

/// The processes whose home is this node. They are not descendants of the agent.
fn jobs(paths: &Paths) -> BTreeSet<i32> {
    let listed = verify::client(paths).and_then(|mut it| cluster::list(&mut it, true, false));
    let listed = BTreeSet::from_iter(listed.into_iter().flatten().map(|it| it.pid));
    // mosd may have exited, and does not list the programs of mosnative.
    let filters = |pid| procfs::status(pid).map_or(0, |it| it.filters);
    let own_filters = filters(std::process::id() as i32);
    let variable = format!("MOSIX_ROOT={}", paths.root().display());
    let is_unlisted_job = |pid: i32| {
        !sharers::is_of_other_user(pid.into())
            && filters(pid) > own_filters
            && procfs::comm(pid).is_ok_and(|name| !name.starts_with("mos-"))
            && fs::read(format!("/proc/{pid}/environ")).is_ok_and(|all| {
                all.split(|byte| *byte == 0)
                    .any(|it| it == variable.as_bytes())
            })
    };
    let all = procfs::processes().into_iter().flatten();
    all.filter(|pid| (listed.contains(pid) || is_unlisted_job(*pid)) && tracked::alive(*pid))
        .collect()
}

/// Waits briefly for the node's jobs to exit, and names the processes that remain.
pub fn await_jobs(paths: &Paths) -> String {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    let mut remaining = jobs(paths);
    while !remaining.is_empty() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
        remaining = jobs(paths);
    }
    let name = |pid| Some(format!("{pid} ({})", procfs::comm(pid).ok()?));
    Vec::from_iter(remaining.into_iter().filter_map(name)).join(", ")
}

fn kill_jobs(paths: &Paths) {
    let _ = verify::wait_until(&mut || {
        let pids = jobs(paths);
        // A stopped process cannot react to the end of another.
        for signal in [SIGSTOP, SIGKILL] {
            pids.iter().for_each(|pid| drop(unix::kill(*pid, signal)));
        }
        Ok(pids.is_empty())
    });
}
