//! What a node remembers about the files that it offers: their digests, and which nodes have them.

use std::collections::HashMap;
use std::fs::File;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::cache::content::Digest;
use crate::node::files::store::{MAX_IDLE, Name};
use crate::sys::writers::WriterWatches;

/// A full table is cleared.
const MAX_RECORDS: usize = 1 << 15;
/// A user may have only a few inotify instances and watches.
const MAX_WATCHES: i32 = 1024;
const WATCH_LIFETIME: Duration = Duration::from_secs(300);
/// The nodes that fetch a file from one other node.
const FAN_OUT: usize = 2;
const MAX_HOLDERS: usize = 256;

/// One version of the start of a file.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Version {
    pub name: Name,
    pub len: u64,
    /// For data: the creation time of an inotify instance, and a watch that any writer ends.
    pub watch: Option<(Instant, i32)>,
}

pub(super) struct Watches {
    inotify: WriterWatches,
    created: Instant,
}

impl Watches {
    /// This can block on the file's filesystem.
    pub(super) fn add(&self, file: &File) -> Option<(Instant, i32)> {
        Some((self.created, self.inotify.add(file).ok()?))
    }
}

#[derive(Default)]
pub(super) struct Directory {
    digests: HashMap<Version, Digest>,
    /// With the time of the last use.
    watches: Option<(Arc<Watches>, Instant)>,
    /// By uid and digest, in the order of their requests, with the time of the last one.
    holders: HashMap<(u32, Digest), (Vec<Ipv4Addr>, Instant)>,
}

impl Directory {
    pub(super) fn watches(&mut self, created: Instant) -> Option<Arc<Watches>> {
        let watches = match self.watches.take() {
            Some((watches, _)) => watches,
            None => Arc::new(Watches {
                inotify: WriterWatches::new().ok()?,
                created,
            }),
        };
        self.watches = Some((Arc::clone(&watches), created));
        Some(watches)
    }

    pub(super) fn digest(&mut self, version: &Version) -> Option<Digest> {
        if version.watch.is_some_and(|it| it.1 > MAX_WATCHES) {
            self.watches = None;
        }
        self.digests.get(version).copied()
    }

    pub(super) fn set_digest(&mut self, version: Version, digest: Digest) {
        if self.digests.len() >= MAX_RECORDS {
            self.digests.clear();
        }
        self.digests.insert(version, digest);
    }

    /// Adds `node` to the tree of the nodes that have or are receiving a file. Returns its parent.
    pub(super) fn route(&mut self, content: (u32, Digest), node: Ipv4Addr) -> Option<Ipv4Addr> {
        if self.holders.len() >= MAX_RECORDS {
            self.holders.clear();
        }
        let now = Instant::now();
        let (holders, used) = self.holders.entry(content).or_insert((Vec::new(), now));
        *used = now;
        if holders.len() >= MAX_HOLDERS {
            holders.drain(..MAX_HOLDERS / 2);
        }
        // If the file has expired on this node, it probably has on the others.
        if holders.contains(&node) {
            holders.clear();
        }
        holders.push(node);
        Some(holders[holders.len().checked_sub(2)? / FAN_OUT])
    }

    pub(super) fn forget(&mut self, content: (u32, Digest), node: Ipv4Addr) {
        if let Some((holders, _)) = self.holders.get_mut(&content) {
            holders.retain(|it| *it != node);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.watches
            .take_if(|(_, used)| now > *used + WATCH_LIFETIME);
        self.holders.retain(|_, (_, used)| now < *used + MAX_IDLE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_node_of_each_user_fetches_from_home() {
        let (mut directory, content) = (Directory::default(), (7, [1; 32]));
        let parent =
            |it: &mut Directory, node: u32| it.route(content, node.into()).map_or(0, u32::from);
        assert_eq!(
            [1, 2, 3, 4].map(|it| parent(&mut directory, it)),
            [0, 1, 1, 2]
        );
        directory.forget(content, 1.into());
        assert_eq!([5, 4, 2].map(|it| parent(&mut directory, it)), [3, 0, 4]);
        assert_eq!(directory.route((8, content.1), 5.into()), None);
    }
}
