//! Chance that can be repeated: a failing test says its seed.

use std::sync::LazyLock;

/// xorshift.
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(seed.max(1))
    }

    pub fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub fn pick<'a, T>(&mut self, options: &'a [T]) -> &'a T {
        &options[self.below(options.len() as u64) as usize]
    }

    /// A number from 0 to `end - 1`.
    pub fn below(&mut self, end: u64) -> u64 {
        (self.next() >> 11) % end
    }
}

/// The seed in `MOS_SEED`; otherwise a random one in the stress suite, and a fixed one in the others.
pub fn seed() -> u64 {
    static SEED: LazyLock<u64> = LazyLock::new(|| match std::env::var("MOS_SEED") {
        Ok(text) => text.parse().expect("MOS_SEED must be a number"),
        Err(_) if super::STRESS => mos::sys::unix::random_u64(),
        Err(_) => 0x9e37_79b9_7f4a_7c15,
    });
    println!("MOS_SEED={}", *SEED);
    *SEED
}
