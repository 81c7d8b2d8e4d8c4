//! A script whose outputs are kept in the store. Home sends only those that have changed.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::store::Store;
use crate::config::Feature;
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::script::{Results, Script, Step};
use crate::sys::ids::Fd;

/// Copies of the store's entries, which other hosts may change during the request.
#[derive(Default)]
struct Cached {
    keys: BTreeMap<Step, u64>,
    values: BTreeMap<u64, Option<Vec<u8>>>,
}

impl Cached {
    fn load(&mut self, store: &Store, key: u64) -> Option<&[u8]> {
        let entry = self.values.entry(key);
        entry.or_insert_with(|| store.get(key)).as_deref()
    }
}

pub struct Fetch {
    pub script: Script,
    store: Arc<Store>,
    cached: Cached,
}

pub struct Fetched {
    pub results: Results,
    cached: Cached,
}

impl Fetch {
    pub fn new(store: &Arc<Store>) -> Fetch {
        Fetch {
            script: Script::default(),
            store: Arc::clone(store),
            cached: Cached::default(),
        }
    }

    /// Caches the output of `step` under `key`. Returns the present value, which is unconfirmed.
    pub fn cache(&mut self, step: Step, key: u64) -> Option<&[u8]> {
        if !Feature::SharedReads.is_enabled() {
            return None;
        }
        self.cached.keys.insert(step, key);
        let value = self.cached.load(&self.store, key)?;
        self.script.expect(step, value);
        Some(value)
    }

    /// Whether [`Fetch::cache`] would return a value.
    pub fn has_cached(&mut self, key: u64) -> bool {
        Feature::SharedReads.is_enabled() && self.cached.load(&self.store, key).is_some()
    }

    pub fn run(self, deputy: &mut Deputy, area: Option<Range<u64>>) -> io::Result<Fetched> {
        let (results, cached) = (deputy.run(self.script, area)?, self.cached);
        let changed = BTreeMap::from_iter(cached.keys.iter().filter_map(|(step, key)| {
            Some((*key, results.sent(*step).filter(|it| !it.is_empty())?))
        }));
        for (key, value) in changed {
            self.store.put(key, value);
        }
        Ok(Fetched { results, cached })
    }
}

impl Fetched {
    pub fn value(&self, step: Step) -> Option<i64> {
        self.results.value(step)
    }

    /// The result of a successful open.
    pub fn fd(&self, step: Step) -> Option<Fd> {
        self.value(step)
            .filter(|it| *it >= 0)
            .map(|fd| Fd(fd as i32))
    }

    /// The output of a successful syscall, from home or from the store.
    pub fn output(&self, step: Step) -> Option<&[u8]> {
        self.value(step).filter(|value| *value >= 0)?;
        let cached = || self.cached.values[self.cached.keys.get(&step)?].as_deref();
        self.results.sent(step).or_else(cached)
    }
}
