//! `up.joins` marks the nodes of a cluster that machines join and leave (`mos up --sbatch` and
//! `--listen`). Its node 1 is usually a login node, where programs should not compute.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{Paths, read_table};

/// In `etc`. It holds the result of [`planned_cpus`].
pub(crate) const FILE: &str = "up.joins";
/// The number of the node that manages a cluster of `mos up`.
pub(crate) const FIRST: u32 = 1;
/// Each node takes one line of `mosix.map`.
pub(crate) const MAX_NODES: usize = 256;
/// The address of node 1.
pub(crate) const HOME: Ipv4Addr = Ipv4Addr::new(127, 0, 64, 1);
/// The link process on the login node of `mos up --via`. It forwards between all nodes, but is none.
pub(crate) const RELAY: Ipv4Addr = Ipv4Addr::new(127, 0, 64, 0);

/// The address of a node that only links reach. Its machine has it on any network.
pub(crate) fn loopback_address(number: u32) -> Ipv4Addr {
    // Below the proxy addresses.
    (u32::from(Ipv4Addr::new(127, 0, 64, 0)) + number % 0x4000).into()
}

pub(crate) fn file(paths: &Paths) -> PathBuf {
    paths.etc().join(FILE)
}

/// The CPUs of all nodes that were requested, or 0 if that is unknown. `None` in other clusters.
pub(crate) fn planned_cpus(paths: &Paths) -> Option<u32> {
    read_table(&file(paths)).trim().parse().ok()
}

/// The manager writes the result of [`allocation_cpus`] here.
pub(crate) fn allocation_file(paths: &Paths) -> PathBuf {
    paths.var().join("up.cpus")
}

/// The CPUs of one allocation.
pub(crate) fn allocation_cpus(paths: &Paths) -> Option<u32> {
    planned_cpus(paths)?;
    read_table(&allocation_file(paths)).trim().parse().ok()
}

/// What the manager of a kept cluster has to tell.
pub(crate) fn status_file(paths: &Paths) -> PathBuf {
    paths.var().join("up.status")
}

/// On node 1, the manager locks this file while it sends frozen processes to new nodes.
pub(crate) fn thaw_lock(paths: &Paths) -> PathBuf {
    paths.var().join("up.thaws")
}

/// Exists while failures have stopped the manager's submissions. Its removal resumes them.
pub(crate) fn halt_file(paths: &Paths) -> PathBuf {
    paths.var().join("up.halted")
}

fn size_lock(paths: &Paths) -> PathBuf {
    paths.var().join("up.sizes")
}

/// Marks [`planned_cpus`] as a guess, until the result is closed.
pub(crate) fn lock_size(paths: &Paths) -> io::Result<File> {
    let file = File::create(size_lock(paths))?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok(file)
}

/// Whether no job has been granted yet. Slurm may give one more CPUs than were requested.
pub(crate) fn is_size_unknown(paths: &Paths) -> bool {
    is_locked(size_lock(paths))
}

pub(crate) fn is_thawing(paths: &Paths) -> bool {
    is_locked(thaw_lock(paths))
}

fn is_locked(path: PathBuf) -> bool {
    let test = |file| flock(file, FlockOperation::NonBlockingLockShared);
    File::open(path).is_ok_and(|it| test(it) == Err(Errno::WOULDBLOCK))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_stored_count_is_read() {
        let name = format!("mos-joining-{}", std::process::id());
        let paths = Paths::under(std::env::temp_dir().join(name));
        assert_eq!(planned_cpus(&paths), None);
        fs::create_dir_all(paths.etc()).unwrap();
        let stored = include_str!("../../tests/data/stored/up.joins");
        fs::write(file(&paths), stored).unwrap();
        let count = planned_cpus(&paths);
        fs::remove_dir_all(paths.root()).unwrap();
        assert_eq!(count, Some(128));
    }
}
