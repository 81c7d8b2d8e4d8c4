//! Noise handshakes whose ephemeral keys come from getrandom(2).
//!
//! In a static binary, snow's own source needs `/dev/random`, which a container may lack.

use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use snow::{Builder, Error};

use crate::sys::unix;
use crate::wire::keys::Key;

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";

pub(crate) fn builder<'a>(key: &'a Key, prologue: &'a [u8]) -> Result<Builder<'a>, Error> {
    Builder::with_resolver(PATTERN.parse()?, Box::new(KernelRandom))
        .psk(0, key)?
        .prologue(prologue)
}

struct KernelRandom;

impl Random for KernelRandom {
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        unix::random(bytes);
        Ok(())
    }
}

impl CryptoResolver for KernelRandom {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        Some(Box::new(KernelRandom))
    }

    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        DefaultResolver.resolve_dh(choice)
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        DefaultResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        DefaultResolver.resolve_cipher(choice)
    }
}
