//! A personal node, as `mos up` creates it: where it is, and whom it serves.

use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::node::read_mosip;
use super::{Config, Hosts, Member, Paths, UserView, read_table, temporary};
use crate::sys::unix;

const SLURM_ADVICE: &str = "; to watch a Slurm job, use \"mos --job ID ps\"";

/// This machine's host name, with characters replaced that do not suit a file name or a field.
///
/// # Errors
///
/// If `/proc` is not mounted.
pub fn host_name() -> io::Result<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
    Ok(match name.trim().trim_matches('.') {
        "" => "localhost".into(),
        name => name.replace(|c: char| !c.is_alphanumeric() && !"-.".contains(c), "_"),
    })
}

/// The names of the nodes of a cluster that `mos up` has created. Other clusters have none.
pub(crate) struct HostNames {
    hosts: Hosts,
    paths: Paths,
}

impl HostNames {
    pub(crate) fn of(paths: &Paths) -> HostNames {
        HostNames {
            hosts: Hosts::parse(&read_table(&paths.etc().join(Paths::UP_NAMES))),
            paths: paths.clone(),
        }
    }

    pub(crate) fn of_address(&self, node: Ipv4Addr) -> Option<String> {
        self.hosts.name(node)
    }

    pub(crate) fn of_number(&self, number: u32) -> Option<String> {
        let view = UserView::read(&self.paths.userview(), &self.hosts).ok()?;
        self.of_address(view.address(number)?)
    }
}

/// How messages refer to a node: by the name that was given to `mos up`, or else by its address.
/// This never waits for a name service.
pub(crate) fn host_label(node: Ipv4Addr) -> String {
    let name = HostNames::of(&Paths::from_env()).of_address(node);
    name.unwrap_or_else(|| node.to_string())
}

fn has_slurm() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join("scontrol").exists())
}

impl Paths {
    /// Holds a node's identity. Without this file, a configuration was not written by `mos up`.
    pub(crate) const UP_IDENTITY: &str = "up.node";
    /// The names that were given to `mos up`, in the format of `/etc/hosts`.
    pub(crate) const UP_NAMES: &str = "up.names";

    /// If `mos up` manages this node: what follows `mos up` or `mos down` in a suggested command.
    pub(crate) fn up_option(&self) -> Option<&'static str> {
        let option = if self.is_system() { " --system" } else { "" };
        self.etc()
            .join(Paths::UP_IDENTITY)
            .exists()
            .then_some(option)
    }

    /// Tells the user how to replace this node's mosd with the installed version.
    pub(crate) fn how_to_upgrade(&self) -> String {
        match self.up_option() {
            _ if self.is_temporary() => "start a new cluster with mos up".into(),
            Some(option) => format!("run \"mos up{option}\" on node 1"),
            None => "restart mosd".into(),
        }
    }

    /// Tells the user how to start this node's mosd.
    pub(crate) fn how_to_start(&self) -> String {
        match self.up_option() {
            Some(option) => format!("run mos up{option} on node 1"),
            None if self.secret().exists() => "start it with \"mosd\"".into(),
            None if self.is_temporary() => "the temporary cluster has ended".into(),
            None => match &temporary::homes()[..] {
                [] => format!(
                    "create a cluster with \"mos up HOST\", or configure the node and start it with \"mosd\"{}",
                    if has_slurm() { SLURM_ADVICE } else { "" }
                ),
                homes => temporary::how_to_select(homes),
            },
        }
    }

    /// The user's node on this machine, whether or not it exists. The host name separates machines
    /// that share a home. `XDG_STATE_HOME` is ignored, since ssh sessions often lack it.
    pub fn personal() -> Option<Paths> {
        let home = PathBuf::from(std::env::var_os("HOME")?);
        let nodes = Some(home.join(".local/state/mos")).filter(|it| it.is_absolute())?;
        let root = nodes.join(host_name().ok()?);
        let renamed = (!root.exists()).then(|| Paths::with_local_address(&nodes));
        Some(renamed.flatten().unwrap_or_else(|| Paths::under(root)))
    }

    /// Finds the node of a machine whose host name has changed.
    fn with_local_address(nodes: &Path) -> Option<Paths> {
        let entries = nodes.read_dir().ok()?.flatten();
        let local = unix::local_addresses().ok()?;
        entries.map(|it| Paths::under(it.path())).find(|node| {
            let mosip = read_mosip(&node.mosip()).ok().flatten();
            mosip.is_some_and(|(_, it)| match it.is_loopback() {
                // Every machine has that address, but only one can connect to the node's socket.
                true => UnixStream::connect(node.socket()).is_ok(),
                false => local.contains(&it),
            })
        })
    }

    /// Whether a node is configured or running here.
    pub(crate) fn has_node(&self) -> bool {
        self.secret().exists() || self.socket().exists()
    }

    /// The machine's node if it is configured, else the user's own if that is. Once a process has
    /// found a node, it keeps it.
    pub(crate) fn default_node() -> Paths {
        static FOUND: OnceLock<Paths> = OnceLock::new();
        if let Some(paths) = FOUND.get() {
            return paths.clone();
        }
        // sudo may keep another user's HOME.
        let is_own = |it: &Paths| {
            it.secret()
                .metadata()
                .is_ok_and(|it| it.uid() == unix::euid())
        };
        let system = Some(Paths::under("/")).filter(|it| it.secret().exists());
        match system.or_else(|| Paths::personal().filter(is_own)) {
            Some(paths) => FOUND.get_or_init(|| paths).clone(),
            None => Paths::under("/"),
        }
    }

    /// If this file exists, all users of the cluster are one person.
    pub fn single_user(&self) -> PathBuf {
        self.etc().join("single-user")
    }
}

impl Config {
    /// The local user who corresponds to user `uid` of node `from`.
    pub fn local_uid(&self, from: Ipv4Addr, uid: u32) -> u32 {
        if self.single_user && self.member(from) == Some(Member::Own) {
            unix::euid()
        } else {
            uid
        }
    }

    /// Whether local user `uid` may connect to other nodes, which apply [`Config::local_uid`].
    pub fn serves(&self, uid: u32) -> bool {
        !self.single_user || uid == 0 || uid == unix::euid()
    }
}
