//! What the manager asks the mosd of node 1.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::config::Paths;
use crate::sys::timeout;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ProcInfo, ToMosd};

const TIMEOUT: Duration = Duration::from_secs(30);

pub fn client(paths: &Paths) -> io::Result<Client> {
    let client = Client::connect(paths)?;
    client.set_timeout(Some(timeout::scaled(TIMEOUT)))?;
    Ok(client)
}

/// Whether load reports arrive from `node`.
pub fn is_alive(paths: &Paths, node: Ipv4Addr) -> io::Result<bool> {
    match client(paths)?.ask(&ToMosd::Status)? {
        FromMosd::Status { nodes, .. } => Ok(nodes.iter().any(|it| it.address == node && it.alive)),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// The processes whose home is node 1.
pub fn processes(paths: &Paths) -> io::Result<Vec<ProcInfo>> {
    let (local, guests) = (true, false);
    match client(paths)?.ask(&ToMosd::List { local, guests })? {
        FromMosd::Procs { procs, .. } => Ok(procs),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
