//! Pointer constants in the second stage, such as those of a panic's location or of a GOT.

/// Adds `address` to the 64-bit words at the offsets `pointers`.
pub fn relocated(code: &[u8], pointers: &[usize], address: u64) -> Vec<u8> {
    let mut code = code.to_vec();
    for &offset in pointers {
        let word = &mut code.as_chunks_mut().0[offset / 8];
        *word = u64::from_le_bytes(*word)
            .wrapping_add(address)
            .to_le_bytes();
    }
    code
}
