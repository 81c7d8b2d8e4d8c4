//! The keys of one direction of a carrier.

use hmac::Mac;
use ring::aead::{self, Aad, LessSafeKey, Nonce, Tag, UnboundKey};

use crate::wire::auth::keyed;
use crate::wire::keys::Key;

pub const TAG_LEN: usize = 16;
/// The bytes after which a key is replaced. RFC 8446 allows AES-GCM about 360 times as many.
pub const KEY_LIMIT: u64 = 1 << 30;

/// The discriminants are sent to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    ChaCha20Poly1305 = 1,
    Aes256Gcm = 2,
}

impl Algorithm {
    pub fn decode(byte: u8) -> Option<Algorithm> {
        [Algorithm::ChaCha20Poly1305, Algorithm::Aes256Gcm]
            .into_iter()
            .find(|it| *it as u8 == byte)
    }
}

/// What a link process announces. Older ones announce nothing, and unknown bits are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer(pub u64);

impl Offer {
    const KEY_CHANGES: u64 = 1 << 0;
    const HARDWARE_AES: u64 = 1 << 1;

    pub fn of_this_cpu() -> Offer {
        let has_aes = is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq");
        Offer(Offer::KEY_CHANGES | if has_aes { Offer::HARDWARE_AES } else { 0 })
    }

    /// `None` if the key of the handshake must be kept.
    pub fn choose(self, peer: Offer) -> Option<Algorithm> {
        let both_have = |bit: u64| self.0 & peer.0 & bit != 0;
        both_have(Offer::KEY_CHANGES).then(|| match both_have(Offer::HARDWARE_AES) {
            true => Algorithm::Aes256Gcm,
            false => Algorithm::ChaCha20Poly1305,
        })
    }
}

pub struct Cipher {
    secret: Key,
    key: LessSafeKey,
    records: u64,
    bytes: u64,
}

impl Cipher {
    /// With ChaCha20-Poly1305 and a key of the handshake, this is Noise's transport.
    pub fn new(algorithm: Algorithm, secret: Key) -> Cipher {
        let algorithm = match algorithm {
            Algorithm::ChaCha20Poly1305 => &aead::CHACHA20_POLY1305,
            Algorithm::Aes256Gcm => &aead::AES_256_GCM,
        };
        let key = UnboundKey::new(algorithm, &secret).expect("both have keys of 256 bits");
        Cipher {
            secret,
            key: LessSafeKey::new(key),
            records: 0,
            bytes: 0,
        }
    }

    /// Replaces the key with one that is derived from it.
    pub fn change_key(&mut self, algorithm: Algorithm) {
        let mac = keyed(&self.secret)
            .chain_update("mos link key change")
            .chain_update([algorithm as u8]);
        *self = Cipher::new(algorithm, mac.finalize().into_bytes().into());
    }

    pub fn is_at_limit(&self) -> bool {
        self.bytes >= KEY_LIMIT
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; aead::NONCE_LEN];
        nonce[4..].copy_from_slice(&self.records.to_le_bytes());
        self.records += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    pub fn encrypt(&mut self, data: &mut [u8]) -> Tag {
        self.bytes += (data.len() + TAG_LEN) as u64;
        let nonce = self.next_nonce();
        self.key
            .seal_in_place_separate_tag(nonce, Aad::empty(), data)
            .expect("a record is far shorter than the algorithms allow")
    }

    /// Returns the length of the plaintext, or `None` if the record is not authentic.
    pub fn decrypt(&mut self, record: &mut [u8]) -> Option<usize> {
        let nonce = self.next_nonce();
        let plain = self.key.open_in_place(nonce, Aad::empty(), record).ok()?;
        Some(plain.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aes_needs_both_cpus() {
        let [fast, slow] = [Offer::HARDWARE_AES, 0].map(|it| Offer(Offer::KEY_CHANGES | it));
        assert_eq!(fast.choose(Offer(!0)), Some(Algorithm::Aes256Gcm));
        assert_eq!(fast.choose(slow), Some(Algorithm::ChaCha20Poly1305));
        assert_eq!(slow.choose(fast), Some(Algorithm::ChaCha20Poly1305));
        assert_eq!(fast.choose(Offer(Offer::HARDWARE_AES)), None);
    }
}
