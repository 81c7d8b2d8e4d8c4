//! Predicts the queries that follow a request.
//!
//! A *run* is the queries up to the next successful open or syscall that is always forwarded. Cache
//! misses do not end it, since the next program may not have them. For each request within a run, the
//! history records the rest of the run. For each open, it records the next run.

use std::sync::Arc;

use super::analogy::Analogy;
use super::history::{History, decode, encode};
use super::query::{CWD, Kind, Query};
use super::store::key;
use crate::config::Optimization;

pub const MAX_RUN: usize = 96;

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
    analogy: Analogy,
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
            analogy: Analogy::default(),
        }
    }

    pub fn history(&self) -> &Arc<History> {
        &self.history
    }

    /// The history key for some fact about this program's use of a path.
    pub fn key_of(&self, fact: &str, query: &Query) -> u64 {
        key((self.program, fact, query))
    }

    /// How many files the program's last run has used that were opened ahead.
    pub fn opens_ahead(&self) -> u8 {
        let recorded = self.history.get(key((self.program, "opens")));
        recorded.and_then(|it| it.first().copied()).unwrap_or(0)
    }

    pub fn record_opens_ahead(&self, count: u8) {
        if count != self.opens_ahead() {
            self.history.put(key((self.program, "opens")), &[count]);
        }
    }

    /// The likely successors of a query, through at most `opens` further opens.
    pub fn predict(&mut self, query: &Query, opens: usize) -> (Vec<Query>, Option<Anchor>) {
        let Some(mut anchor) = self.anchor(query) else {
            return (Vec::new(), None);
        };
        let [_, own, by_predecessor] = anchor.keys;
        let rest = self.rest_of_run(query).filter(|rest| !rest.is_empty());
        let starts_run = rest.is_none() && (query.kind == Kind::Open || self.anchors.is_empty());
        let known = rest
            .or_else(|| anchor.expected.clone())
            .or_else(|| self.recall(own));
        let mut queries = known.unwrap_or_else(|| self.guess(by_predecessor));
        if queries.is_empty() {
            anchor.expected = Some(Vec::new());
        }
        let mut run_key = if starts_run { own } else { self.run_key };
        for _ in 0..opens {
            let Some(open) = queries.last().filter(|it| it.kind == Kind::Open) else {
                break;
            };
            let own = self.key_of("query", open);
            let run = self
                .recall(key((own, run_key)))
                .or_else(|| self.recall(own));
            match run.filter(|run| !run.is_empty() && queries.len() < 3 * MAX_RUN) {
                Some(run) => queries.extend(run),
                None => break,
            }
            run_key = own;
        }
        if Optimization::LookupPrefetch.is_enabled()
            && queries.iter().all(|it| it.kind != Kind::Open)
        {
            let mut analogous = self.analogy.predict(query);
            analogous.retain(|it| !queries.contains(it));
            queries.append(&mut analogous);
        }
        queries.retain(|query| self.history.has_root(query));
        (queries, Some(anchor))
    }

    /// What has followed `query` at this point of the current run. The query alone is ambiguous if it
    /// is part of many runs, like the lookup of a directory in a search path.
    pub fn rest_of_run(&self, query: &Query) -> Option<Vec<Query>> {
        let (first, start) = self.anchors.first()?;
        let run = first
            .expected
            .clone()
            .or_else(|| self.recall(first.keys[1]))?;
        // The last query may be repeated, and a failed open is recorded as its lookup.
        let rest = run.get((self.run.len() - start).saturating_sub(1)..)?;
        let find = |query: &Query| rest.iter().position(|it| it == query);
        let index = find(query).or_else(|| find(&query.lookup()))?;
        Some(rest[index + 1..].to_vec())
    }

    /// Precedes the recording of the query itself.
    pub fn anchor(&mut self, query: &Query) -> Option<Anchor> {
        if query.fd != CWD {
            return None;
        }
        if self.run.len() >= MAX_RUN {
            self.end_run();
        }
        self.history.note_root(query);
        let (own, is_open) = (self.key_of("query", query), query.kind == Kind::Open);
        let keys = [
            key((own, self.run_key)),
            own,
            key((self.program, is_open, self.previous_key)),
        ];
        let expected = self.recall(keys[0]);
        Some(Anchor { keys, expected })
    }

    fn recall(&self, key: u64) -> Option<Vec<Query>> {
        Some(decode(&self.history.get(key)?).take(MAX_RUN).collect())
    }

    /// The lookups that have followed another query after the same predecessor.
    fn guess(&self, by_predecessor: u64) -> Vec<Query> {
        let recorded = self.recall(by_predecessor).into_iter().flatten();
        recorded.filter(|it| it.kind != Kind::Open).collect()
    }

    /// Records a query that the program has made.
    pub fn on_query(&mut self, query: &Query) {
        if self.run.last() == Some(query) || query.kind == Kind::Fstatfs {
            return;
        }
        if self.run.len() == 2 * MAX_RUN {
            self.end_run();
        }
        self.run.push(query.clone());
        if query.fd == CWD {
            self.previous_key = key(query);
        }
    }

    /// Records a successful open.
    pub fn on_open(&mut self, query: &Query) {
        self.run.push(query.clone());
        self.end_run();
        self.analogy.on_open(query);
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

    pub fn is_in_run(&self) -> bool {
        !self.anchors.is_empty()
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
        self.analogy.on_run(&self.run);
        self.run.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &str) -> Query {
        Query::new(Kind::Open, CWD, path.into())
    }

    #[test]
    fn a_prediction_continues_through_opens() {
        let mut predictor = Predictor::new(Arc::new(History::private()), 1);
        let opens = ["a", "b", "c", "d", "e"].map(open);
        for query in &opens {
            let anchor = predictor.anchor(query);
            predictor.on_open(query);
            predictor.on_request(anchor);
        }
        assert_eq!(predictor.predict(&opens[0], 1).0, opens[1..3]);
        assert_eq!(predictor.predict(&opens[1], 9).0, opens[2..]);
    }

    #[test]
    fn a_query_of_many_runs_continues_the_current_one() {
        let history = Arc::new(History::private());
        run(&history, 1, "a", &["path", "x"]);
        run(&history, 1, "b", &["path", "y"]);
        let mut predictor = Predictor::new(history, 1);
        let anchor = predictor.anchor(&open("a"));
        predictor.on_request(anchor);
        assert_eq!(
            predictor.predict(&open("path").lookup(), 0).0,
            [open("x").lookup()]
        );
    }

    /// Opens a file, makes some queries, and returns how many were predicted.
    fn run(history: &Arc<History>, program: u64, opened: &str, paths: &[&str]) -> usize {
        let stat = |path: &str| Query::new(Kind::Stat, CWD, path.into());
        let mut predictor = Predictor::new(Arc::clone(history), program);
        let (predicted, anchor) = predictor.predict(&open(opened), 0);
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
