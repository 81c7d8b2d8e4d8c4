//! Digests of pages, by which two nodes find out whether they have the same one.
//!
//! This is NH (Black, Halevi, Krawczyk, Krovetz and Rogaway, *UMAC*, 1999) with words of 64 bits: whatever two different pages hold, one key in 2⁶⁴ gives
//! them the same digest. It takes less time than a copy of the page.

use std::io;

use serde::{Deserialize, Serialize};

use crate::sys::abi::PAGE;
use crate::sys::process::random;

pub type Digest = u128;

/// As many random bytes as a page has. The contents of pages must not depend on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key(#[serde(with = "crate::wire::bytes")] Vec<u8>);

impl Key {
    /// # Errors
    ///
    /// When the kernel gives no random bytes.
    pub fn new() -> io::Result<Key> {
        let mut bytes = vec![0; PAGE as usize];
        // The kernel never cuts so few short.
        bytes.chunks_mut(256).try_for_each(random)?;
        Ok(Key(bytes))
    }

    /// Whether one that has come from elsewhere is a key.
    pub fn can_be(&self) -> bool {
        self.0.len() == PAGE as usize
    }

    /// That of each page in `contents`.
    pub fn digests<'a>(&'a self, contents: &'a [u8]) -> impl Iterator<Item = Digest> + 'a {
        let pages = contents.as_chunks::<{ PAGE as usize }>().0.iter();
        pages.map(|page| self.digest(page))
    }

    fn digest(&self, page: &[u8]) -> Digest {
        let mut sum: Digest = 0;
        for (pair, key) in page.as_chunks().0.iter().zip(self.0.as_chunks().0) {
            let (pair, key) = (u128::from_le_bytes(*pair), u128::from_le_bytes(*key));
            let low = (pair as u64).wrapping_add(key as u64);
            let high = ((pair >> 64) as u64).wrapping_add((key >> 64) as u64);
            sum = sum.wrapping_add(u128::from(low) * u128::from(high));
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn each_bit_and_its_place_count() {
        let (key, mut page) = (Key::new().unwrap(), vec![0; PAGE as usize]);
        let zeros = key.digest(&page);
        let mut seen = HashSet::from([zeros]);
        for bit in 0..page.len() * 8 {
            page[bit / 8] ^= 1 << (bit % 8);
            assert!(seen.insert(key.digest(&page)), "bit {bit}");
            page[bit / 8] = 0;
        }
        let two: Vec<Digest> = key.digests(&page.repeat(2)).collect();
        assert_eq!(two, [zeros; 2]);
        assert_ne!(Key::new().unwrap().digest(&page), zeros);
    }
}
