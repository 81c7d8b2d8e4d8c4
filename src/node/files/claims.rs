//! The work that local processes are doing for the cache, and the memory that it will need.

use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::cache::STALL_TIMEOUT;
use crate::cache::content::Digest;
use crate::node::clients::ClientId;
use crate::node::files::store::Name;

/// Bounds the effect of a stopped process on the others.
const RESERVATION_TIME: Duration = Duration::from_secs(300);

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Work {
    Hash(Name),
    Fetch(Name),
}

/// The file that a process receives into.
pub(super) struct Download {
    pub digest: Digest,
    pub file: Arc<File>,
}

struct Claim {
    owner: ClientId,
    renewed: Instant,
    bytes: u64,
    download: Option<Download>,
}

#[derive(Default)]
pub(super) struct Claims {
    claims: HashMap<Work, Claim>,
    /// Bytes of copies that are being made outside the cache.
    reservations: HashMap<ClientId, (u64, Instant)>,
}

impl Claims {
    fn active(&self, work: &Work, now: Instant) -> Option<&Claim> {
        self.claims
            .get(work)
            .filter(|it| now < it.renewed + STALL_TIMEOUT)
    }

    /// Whether `client` should wait for another process.
    pub(super) fn is_busy(&self, work: &Work, client: ClientId, now: Instant) -> bool {
        self.active(work, now).is_some_and(|it| it.owner != client)
    }

    pub(super) fn grant(&mut self, work: Work, owner: ClientId, download: Option<(Download, u64)>) {
        let (download, bytes) = download.unzip();
        let claim = Claim {
            owner,
            renewed: Instant::now(),
            bytes: bytes.unwrap_or(0),
            download,
        };
        self.claims.insert(work, claim);
    }

    pub(super) fn reserve(&mut self, owner: ClientId, bytes: u64) {
        self.reservations.insert(owner, (bytes, Instant::now()));
    }

    pub(super) fn download(&self, name: Name, now: Instant) -> Option<&Download> {
        self.active(&Work::Fetch(name), now)?.download.as_ref()
    }

    pub(super) fn renew(&mut self, owner: ClientId, now: Instant) {
        for claim in self.claims.values_mut().filter(|it| it.owner == owner) {
            claim.renewed = now;
        }
    }

    pub(super) fn finish(&mut self, work: &Work) {
        self.claims.remove(work);
    }

    pub(super) fn release(&mut self, owner: ClientId) {
        self.claims.retain(|_, it| it.owner != owner);
        self.reservations.remove(&owner);
    }

    pub(super) fn count(&self) -> usize {
        self.claims.len()
    }

    pub(super) fn reserved_bytes(&self) -> u64 {
        let claimed = self
            .claims
            .values()
            .filter(|it| it.renewed.elapsed() < STALL_TIMEOUT);
        let reserved = self
            .reservations
            .values()
            .filter(|it| it.1.elapsed() < RESERVATION_TIME);
        claimed
            .map(|it| it.bytes)
            .chain(reserved.map(|it| it.0))
            .sum()
    }
}
