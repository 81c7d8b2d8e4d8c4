//! Finds the jobs whose connections to other nodes are not encrypted.
//!
//! A connection keeps the mode in which it was opened, so neither the settings nor the version of
//! mosd tell. A remote process and the caller of a batch job each have a socket that is connected
//! to the other node's port, or to a proxy address if it is relayed.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use rustix::process::{PidfdGetfdFlags, pidfd_getfd};

use crate::config::{Config, Paths};
use crate::sys::{ktls, process, procfs};

/// Returns one line for each process. The nodes in `without_tls` lack kernel TLS.
pub fn processes(paths: &Paths, without_tls: &[Ipv4Addr]) -> io::Result<String> {
    let sockets = direct_sockets(&Config::read(paths)?)?;
    if sockets.is_empty() {
        return Ok(String::new());
    }
    let has_tls_sockets = has_tls_sockets();
    let describe = |pid: i32| {
        // mos-link encrypts by itself, and the other helpers serve a job that is listed at its home.
        let is_job = |name: &String| name != "mosd" && !name.starts_with("mos-");
        let name = procfs::comm(pid).ok().filter(is_job)?;
        procfs::fds(pid).ok()?.iter().find_map(|(fd, target)| {
            let node = sockets.get(target)?;
            let may_use_tls = has_tls_sockets && !without_tls.contains(node);
            let is_encrypted = may_use_tls && uses_tls(pid, *fd).unwrap_or(true);
            (!is_encrypted).then(|| format!("process {pid} ({name}) on {node}\n"))
        })
    };
    Ok(procfs::processes()?
        .into_iter()
        .filter_map(describe)
        .collect())
}

/// The sockets that are connected to other nodes, by their names in `/proc/PID/fd`.
fn direct_sockets(config: &Config) -> io::Result<BTreeMap<String, Ipv4Addr>> {
    let mut sockets = BTreeMap::new();
    for (inode, peer) in procfs::tcp_peers(process::pid())? {
        if let IpAddr::V4(node) = peer.ip()
            && peer.port() == config.ports.tcp
            && !node.is_loopback()
            && node != config.address
            && config.member(node).is_some()
        {
            sockets.insert(format!("socket:[{inode}]"), node);
        }
    }
    Ok(sockets)
}

fn has_tls_sockets() -> bool {
    let counters = std::fs::read_to_string("/proc/net/tls_stat").unwrap_or_default();
    let mut current = counters.lines().filter(|it| it.starts_with("TlsCurrTx"));
    current.any(|line| line.split_whitespace().nth(1) != Some("0"))
}

/// Fails where Yama forbids tracing the process.
fn uses_tls(pid: i32, fd: i32) -> io::Result<bool> {
    let socket = pidfd_getfd(process::pidfd_open(pid)?, fd, PidfdGetfdFlags::empty())?;
    Ok(ktls::is_active(&socket))
}
