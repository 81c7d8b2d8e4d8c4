//! What mosd, wardens and `mos up` share in order to restart the hosts of a personal cluster.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use super::Paths;

/// In `etc`: the list of hosts, which only node 1 has.
pub(crate) const HOSTS: &str = "up.hosts";
/// In `etc`: exists after `mos up --rejoin=no`.
pub(crate) const DISABLED: &str = "up.no-rejoin";
/// `mos up ARGUMENT ADDRESS` makes one attempt, and prints a line for the log. Any exit status but
/// the following means that the host was not reached.
pub(crate) const ARGUMENT: &str = "--restart-host";
pub(crate) const LOGGED_IN: i32 = 0;
pub(crate) const NEEDS_USER: i32 = 3;

pub(crate) fn is_personal(paths: &Paths) -> bool {
    paths.up_option() == Some("")
}

pub(crate) fn is_enabled(paths: &Paths) -> bool {
    paths.etc().join(HOSTS).exists() && is_personal(paths) && !paths.etc().join(DISABLED).exists()
}

/// Written on node 1 when it finds that `node` has rebooted.
pub(crate) fn reboot_file(paths: &Paths, node: Ipv4Addr) -> PathBuf {
    paths.var().join(format!("rebooted-{node}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_stored_file_disables_rejoining() {
        let name = format!("mos-rejoin-{}", std::process::id());
        let paths = Paths::under(std::env::temp_dir().join(name));
        let stored = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/data/stored");
        fs::create_dir_all(paths.etc()).unwrap();
        fs::write(paths.etc().join("up.node"), "node 1 of cluster 5f\n").unwrap();
        let enabled = ["up.hosts", "up.no-rejoin"].map(|name| {
            fs::copy(stored.join(name), paths.etc().join(name)).unwrap();
            is_enabled(&paths)
        });
        fs::remove_dir_all(paths.root()).unwrap();
        assert_eq!(enabled, [true, false]);
    }
}
