//! What a user's programs have accessed on this node. It only predicts requests.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use super::query::{CWD, Kind, MAX_PATH, Query};
use super::store::{Store, key};
use crate::config::Optimization;
use crate::guest::host::lock;

const MAX_ROOTS: usize = 4096;
/// In the order of their discriminants.
const KINDS: [Kind; 6] = [
    Kind::Stat,
    Kind::Statx,
    Kind::Readlink,
    Kind::Access,
    Kind::Getcwd,
    Kind::Open,
];

/// Shared by the guests of a host.
#[derive(Default)]
pub struct History {
    pub store: Arc<Store>,
    /// The [`root`]s of the paths that these guests have used.
    roots: Mutex<HashSet<u64>>,
}

/// Identifies the first two components of an absolute path, or the first directory of another.
fn root(query: &Query) -> u64 {
    let (path, count) = match query.path.starts_with(b"/") {
        true => (&query.path[..], 3),
        false => (query.split().0, 1),
    };
    key(Vec::from_iter(path.split(|byte| *byte == b'/').take(count)))
}

impl History {
    pub fn get(&self, key: u64) -> Option<Vec<u8>> {
        Optimization::LookupPrefetch
            .is_enabled()
            .then(|| self.store.get(key))?
    }

    pub fn put(&self, key: u64, value: &[u8]) {
        if Optimization::LookupPrefetch.is_enabled() {
            self.store.put(key, value);
        }
    }

    pub fn note_root(&self, query: &Query) {
        let mut roots = lock(&self.roots);
        if roots.len() == MAX_ROOTS {
            roots.clear();
        }
        roots.insert(root(query));
    }

    /// Another job's history must not lead this one into an automount or to a dead file server.
    pub fn has_root(&self, query: &Query) -> bool {
        lock(&self.roots).contains(&root(query))
    }

    #[cfg(test)]
    pub fn private() -> History {
        History {
            store: Arc::new(Store::private()),
            ..History::default()
        }
    }
}

/// Each path omits the prefix that it shares with the previous one.
pub fn encode(queries: &[Query]) -> Vec<u8> {
    let (mut bytes, mut previous) = (Vec::new(), &[][..]);
    for query in queries {
        let shared = query
            .path
            .iter()
            .zip(previous)
            .take_while(|(a, b)| a == b)
            .take(255)
            .count();
        // The allowed flags are all in these two bytes.
        let [_, low, high, _] = query.flags.to_le_bytes();
        bytes.extend([query.kind as u8, low, high, shared as u8]);
        bytes.extend(query.mask.to_le_bytes());
        bytes.extend_from_slice(&query.path[shared..]);
        bytes.push(0);
        previous = &query.path[..];
    }
    bytes
}

/// Stops at the first incomplete or invalid query.
pub fn decode(mut bytes: &[u8]) -> impl Iterator<Item = Query> {
    let mut path = Vec::new();
    std::iter::from_fn(move || {
        let (&[kind, low, high, shared, mask @ ..], rest) = bytes.split_first_chunk::<6>()?;
        let end = rest.iter().take(MAX_PATH).position(|byte| *byte == 0)?;
        path.truncate(shared.into());
        path.extend_from_slice(&rest[..end]);
        bytes = &rest[end + 1..];
        Some(Query {
            flags: u32::from_le_bytes([0, low, high, 0]),
            mask: u16::from_le_bytes(mask),
            ..Query::new(*KINDS.get(usize::from(kind))?, CWD, path.clone())
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_queries_are_decoded() {
        let query = |n: usize| Query {
            flags: 0x8_0900,
            mask: n as u16,
            ..Query::new(KINDS[n % KINDS.len()], CWD, format!("/usr/{n}").into())
        };
        let all = Vec::from_iter((0..500).map(query));
        let bytes = encode(&all);
        assert_eq!(Vec::from_iter(decode(&bytes)), all);
        assert_eq!(
            Vec::from_iter(decode(&bytes[..bytes.len() - 1])),
            all[..499]
        );
    }
}
