//! A personal node, as `mos up` creates it: where it is, and whom it serves.

use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::OnceLock;

use super::{Config, Member, Paths};
use crate::sys::unix;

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

impl Paths {
    /// The user's node on this machine, whether or not it exists. The host name separates machines
    /// that share a home. `XDG_STATE_HOME` is ignored, since ssh sessions often lack it.
    pub fn personal() -> Option<Paths> {
        let home = PathBuf::from(std::env::var_os("HOME")?);
        let root = home.join(".local/state/mos").join(host_name().ok()?);
        root.is_absolute().then(|| Paths::under(root))
    }

    /// The machine's node if it is configured, else the user's own if that is. Once a process has
    /// found a node, it keeps it.
    pub(super) fn default_node() -> Paths {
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
