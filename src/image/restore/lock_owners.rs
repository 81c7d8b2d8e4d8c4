//! Threads that have a lock by their number. The GNU C library writes it into some kinds of locks, and knows by it later who has them. So where such a
//! thread goes on with another number, its library must keep the former one.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::image::Thread;
use crate::sys::mem::word32;
use crate::sys::pagemap::PAGE;
use crate::sys::regs::NO_CALL;
use crate::sys::regs::index::ORIG_RAX;

/// Bytes of a lock that are looked at.
const LOCK: usize = 40;
/// Where a `pthread_mutex_t` has its owner, and a `pthread_rwlock_t` its writer.
const OWNER: usize = 8;
const WRITER: usize = 24;

/// Threads of which no lock has been seen, in ascending order.
#[derive(Clone)]
pub struct Owners(Arc<Mutex<Vec<u32>>>);

impl Owners {
    /// For these threads. One with its number in a register may be taking a lock.
    pub fn among<'t>(threads: impl Iterator<Item = &'t Thread>) -> Owners {
        let free = threads.filter(|thread| !is_in_registers(thread));
        let mut free: Vec<u32> = free.map(|thread| thread.tid as u32).collect();
        free.sort_unstable();
        Owners(Arc::new(Mutex::new(free)))
    }

    /// Looks for their locks in what is read of `memory`, where that gives whole pages.
    pub fn in_passing<R: Read>(&self, memory: R) -> Passing<R> {
        Passing(memory, self.clone())
    }

    /// Whether it is one of them, and has no lock.
    pub fn is_free(&self, tid: i32) -> bool {
        self.free().contains(&(tid as u32))
    }

    fn free(&self) -> MutexGuard<'_, Vec<u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Memory, and who looks at it.
pub struct Passing<R>(R, Owners);

impl<R: Read> Read for Passing<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(bytes)?;
        if len.is_multiple_of(PAGE as usize) {
            look(&mut self.1.free(), &bytes[..len]);
        }
        Ok(len)
    }
}

/// Takes those from `free` that have a lock in these pages.
fn look(free: &mut Vec<u32>, pages: &[u8]) {
    let (Some(&least), Some(&most)) = (free.first(), free.last()) else {
        return;
    };
    let number = |word: &[u8; 8]| u64::from_le_bytes(*word) as u32;
    let is_near = |word: &[u8; 8]| number(word).wrapping_sub(least) <= most - least;
    let (lines, _) = pages.as_chunks::<8>().0.as_chunks::<8>();
    for (line, words) in lines.iter().enumerate() {
        // Written out, this takes a third of the time.
        let [a, b, c, d, e, f, g, h] = words;
        let any = |a, b, c, d| is_near(a) || is_near(b) || is_near(c) || is_near(d);
        if !any(a, b, c, d) && !any(e, f, g, h) {
            continue;
        }
        for (at, word) in (line * words.len()..).zip(words) {
            if let Ok(found) = free.binary_search(&number(word))
                && is_in_lock(pages, at * word.len())
            {
                free.remove(found);
            }
        }
    }
}

fn is_in_registers(thread: &Thread) -> bool {
    /// Those that a function keeps for its caller come first.
    const KEPT: usize = 6;
    let computes = thread.regs.get(ORIG_RAX) == Some(&NO_CALL);
    let mut used = thread
        .regs
        .iter()
        .take(if computes { ORIG_RAX } else { KEPT });
    used.any(|word| *word == thread.tid as u64)
}

/// Whether the number at this place looks like that of a lock's owner; it may, where the rest is not there to be seen.
fn is_in_lock(bytes: &[u8], at: usize) -> bool {
    let words = |before: usize| {
        let lock = bytes.get(at.checked_sub(before)?..)?.get(..LOCK)?;
        Some(std::array::from_fn(|word| word32(lock, word * 4)))
    };
    words(OWNER).is_none_or(is_mutex) || words(WRITER).is_none_or(is_written)
}

/// One that is taken, of a kind whose owner counts.
fn is_mutex([lock, _, owner, users, kind, ..]: [u32; LOCK / 4]) -> bool {
    const RECURSIVE_OR_CHECKED: u32 = 3;
    const ROBUST_OR_INHERITING: u32 = 16 | 32;
    /// These, and whether it is shared or elided.
    const KINDS: u32 = RECURSIVE_OR_CHECKED | ROBUST_OR_INHERITING | 128 | 256 | 512;
    const NUMBER: u32 = (1 << 30) - 1;
    let is_taken = match kind & ROBUST_OR_INHERITING {
        0 => matches!((kind & RECURSIVE_OR_CHECKED, lock), (1 | 2, 1 | 2)),
        _ => lock & NUMBER == owner,
    };
    is_taken && kind & !KINDS == 0 && (1..1 << 16).contains(&users)
}

/// A lock for readers and writers that a writer has.
fn is_written([readers, _, phase, writers, unused, also_unused, ..]: [u32; LOCK / 4]) -> bool {
    const WRITTEN: u32 = 3;
    let futexes = matches!((phase, writers), (1 | 3, 1 | 3));
    readers & WRITTEN == WRITTEN && futexes && (unused, also_unused) == (0, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether thread 700 has no lock if these words stand in a page.
    fn is_free_with(words: &[u32]) -> bool {
        let mut page = vec![0; 128];
        page.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        page.resize(4096, 0);
        let mut free = vec![600, 700, 800];
        look(&mut free, &page);
        assert!(free.contains(&600) && free.contains(&800));
        free.contains(&700)
    }

    #[test]
    fn only_locks_count_whose_owner_does() {
        assert!(!is_free_with(&[1, 3, 700, 1, 1]), "recursive");
        assert!(!is_free_with(&[2, 0, 700, 1, 2 | 512]), "checked");
        assert!(!is_free_with(&[700, 1, 700, 1, 16 | 128]), "robust");
        assert!(!is_free_with(&[3, 0, 1, 1, 0, 0, 700]), "written");
        assert!(is_free_with(&[1, 0, 700, 1, 0]), "plain");
        assert!(is_free_with(&[700; 20]) && is_free_with(&[0, 0, 700]));
    }
}
