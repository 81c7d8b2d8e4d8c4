//! The random choice of destinations for `mos playground --shake`.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::sys::unix;

/// The environment variable that carries `--seed` from the playground to its wardens.
pub const SEED_VARIABLE: &str = "MOS_SHAKE_SEED";

/// A sequence of choices that depends only on its seed.
#[derive(Hash)]
pub struct Choices {
    seed: u64,
    made: u64,
}

impl Default for Choices {
    /// Takes the seed from [`SEED_VARIABLE`], or a random one.
    fn default() -> Choices {
        let seed = std::env::var(SEED_VARIABLE)
            .ok()
            .and_then(|text| text.parse().ok());
        Choices {
            seed: seed.unwrap_or_else(unix::random_u64),
            made: 0,
        }
    }
}

impl Choices {
    /// Picks one of `options`; `None` if there is none.
    pub fn pick<T: Copy>(&mut self, options: &[T]) -> Option<T> {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        let index = hasher.finish().checked_rem(options.len() as u64)?;
        self.made += 1;
        Some(options[index as usize])
    }
}
