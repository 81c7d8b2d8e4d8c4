//! Warns as soon as a job has outgrown the space for its checkpoints.

use std::time::{Duration, Instant};

use crate::home::checkpoint::saved::unfinished::place;
use crate::home::warden::tree::Process;
use crate::sys::nameless;
use crate::wire::units::bytes;

/// When a job that is not sampled for another reason is first measured, and how often afterwards.
const DELAY: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(30);

pub struct Space {
    /// The size of the job at which the filesystem is asked again.
    next_size: u64,
    next_at: Instant,
}

impl Default for Space {
    fn default() -> Space {
        Space {
            next_size: 0,
            next_at: Instant::now() + DELAY,
        }
    }
}

impl Space {
    /// When the job that `first` leads is to be measured.
    pub fn deadline(&self, first: &Process) -> Option<Instant> {
        let is_watched = first.settings().checkpoint_file.is_some() && self.next_size < u64::MAX;
        is_watched.then_some(self.next_at)
    }

    /// `size` is the memory of the job that `first` leads. Returns a warning at most once.
    pub fn check(&mut self, first: &Process, size: u64) -> Option<String> {
        self.next_at = Instant::now() + INTERVAL;
        let name = first.settings().checkpoint_file.as_ref();
        let name = name.filter(|_| size > self.next_size)?;
        self.next_size = size + size / 8;
        let free = nameless::available(place(first.pid().0, name).parent()?)?;
        (free < size).then(|| {
            self.next_size = u64::MAX;
            format!(
                "warning: the job has {} of memory, but only {} are free for the checkpoints {name}.*; \
                 it cannot be saved until there is room",
                bytes(size as f64),
                bytes(free as f64)
            )
        })
    }
}
