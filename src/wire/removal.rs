//! Tells a job that waits for an unreachable node whether that can still come back.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use super::client::Client;
use crate::config::Paths;

const TIMEOUT: Duration = Duration::from_millis(500);

/// Whether `node` has been taken out of the map, or this node has been removed with its map.
pub(crate) fn is_removed(paths: &Paths, node: impl Into<IpAddr>) -> bool {
    let Ok(mut client) = Client::connect(paths) else {
        return matches!(paths.map().try_exists(), Ok(false));
    };
    let name = node.into().to_string();
    client.set_timeout(Some(TIMEOUT)).is_ok()
        && client
            .resolve(&name)
            .is_err_and(|it| it.kind() == ErrorKind::NotFound)
}
