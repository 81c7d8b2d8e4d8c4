//! The inputs between two checked entries of the task log, and their encoding in it.

use std::collections::{HashMap, HashSet};

/// Precedes the key, the length and the words of a directory's status. It is no digest.
const DIRECTORY: u64 = 0;

#[derive(Debug, Default, PartialEq)]
pub struct InputSet {
    digests: HashSet<u64>,
    /// The first status of each directory, which a replay returns again. It changes with any file that is
    /// created there, and Python asks for it at each import. The names are inputs of their own.
    directories: HashMap<u64, Vec<u64>>,
    /// The length of the encoding.
    words: usize,
}

impl InputSet {
    pub fn add_digest(&mut self, digest: u64) {
        self.words += usize::from(self.digests.insert(digest.max(DIRECTORY + 1)));
    }

    pub fn has_digest(&self, digest: u64) -> bool {
        self.digests.contains(&digest.max(DIRECTORY + 1))
    }

    pub fn add_directory(&mut self, key: u64, status: &[u8]) {
        self.directories.entry(key).or_insert_with(|| {
            self.words += 3 + status.len() / 8;
            words_of(status).collect()
        });
    }

    pub fn directory(&self, key: u64) -> Option<Vec<u8>> {
        self.directories.get(&key).map(|it| bytes_of(it))
    }

    pub fn encoded_len(&self) -> u64 {
        8 * self.words as u64
    }

    pub fn encode(self) -> Vec<u8> {
        let mut words = Vec::from_iter(self.digests);
        for (key, status) in self.directories {
            words.extend([DIRECTORY, key, status.len() as u64]);
            words.extend(status);
        }
        bytes_of(&words)
    }

    /// An entry that was interrupted may have left inputs too, so `bytes` can have several encodings.
    pub fn decode(bytes: &[u8]) -> Option<InputSet> {
        let (mut set, mut words) = (InputSet::default(), words_of(bytes));
        while let Some(word) = words.next() {
            if word == DIRECTORY {
                let (key, len) = (words.next()?, words.next()? as usize);
                let status = Vec::from_iter(words.by_ref().take(len));
                set.add_directory(key, &bytes_of(&status));
            } else {
                set.add_digest(word);
            }
        }
        Some(set)
    }
}

fn words_of(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it))
}

fn bytes_of(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|it| it.to_le_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoding_has_each_digest_and_the_first_status_of_each_directory() {
        let mut set = InputSet::default();
        for digest in [DIRECTORY, 7, 7] {
            set.add_digest(digest);
        }
        set.add_directory(7, &[0; 16]);
        set.add_directory(7, &[1; 16]);
        let len = set.encoded_len();
        let bytes = set.encode();
        assert_eq!((len, bytes.len()), (56, 56));
        let set = InputSet::decode(&bytes).unwrap();
        assert!(set.has_digest(DIRECTORY) && set.has_digest(7) && !set.has_digest(2));
        assert_eq!(
            (set.directory(7), set.directory(2)),
            (Some(vec![0; 16]), None)
        );
    }
}
