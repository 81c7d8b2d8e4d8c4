//! Predicts the lookups of a program that turns each file into one of a similar name. The history has none
//! of these names.

use super::query::{CWD, Kind, MAX_PATH, Query};

const MAX_LOOKUPS: usize = 8;

#[derive(Default)]
pub(super) struct Analogy {
    /// The [`stem`] of the file that was opened last, while the run that follows it lasts.
    opened: Option<Vec<u8>>,
    /// The stem of the previous file, and the lookups that have followed its open.
    example: (Vec<u8>, Vec<Query>),
}

/// The file name up to its first dot.
fn stem(query: &Query) -> &[u8] {
    let mut parts = query.split().1.split(|byte| *byte == b'.');
    parts.next().unwrap_or_default()
}

/// Replaces `old` in the file name. Returns `None` if that lacks it.
fn rename(query: &Query, old: &[u8], new: &[u8]) -> Option<Query> {
    let (directory, name) = query.split();
    let at = (name.windows(old.len().max(1))).position(|it| it == old)?;
    let path = [directory, &name[..at], new, &name[at + old.len()..]].concat();
    (path.len() < MAX_PATH).then(|| Query {
        path,
        ..query.clone()
    })
}

impl Analogy {
    pub fn on_open(&mut self, open: &Query) {
        self.opened = Some(stem(open).to_vec());
    }

    /// Call at the end of each run.
    pub fn on_run(&mut self, run: &[Query]) {
        if let Some(stem) = self.opened.take() {
            let lookups = (run.iter()).filter(|it| it.fd == CWD && it.kind != Kind::Open);
            self.example = (stem, lookups.take(MAX_LOOKUPS).cloned().collect());
        }
    }

    /// The successors of an open, or of a lookup that has followed it.
    pub fn predict(&self, query: &Query) -> Vec<Query> {
        let new = match (query.kind, &self.opened) {
            (Kind::Open, _) => stem(query),
            (_, Some(stem)) => stem,
            (_, None) => return Vec::new(),
        };
        let (old, lookups) = &self.example;
        let mut all = Vec::from_iter(lookups.iter().filter_map(|it| match it.kind {
            Kind::Getcwd => Some(it.clone()),
            _ => rename(it, old, new),
        }));
        let done = all.iter().position(|it| it == query).map_or(0, |at| at + 1);
        all.split_off(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_follow_the_name_of_the_opened_file() {
        let query = |kind, path: &str| Query::new(kind, CWD, path.into());
        let (stat, getcwd) = (|path| query(Kind::Stat, path), query(Kind::Getcwd, ""));
        let mut analogy = Analogy::default();
        analogy.on_open(&query(Kind::Open, "in/7.tar.gz"));
        analogy.on_run(&[getcwd.clone(), stat("7/other"), stat("7/small-7.png")]);
        let (open, expected) = (query(Kind::Open, "/a/12.jpg"), stat("7/small-12.png"));
        assert_eq!(analogy.predict(&open), [getcwd.clone(), expected.clone()]);
        assert_eq!(analogy.predict(&getcwd), []);
        analogy.on_open(&open);
        assert_eq!(analogy.predict(&getcwd), [expected]);
    }
}
