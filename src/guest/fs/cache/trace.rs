//! Access traces: the lookups that a program makes after each open.
//!
//! The next program of the same name often makes the same ones, so they are prefetched with the
//! open.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::config::Optimization;
use crate::guest::fs::cache::lookup::LookupKey;
use crate::guest::host::lock;

const MAX_PER_STEP: usize = 40;
const MAX_LEN: usize = 4096;
const MAX_PROGRAMS: usize = 16;

/// An opened path, and the distinct lookups after it.
#[derive(Debug)]
struct Step {
    path: Vec<u8>,
    keys: Vec<LookupKey>,
}

/// The latest trace of each program, by its name.
#[derive(Default)]
pub struct AccessTraces(Mutex<HashMap<String, Arc<[Step]>>>);

#[derive(Debug, Default)]
pub struct AccessTrace {
    program: String,
    own: Vec<Step>,
    keys: usize,
    previous: Option<Arc<[Step]>>,
    /// The next step of `previous`.
    at: usize,
    predicted: Vec<LookupKey>,
    /// Reset by every correct prediction.
    prefetches_left: u32,
}

const MAX_PREFETCHES: u32 = 2;

impl AccessTraces {
    /// A forked child has a separate trace, since it usually does something else.
    pub fn begin_child(&self, program: &str) -> AccessTrace {
        self.begin(&format!("{program}\0"))
    }

    pub fn begin(&self, program: &str) -> AccessTrace {
        let mut trace = AccessTrace {
            program: program.to_owned(),
            previous: lock(&self.0).get(program).cloned(),
            ..AccessTrace::default()
        };
        trace.record_open(b"");
        trace
    }

    pub fn publish(&self, trace: AccessTrace) {
        if trace.keys <= 1 {
            return;
        }
        let mut all = lock(&self.0);
        if all.len() == MAX_PROGRAMS && !all.contains_key(&trace.program) {
            all.clear();
        }
        all.insert(trace.program, trace.own.into());
    }
}

impl AccessTrace {
    pub fn record_open(&mut self, path: &[u8]) {
        if self.keys < MAX_LEN {
            self.keys += 1;
            self.own.push(Step {
                path: path.to_vec(),
                keys: Vec::new(),
            });
        }
        let Some(previous) = &self.previous else {
            return;
        };
        let same = |step: &Step| step.path == path;
        let ahead = previous.iter().skip(self.at).position(same);
        let found = ahead.map(|ahead| self.at + ahead);
        let found = found.or_else(|| previous.iter().position(same));
        // An unknown path probably replaces the one at the same position.
        let at = found.unwrap_or(self.at);
        self.at = at + 1;
        let step = previous.get(at);
        self.predicted = step.map(|step| step.keys.clone()).unwrap_or_default();
        self.prefetches_left = MAX_PREFETCHES;
    }

    pub fn record_lookup(&mut self, key: &LookupKey) {
        if let Some(at) = self.predicted.iter().position(|predicted| predicted == key) {
            self.predicted.remove(at);
            self.prefetches_left = MAX_PREFETCHES;
        }
        let Some(step) = self.own.last_mut() else {
            return;
        };
        if self.keys < MAX_LEN && step.keys.len() < MAX_PER_STEP && !step.keys.contains(key) {
            self.keys += 1;
            step.keys.push(key.clone());
        }
    }

    pub fn expects(&self, key: &LookupKey) -> bool {
        self.predicted.contains(key)
    }

    /// The lookups to prefetch now.
    pub fn predicted(&mut self) -> Vec<LookupKey> {
        match self.prefetches_left {
            _ if !Optimization::LookupPrefetch.is_enabled()
                || !Optimization::LookupCache.is_enabled() =>
            {
                Vec::new()
            }
            0 => Vec::new(),
            _ => {
                self.prefetches_left -= 1;
                self.predicted.clone()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::abi::SYS_READLINKAT;

    fn key(path: &str) -> LookupKey {
        LookupKey {
            nr: SYS_READLINKAT,
            flags: 0,
            path: path.as_bytes().to_vec(),
        }
    }

    #[test]
    fn the_previous_run_predicts_the_next() {
        let traces = AccessTraces::default();
        let walk = |steps: &[(&[u8], &[&str])]| {
            let mut trace = traces.begin("cc1");
            let mut expected = Vec::new();
            for (path, keys) in steps {
                trace.record_open(path);
                expected.push(trace.predicted().len());
                keys.iter().for_each(|path| trace.record_lookup(&key(path)));
            }
            traces.publish(trace);
            expected
        };
        let first: [(&[u8], &[&str]); 3] = [(b"a", &["1", "2", "1"]), (b"b", &[]), (b"a", &["3"])];
        assert_eq!(walk(&first), [0, 0, 0]);
        assert_eq!(walk(&first), [2, 0, 1]);
        assert_eq!(walk(&[(b"c", &[]), (b"b", &[]), (b"a", &["4"])]), [2, 0, 1]);
        assert_eq!(walk(&[(b"a", &[])]), [1]);
        let mut other = traces.begin("as");
        other.record_open(b"a");
        assert!(other.predicted().is_empty());
    }

    #[test]
    fn mispredictions_end_prefetching() {
        let traces = AccessTraces::default();
        let mut trace = traces.begin("gcc");
        for path in ["1", "2", "3"] {
            trace.record_lookup(&key(path));
        }
        traces.publish(trace);
        let mut trace = traces.begin("gcc");
        assert_eq!(trace.predicted().len(), 3);
        trace.record_lookup(&key("1"));
        assert!(trace.expects(&key("2")) && !trace.expects(&key("1")));
        for left in [2, 2, 0] {
            assert_eq!(trace.predicted().len(), left);
            trace.record_lookup(&key("other"));
        }
        assert!(traces.begin_child("gcc").predicted().is_empty());
    }

    #[test]
    fn traces_are_bounded() {
        let traces = AccessTraces::default();
        for program in 0..3 * MAX_PROGRAMS {
            let mut trace = AccessTrace::default();
            for number in 0..2 * MAX_LEN {
                if number % 100 == 0 {
                    trace.record_open(b"a");
                }
                trace.record_lookup(&key(&number.to_string()));
            }
            assert!(trace.own.iter().all(|step| step.keys.len() <= MAX_PER_STEP));
            assert!(trace.keys <= MAX_LEN);
            trace.program = program.to_string();
            traces.publish(trace);
        }
        assert!(lock(&traces.0).len() <= MAX_PROGRAMS);
    }
}
