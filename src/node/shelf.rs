//! Programs and libraries that guests of this node have mapped: which are kept for the next ones.

use std::collections::HashMap;
use std::fs::File;
use std::time::{Duration, Instant};

use crate::wire::control::HomeFile;

/// What nobody has asked for in this time is given up.
const IDLE: Duration = Duration::from_secs(900);

/// A file is worth fetching whole when so many hosts have lacked it. Of so many files that is remembered.
const POPULAR: usize = 3;
const LACKED: usize = 1024;

/// What users' guests have mapped. Nobody finds what is another user's: he would learn what that runs.
#[derive(Default)]
pub struct Shelf {
    files: HashMap<(u32, HomeFile), Shelved>,
    /// The hosts that have asked for a file in vain.
    lacked: HashMap<(u32, HomeFile), Vec<usize>>,
}

/// The contents of one.
pub struct Shelved {
    pub contents: File,
    pub bytes: u64,
    pub used: Instant,
}

impl Shelf {
    pub fn find(&mut self, uid: u32, file: &HomeFile, now: Instant) -> Option<&File> {
        let kept = self.files.get_mut(&(uid, file.clone()))?;
        kept.used = now;
        Some(&kept.contents)
    }

    /// A host has not found a file: whether it is to fetch all of it for those to come.
    pub fn lacks(&mut self, name: (u32, HomeFile), host: usize) -> bool {
        if self.lacked.len() == LACKED {
            self.lacked.clear();
        }
        let hosts = self.lacked.entry(name).or_default();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
        let popular = hosts.len() == POPULAR;
        if popular {
            hosts.clear();
        }
        popular
    }

    /// Takes them in, in the place of those that have not been used for longest, if `most` bytes leave room for them.
    pub fn keep(&mut self, name: (u32, HomeFile), kept: Shelved, most: u64) {
        if kept.bytes > most {
            return;
        }
        self.files.remove(&name);
        while self.bytes() + kept.bytes > most
            && let Some((oldest, _)) = self.files.iter().min_by_key(|(_, kept)| kept.used)
        {
            let oldest = oldest.clone();
            self.files.remove(&oldest);
        }
        self.files.insert(name, kept);
    }

    fn bytes(&self) -> u64 {
        self.files.values().map(|kept| kept.bytes).sum()
    }

    /// Gives up what was not used for long.
    pub fn tidy(&mut self, now: Instant) {
        let is_used = |kept: &Shelved| now.saturating_duration_since(kept.used) < IDLE;
        self.files.retain(|_, kept| is_used(kept));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn what_was_not_used_for_longest_makes_room() {
        let begin = Instant::now();
        let at = |second: u64| begin + Duration::from_secs(second);
        let file = |inode: u64| HomeFile {
            home: Ipv4Addr::LOCALHOST,
            name: (1, inode),
            size: 0,
            changed: [0; 2],
        };
        let kept = |bytes: u64, second: u64| Shelved {
            contents: File::open("/dev/null").unwrap(),
            bytes,
            used: at(second),
        };
        let mut shelf = Shelf::default();
        shelf.keep((7, file(1)), kept(40, 0), 100);
        shelf.keep((7, file(2)), kept(40, 1), 100);
        assert!(shelf.find(7, &file(1), at(2)).is_some());
        assert!(shelf.find(8, &file(1), at(2)).is_none(), "another user's");
        shelf.keep((7, file(4)), kept(101, 3), 100);
        shelf.keep((7, file(3)), kept(50, 3), 100);
        assert!(shelf.find(7, &file(2), at(4)).is_none());
        assert!(shelf.find(7, &file(1), at(4)).is_some());
        // The same once more takes no more room.
        shelf.keep((7, file(3)), kept(60, 5), 100);
        assert_eq!(shelf.bytes(), 100);
        shelf.tidy(at(4) + IDLE);
        assert_eq!((shelf.files.len(), shelf.bytes()), (1, 60));
        let told = [1, 1, 2, 3, 4].map(|host| shelf.lacks((7, file(9)), host));
        assert_eq!(told, [false, false, false, true, false]);
    }
}
