//! What is known of the network to a migration's target before any memory is sent.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::image::transfer::compression::Squeeze;
use crate::wire::compression::Compressor;

/// Connecting takes at least one round trip, and on a LAN far less than this.
const SLOW_CONNECT: Duration = Duration::from_millis(20);
/// For tests, whose nodes are on loopback.
const SLOW_VARIABLE: &str = "MOS_SLOW_LINK";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// Saving bytes costs more than copying them.
    Loopback,
    Network,
    /// A small process would be sent before its transfer rate is measured.
    ProbablySlow,
}

/// How a host asks its home to send files. Append variants only.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Delivery {
    Plain,
    Deflate,
    DeflateAtOnce,
    Zstd,
    ZstdAtOnce,
}

impl Delivery {
    pub(crate) fn compression(self) -> Option<Squeeze> {
        match self {
            Delivery::Plain => None,
            Delivery::Deflate => Some(Squeeze::default()),
            Delivery::DeflateAtOnce => Some(Squeeze::for_slow_link()),
            Delivery::Zstd => Some(Squeeze::default().using(Compressor::Zstd)),
            Delivery::ZstdAtOnce => Some(Squeeze::for_slow_link().using(Compressor::Zstd)),
        }
    }
}

impl Route {
    pub(crate) fn delivery(self, compressor: Compressor) -> Delivery {
        match (self, compressor) {
            (Route::Loopback, _) => Delivery::Plain,
            (Route::Network, Compressor::Deflate) => Delivery::Deflate,
            (Route::ProbablySlow, Compressor::Deflate) => Delivery::DeflateAtOnce,
            (Route::Network, Compressor::Zstd) => Delivery::Zstd,
            (Route::ProbablySlow, Compressor::Zstd) => Delivery::ZstdAtOnce,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec;

    #[test]
    fn an_older_home_gets_the_tags_that_it_knows() {
        for (route, tag) in [Route::Loopback, Route::Network, Route::ProbablySlow]
            .into_iter()
            .zip(0u32..)
        {
            assert_eq!(
                codec::encode(&route.delivery(Compressor::Deflate)),
                tag.to_le_bytes()
            );
        }
    }
}
