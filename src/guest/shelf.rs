//! Programs and libraries that the guests of a host have mapped: it has their contents from home once.

use std::fs::File;
use std::sync::{Arc, Mutex};

use crate::guest::mutex::lock;
use crate::sys::abi;
use crate::wire::control::HomeFile;

/// Each takes a descriptor of the host's.
const MANY: usize = 256;

struct Shelved {
    file: HomeFile,
    contents: Arc<File>,
    /// The protections with which home has mapped it, a bit each.
    mapped: u8,
}

/// What they have mapped.
#[derive(Default)]
pub struct Shelf(Mutex<Vec<Shelved>>);

impl Shelf {
    pub fn find(&self, file: &HomeFile) -> Option<Arc<File>> {
        let all = lock(&self.0);
        let found = all.iter().find(|kept| kept.file == *file);
        found.map(|kept| Arc::clone(&kept.contents))
    }

    /// Its descriptor stays open from now on, by which mosd finds it; `false`: it is not taken.
    pub fn add(&self, file: &HomeFile, contents: File) -> bool {
        let mut all = lock(&self.0);
        let taken = all.len() < MANY && !all.iter().any(|kept| kept.file == *file);
        if taken {
            all.push(Shelved {
                file: file.clone(),
                contents: Arc::new(contents),
                mapped: 0,
            });
        }
        taken
    }

    /// Whether home has mapped the file with this protection: it does so again.
    pub fn is_mapped(&self, file: &HomeFile, prot: u64) -> bool {
        let all = lock(&self.0);
        let known = all.iter().find(|kept| kept.file == *file);
        known.is_some_and(|kept| kept.mapped & bit(prot) != 0)
    }

    /// Home has mapped it just now.
    pub fn has_mapped(&self, file: &HomeFile, prot: u64) {
        let mut all = lock(&self.0);
        if let Some(kept) = all.iter_mut().find(|kept| kept.file == *file) {
            kept.mapped |= bit(prot);
        }
    }
}

fn bit(prot: u64) -> u8 {
    const ALL: u64 = abi::PROT_READ | abi::PROT_WRITE | abi::PROT_EXEC;
    1 << (prot & ALL)
}
