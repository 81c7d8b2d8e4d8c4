//! Finds the running nodes of `mos up -- COMMAND` that belong to this user.
//!
//! Their directories depend on a `TMPDIR` that another terminal may not know, and can outlast them.
//! So they are found through their agents, each of which keeps its node's directory open.

use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::Path;

use super::{Paths, rejoin};
use crate::sys::{procfs, unix};

/// Begins the name of a node's directory.
pub(crate) const PREFIX: &str = "mos-up-";
/// The arguments of an agent, after the name of the program, begin with these.
pub(crate) const AGENT_ARGUMENTS: [&str; 3] = ["up", "--agent", "--temporary"];
pub(crate) const SLURM_JOB_ID: &str = "SLURM_JOB_ID";
/// Lists the symbolic links to a node's directory, one on each line.
const LINKS: &str = "up.links";
/// The number of characters of a command line that a list shows.
const COMMAND_WIDTH: usize = 100;

/// A running node of a temporary cluster.
pub(crate) struct Node {
    pub(crate) paths: Paths,
    /// The Slurm job in which it runs.
    pub(crate) job: Option<String>,
    /// The process that has started the agent: on node 1, that is `mos up`.
    starter: i32,
}

impl Node {
    /// Whether the cluster's command runs on this node.
    pub(crate) fn is_home(&self) -> bool {
        self.paths.etc().join(rejoin::HOSTS).exists()
    }

    /// `None` unless `pid` is the outer of the two processes of an agent.
    fn of_agent(pid: i32) -> Option<Node> {
        let is_own = fs::metadata(format!("/proc/{pid}")).ok()?.uid() == unix::euid();
        if !is_own || !is_agent(pid) || procfs::status(pid).ok()?.uid != unix::euid() {
            return None;
        }
        let starter = procfs::stat(pid).ok()?.ppid;
        // The pids that the node reports must be valid here.
        let namespace = |pid| procfs::namespace(pid, "pid").ok();
        if is_agent(starter) || namespace(pid) != namespace(std::process::id() as i32) {
            return None;
        }
        let mut open = procfs::fds(pid).ok()?.into_iter();
        let paths = open.find_map(|(fd, path)| {
            let paths = Paths::under(path);
            (paths.is_temporary() && is_own_directory(&paths, pid, fd)).then_some(paths)
        })?;
        let job = strings(pid, "environ").iter().find_map(|it| {
            let id = it.strip_prefix(SLURM_JOB_ID)?.strip_prefix('=')?;
            Some(id.to_owned())
        });
        paths.socket().exists().then_some(Node {
            paths,
            job,
            starter,
        })
    }
}

/// The setting that selects the node, and the command that has created it.
impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = strings(self.starter, "cmdline").into_iter().skip(1);
        let words = Vec::from_iter(words).join(" ");
        let words = words.replace(char::is_control, " ");
        let (root, pid) = (self.paths.root().display(), self.starter);
        write!(
            f,
            "MOSIX_ROOT={root}  # pid {pid}: mos {:.COMMAND_WIDTH$}",
            words.trim_end()
        )
    }
}

impl Paths {
    /// Whether this is a node of `mos up -- COMMAND`.
    pub(crate) fn is_temporary(&self) -> bool {
        let name = self.root().file_name().unwrap_or_default();
        name.as_encoded_bytes().starts_with(PREFIX.as_bytes())
    }

    /// Makes the pathname of a `former` temporary node lead to this one, unless it is still in use.
    /// Fails with `AlreadyExists` if it belongs to another user.
    pub(crate) fn link_from(&self, former: &Path) -> io::Result<()> {
        match former.symlink_metadata() {
            Ok(it) if it.uid() != unix::euid() => return Err(io::ErrorKind::AlreadyExists.into()),
            Ok(_) if former.exists() => return Ok(()),
            Ok(_) => fs::remove_file(former)?,
            Err(_) => {
                let parent = former.parent().unwrap_or(former);
                (fs::DirBuilder::new().recursive(true).mode(0o700)).create(parent)?;
            }
        }
        if self.is_temporary() {
            let list = self.root().join(LINKS);
            let mut list = fs::File::options().append(true).create(true).open(list)?;
            list.write_all(&[former.as_os_str().as_bytes(), b"\n"].concat())?;
        }
        symlink(fs::canonicalize(self.root())?, former)
    }

    /// Removes the directory of a temporary node, and the links to it.
    pub(crate) fn remove_temporary(&self) {
        let root = fs::canonicalize(self.root()).ok();
        let links = fs::read_to_string(self.root().join(LINKS)).unwrap_or_default();
        for link in links.lines().filter(|it| fs::read_link(it).ok() == root) {
            let _ = fs::remove_file(link);
        }
        let _ = fs::remove_dir_all(self.root());
    }
}

/// The user's nodes on this machine.
pub(crate) fn nodes() -> Vec<Node> {
    let pids = procfs::processes().into_iter().flatten();
    pids.filter_map(Node::of_agent).collect()
}

/// The user's clusters whose commands run on this machine. A Slurm job sees only its own.
pub(crate) fn homes() -> Vec<Node> {
    let job = std::env::var(SLURM_JOB_ID).ok();
    let mut nodes = nodes();
    nodes.retain(|it| it.is_home() && (job.is_none() || it.job == job));
    nodes
}

/// Tells the user how to select one of `homes`.
pub(crate) fn how_to_select(homes: &[Node]) -> String {
    let lines = homes.iter().map(|it| format!("\n  {it}"));
    format!(
        "to use a temporary cluster, put its setting before the command:{}",
        String::from_iter(lines)
    )
}

fn is_agent(pid: i32) -> bool {
    let words = strings(pid, "cmdline");
    (words.get(1..=AGENT_ARGUMENTS.len())).is_some_and(|it| it == AGENT_ARGUMENTS)
}

/// Whether the root of `paths` is the user's, and is what `pid` has open as `fd`. In another mount
/// namespace, the same pathname may refer to something else.
fn is_own_directory(paths: &Paths, pid: i32, fd: i32) -> bool {
    let open = fs::metadata(format!("/proc/{pid}/fd/{fd}"));
    let (Ok(open), Ok(named)) = (open, fs::symlink_metadata(paths.root())) else {
        return false;
    };
    named.is_dir()
        && named.uid() == unix::euid()
        && (named.dev(), named.ino()) == (open.dev(), open.ino())
}

/// The null-terminated strings in a file of `/proc/PID`.
fn strings(pid: i32, file: &str) -> Vec<String> {
    let bytes = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.split_terminator('\0').map(Into::into).collect()
}
