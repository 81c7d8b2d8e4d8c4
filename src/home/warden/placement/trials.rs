//! Recognizes workers under `--workers` without a history. This module does no I/O.
//!
//! A program is on trial once it has more instances than home has CPUs. It is a worker unless an
//! instance soon exits or has a child, as short commands, shells and compiler drivers do.

use std::collections::HashMap;
use std::time::{Duration, Instant};

const LENGTH: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq)]
enum Trial {
    Until(Instant),
    Worker,
    /// The history applies.
    Over,
}

pub struct Trials {
    home_cpus: usize,
    programs: HashMap<Vec<u8>, Trial>,
}

impl Trials {
    pub fn new(home_cpus: usize) -> Trials {
        Trials {
            home_cpus,
            programs: HashMap::new(),
        }
    }

    /// Takes a new instance of a program that has no history from an earlier instance's exit.
    pub fn on_instance(
        &mut self,
        program: &[u8],
        count_others: impl FnOnce() -> usize,
        now: Instant,
    ) {
        if !self.programs.contains_key(program) && count_others() >= self.home_cpus {
            self.programs
                .insert(program.to_vec(), Trial::Until(now + LENGTH));
        }
    }

    /// An instance has exited, or has a child.
    pub fn end(&mut self, program: &[u8]) {
        if let Some(trial) = self.programs.get_mut(program) {
            *trial = Trial::Over;
        }
    }

    /// Returns the programs that have just turned out to be workers.
    pub fn advance(&mut self, now: Instant) -> Vec<Vec<u8>> {
        let mut workers = Vec::new();
        for (program, trial) in &mut self.programs {
            if matches!(*trial, Trial::Until(end) if end <= now) {
                *trial = Trial::Worker;
                workers.push(program.clone());
            }
        }
        workers
    }

    pub fn is_pending(&self, program: &[u8]) -> bool {
        matches!(self.programs.get(program), Some(Trial::Until(_)))
    }

    pub fn is_worker(&self, program: &[u8]) -> bool {
        self.programs.get(program) == Some(&Trial::Worker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_outnumbers_the_cpus_and_outlasts_its_trial() {
        let (mut trials, now) = (Trials::new(2), Instant::now());
        for (program, others) in [(b"ld", 1), (b"sh", 2), (b"cc", 2)] {
            trials.on_instance(program, || others, now);
        }
        trials.end(b"sh");
        trials.on_instance(b"sh", || 9, now);
        assert!(trials.advance(now).is_empty() && trials.is_pending(b"cc"));
        assert_eq!(trials.advance(now + LENGTH), [b"cc"]);
        assert!(trials.is_worker(b"cc"));
        trials.end(b"cc");
        assert!(!trials.is_worker(b"cc"));
    }
}
