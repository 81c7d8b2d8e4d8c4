//! Predicts the queries that follow a request.
//!
//! A *run* is the queries between two requests that cannot be avoided, such as successful opens.
//! For each request within a run, the history records the rest of the run.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use super::history::{History, decode, encode, key};
use super::query::{CWD, Kind, Query};
use crate::config::Optimization;

const MAX_RUN: usize = 96;
const MAX_RECENT: usize = 128;
const MAX_REPEATED: usize = 32;
const MAX_SUCCESSORS: usize = 1024;
const MAX_CHAIN: usize = 8;

/// A request, and where its successors are recorded.
pub struct Anchor {
    /// By the request and the start of the previous run; by the request alone; and by its
    /// predecessor, for names that differ each time.
    keys: [u64; 3],
    /// The successors for which the history needs no update.
    expected: Option<Vec<Query>>,
}

pub struct Predictor {
    history: Arc<History>,
    program: u64,
    run: Vec<Query>,
    /// Each with the index in `run` of its first successor.
    anchors: Vec<(Anchor, usize)>,
    run_key: u64,
    previous_key: u64,
    /// With their keys, which compare faster.
    recent: VecDeque<(u64, Query)>,
    /// What has last followed a query in this process.
    next_query: HashMap<u64, Query>,
    /// The same for names within any one directory.
    next_name: HashMap<u64, Vec<u8>>,
    /// The output of the last `getdents64`.
    listing: Vec<u8>,
}

impl Predictor {
    pub fn new(history: Arc<History>, program: u64) -> Predictor {
        Predictor {
            history,
            program,
            run: Vec::new(),
            anchors: Vec::new(),
            run_key: 0,
            previous_key: 0,
            recent: VecDeque::new(),
            next_query: HashMap::new(),
            next_name: HashMap::new(),
            listing: Vec::new(),
        }
    }

    pub fn history(&self) -> &Arc<History> {
        &self.history
    }

    /// The history key for some fact about this program's use of a path.
    pub fn key_of(&self, fact: &str, query: &Query) -> u64 {
        key((self.program, fact, query))
    }

    pub fn set_listing(&mut self, listing: Vec<u8>) {
        self.listing = listing;
    }

    /// The likely successors of a query, or of an open of its path.
    pub fn predict(&mut self, query: &Query, is_open: bool) -> (Vec<Query>, Option<Anchor>) {
        if !Optimization::LookupCache.is_enabled() {
            return (Vec::new(), None);
        }
        let siblings = if is_open { None } else { self.siblings(query) };
        if siblings.is_some() || query.fd != CWD {
            return (siblings.unwrap_or_default(), None);
        }
        if self.run.len() >= MAX_RUN {
            self.end_run();
        }
        self.history.note_root(query);
        let own = self.key_of(if is_open { "open" } else { "query" }, query);
        let keys = [
            key((own, self.run_key)),
            own,
            key((self.program, is_open, self.previous_key)),
        ];
        let found = (0..keys.len()).find_map(|rank| Some((rank, self.history.get(keys[rank])?)));
        let (rank, recorded) = found.unwrap_or((keys.len(), Vec::new()));
        let mut queries = Vec::from_iter(decode(&recorded).take(MAX_RUN));
        if rank > 1 {
            queries.splice(..0, self.chain(query));
            queries.truncate(MAX_RUN);
            queries.extend(self.repeated());
        }
        let expected = (rank == 0 || queries.is_empty()).then(|| queries.clone());
        queries.retain(|query| self.history.has_root(query));
        (queries, Some(Anchor { keys, expected }))
    }

    /// The next entries of a directory, if the program is going through them in order.
    fn siblings(&self, query: &Query) -> Option<Vec<Query>> {
        let (directory, name) = query.split();
        let previous = self
            .run
            .last()
            .filter(|it| it.kind == query.kind && it.split().0 == directory)?
            .split()
            .1;
        let names = names(&self.listing).filter(|name| !matches!(*name, b"." | b".."));
        let mut rest = names.skip_while(|name| *name != previous).skip(1);
        let sibling = |name| Query {
            path: [directory, name].concat(),
            ..query.clone()
        };
        let count = MAX_RUN.min(4 * self.run.len());
        (rest.next()? == name).then(|| rest.take(count).map(sibling).collect())
    }

    /// Continues a search that the process has made before: through the same directories, or for
    /// the same names in another directory.
    fn chain(&self, query: &Query) -> Vec<Query> {
        let next = |query: &Query| {
            let (directory, name) = query.split();
            self.next_query.get(&key(query)).cloned().or_else(|| {
                let path = [directory, self.next_name.get(&key(name))?].concat();
                Some(Query {
                    path,
                    ..query.clone()
                })
            })
        };
        std::iter::successors(next(query), next)
            .take(MAX_CHAIN)
            .collect()
    }

    fn note_successor(&mut self, query: &Query) {
        let Some(previous) = self.run.last().filter(|it| it.fd == CWD && query.fd == CWD) else {
            return;
        };
        if self.next_query.len() == MAX_SUCCESSORS {
            self.next_query.clear();
            self.next_name.clear();
        }
        self.next_query.insert(key(previous), query.clone());
        let ((directory, first), (other, second)) = (previous.split(), query.split());
        if directory == other {
            self.next_name.insert(key(first), second.to_vec());
        }
    }

    /// The recent queries that were repeated. Sorting puts them in the order of any path walk.
    fn repeated(&self) -> Vec<Query> {
        let mut all = Vec::from_iter(&self.recent);
        all.sort_unstable_by_key(|(key, _)| *key);
        let groups = all
            .chunk_by(|a, b| a.0 == b.0)
            .filter(|group| group.len() > 1);
        let mut repeated = Vec::from_iter(groups.map(|group| &group[0].1));
        repeated.sort_unstable();
        repeated.into_iter().take(MAX_REPEATED).cloned().collect()
    }

    /// Records a query that the program has made.
    pub fn on_query(&mut self, query: &Query) {
        if self.run.last() == Some(query) || query.kind == Kind::Fstatfs {
            return;
        }
        if self.run.len() == 2 * MAX_RUN {
            self.end_run();
        }
        self.note_successor(query);
        self.run.push(query.clone());
        if query.fd == CWD {
            self.previous_key = key(query);
            self.recent.truncate(MAX_RECENT - 1);
            self.recent.push_front((self.previous_key, query.clone()));
        }
    }

    /// Makes the next queries the successors of a request.
    pub fn on_request(&mut self, anchor: Option<Anchor>) {
        let Some(anchor) = anchor.filter(|_| self.anchors.len() < MAX_RUN) else {
            return;
        };
        if self.anchors.is_empty() {
            (self.run_key, self.previous_key) = (anchor.keys[1], anchor.keys[1]);
        }
        self.anchors.push((anchor, self.run.len()));
    }

    pub fn end_run(&mut self) {
        for (index, (anchor, start)) in self.anchors.drain(..).enumerate() {
            let rest = self.run[start..].iter().take_while(|query| query.fd == CWD);
            let successors = &self.run[start..][..rest.take(MAX_RUN).count()];
            if anchor.expected.as_deref() != Some(successors) {
                let value = encode(successors);
                // Only the first request of a run recurs once the run is known.
                for key in &anchor.keys[index.min(1)..] {
                    self.history.put(*key, &value);
                }
            }
        }
        self.run.clear();
    }
}

/// The names in the output of `getdents64`.
fn names(mut listing: &[u8]) -> impl Iterator<Item = &[u8]> {
    /// Offsets in `struct linux_dirent64`.
    const D_RECLEN: usize = 16;
    const D_NAME: usize = 19;
    std::iter::from_fn(move || {
        let len = u16::from_le_bytes(*listing.get(D_RECLEN..)?.first_chunk()?);
        let (entry, rest) = listing.split_at_checked(len.into())?;
        listing = rest;
        entry.get(D_NAME..)?.split(|byte| *byte == 0).next()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a file, makes some queries, and returns how many were predicted.
    fn run(history: &Arc<History>, program: u64, opened: &str, paths: &[&str]) -> usize {
        let stat = |path: &str| Query::new(Kind::Stat, CWD, path.into());
        let mut predictor = Predictor::new(Arc::clone(history), program);
        let (predicted, anchor) = predictor.predict(&stat(opened), true);
        predictor.on_request(anchor);
        paths
            .iter()
            .for_each(|path| predictor.on_query(&stat(path)));
        predictor.end_run();
        predicted.len()
    }

    #[test]
    fn the_previous_run_of_a_program_predicts_the_next() {
        let history = Arc::new(History::private());
        assert_eq!(run(&history, 1, "a", &["x", "x", "y", "x"]), 0);
        assert_eq!(run(&history, 2, "a", &[]), 0);
        assert_eq!(run(&history, 1, "temporary", &["x"]), 3);
        assert_eq!(run(&history, 1, "a", &[]), 3);
        assert_eq!(run(&history, 1, "a", &[]), 0);
    }

    #[test]
    fn a_search_is_continued_in_another_directory() {
        let stat = |path: &str| Query::new(Kind::Stat, CWD, path.into());
        let mut predictor = Predictor::new(Arc::default(), 1);
        for path in ["a/x.so", "a/x.abi3.so", "a/x.py"] {
            predictor.on_query(&stat(path));
        }
        let (predicted, _) = predictor.predict(&stat("b/x.so"), false);
        assert_eq!(predicted, ["b/x.abi3.so", "b/x.py"].map(stat));
    }

    #[test]
    fn no_prediction_leads_into_an_unused_tree() {
        let history = Arc::new(History::private());
        run(
            &history,
            1,
            "/usr/lib/a",
            &["/usr/lib/b/c", "/net/server/d"],
        );
        assert_eq!(run(&history, 1, "/usr/lib/a", &[]), 1);
    }
}
