//! Derives keys from the cluster's secret.
//!
//! Anything authenticated with a key lets an eavesdropper test guesses of the secret. A secret that
//! a person may have chosen therefore goes through Argon2id. The salt is the same in all clusters,
//! because nodes share nothing but the secret before their first datagram.

use std::sync::{Mutex, PoisonError};

use argon2::{Algorithm, Argon2, Params, Version};
use hmac::Mac;

use super::auth::keyed;
use crate::config::Secret;

pub type Key = [u8; 32];

const SALT: &[u8] = b"mos cluster secret 1";
const MEMORY_KIB: u32 = 32 << 10;
const PASSES: u32 = 6;
/// The three secrets of the configuration in force, and those of the next one.
const CACHED: usize = 6;

/// Each purpose has an independent key.
#[derive(Clone, Copy)]
pub enum Purpose {
    Gossip,
    /// The handshake of an unencrypted connection.
    Proof,
    Noise,
}

/// Only the first call for a secret is slow.
pub fn derive(secret: &Secret, purpose: Purpose) -> Key {
    let mac = match secret.is_generated() {
        true => keyed(&secret.0),
        false => keyed(&stretch_cached(secret)),
    };
    let label = match purpose {
        Purpose::Gossip => "mos gossip key",
        Purpose::Proof => "mos proof key",
        Purpose::Noise => "mos noise key",
    };
    mac.chain_update(label).finalize().into_bytes().into()
}

fn stretch_cached(secret: &Secret) -> Key {
    static RECENT: Mutex<Vec<(Secret, Key)>> = Mutex::new(Vec::new());
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    let entry = match recent.iter().position(|(known, _)| known == secret) {
        Some(index) => recent.remove(index),
        None => (secret.clone(), stretch(secret)),
    };
    recent.insert(0, entry);
    recent.truncate(CACHED);
    recent[0].1
}

fn stretch(secret: &Secret) -> Key {
    let params = Params::new(MEMORY_KIB, PASSES, 1, None).expect("the parameters are in range");
    let mut key = Key::default();
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(&secret.0, SALT, &mut key)
        .expect("not enough memory to derive the cluster's key");
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value is from the reference `argon2` program. Changing it disconnects older nodes.
    #[test]
    fn a_chosen_secret_is_stretched() {
        let key = derive(&Secret(b"secret".to_vec()), Purpose::Gossip);
        assert_eq!(key[..8], [98, 82, 108, 178, 125, 77, 16, 105]);
    }
}
