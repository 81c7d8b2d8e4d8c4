//! The digest by which a script recognizes an output that the host has.

/// An input is padded with zeros to a multiple of this.
pub(crate) const CHUNK: usize = 256;

/// The key of a universal hash function that is small enough for the stub.
///
/// NH reduces each chunk to 128 bits. Their 32-bit parts are the coefficients of a polynomial modulo
/// 2^61 - 1, which is evaluated at a point below 2^60. Two inputs of equal length and n chunks thus
/// collide for at most 2^-64 + 4n / 2^60 of the keys: about 2^-48 for 256 KiB.
#[repr(C)]
pub(crate) struct Key {
    pub pairs: [[u64; 2]; CHUNK / 16],
    /// Times 8, so that a product splits at bit 61.
    pub point: u64,
}

impl Key {
    /// Extends a digest, which starts at 0.
    pub fn add(&self, mut digest: u64, chunk: &[u8; CHUNK]) -> u64 {
        let mut sum = 0u128;
        for (words, key) in chunk.as_chunks().0.iter().zip(&self.pairs) {
            let words = u128::from_le_bytes(*words);
            let low = (words as u64).wrapping_add(key[0]);
            let high = ((words >> 64) as u64).wrapping_add(key[1]);
            sum = sum.wrapping_add(u128::from(low) * u128::from(high));
        }
        for _ in 0..4 {
            let product = u128::from(digest + u64::from(sum as u32)) * u128::from(self.point);
            digest = (product >> 64) as u64 + (product as u64 >> 3);
            sum >>= 32;
        }
        digest
    }
}
