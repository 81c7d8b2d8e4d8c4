//! The file that each thread of the job has just looked up.
//!
//! The kernel identifies a file only by its inode number. By the next step of the same syscall, the
//! file may have another name, or another file may have the number.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::inodes::Name;
use crate::mrc::protocol::Ino;

/// Threads exit without notice, so records expire.
const LIFETIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Lookups(HashMap<u32, (Name, Ino, Instant)>);

impl Lookups {
    pub fn record(&mut self, tid: u32, name: Name, ino: Ino) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|_, (.., time)| time.elapsed() < LIFETIME);
        }
        self.0.insert(tid, (name, ino, Instant::now()));
    }

    pub fn take(&mut self, tid: u32) -> Option<(Name, Ino)> {
        self.0.remove(&tid).map(|(name, ino, _)| (name, ino))
    }
}
