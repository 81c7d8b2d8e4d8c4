//! What is known of the network to a migration's target before any memory is sent.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::image::transfer::compression::Squeeze;

/// Connecting takes at least one round trip, and on a LAN far less than this.
const SLOW_CONNECT: Duration = Duration::from_millis(20);
/// For tests, whose nodes are on loopback.
const SLOW_VARIABLE: &str = "MOS_SLOW_LINK";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Route {
    /// Saving bytes costs more than copying them.
    Loopback,
    Network,
    /// A small process would be sent before its transfer rate is measured.
    ProbablySlow,
}

impl Route {
    pub(crate) fn compression(self) -> Option<Squeeze> {
        match self {
            Route::Loopback => None,
            Route::Network => Some(Squeeze::default()),
            Route::ProbablySlow => Some(Squeeze::for_slow_link()),
        }
    }

    /// Call this once connected. `began` is when the connection was requested.
    pub(crate) fn estimate(node: Ipv4Addr, began: Instant) -> Route {
        match began.elapsed() {
            _ if std::env::var_os(SLOW_VARIABLE).is_some() => Route::ProbablySlow,
            _ if node.is_loopback() => Route::Loopback,
            elapsed if elapsed < SLOW_CONNECT => Route::Network,
            _ => Route::ProbablySlow,
        }
    }
}
