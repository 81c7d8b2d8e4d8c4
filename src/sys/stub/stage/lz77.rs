//! Compression of scripts, with a decoder that is small enough for the stub.
//!
//! Each token has a byte with the number of literals, a byte with the length of a match, the match's
//! distance in two little-endian bytes, and the literals. The literals are output before the match.

#[cfg(not(stage))]
pub(crate) fn compress(input: &[u8]) -> Vec<u8> {
    const MAX_LEN: usize = u8::MAX as usize;
    const HASH_BITS: u32 = 12;
    let (mut output, mut last_seen) = (Vec::new(), vec![0; 1 << HASH_BITS]);
    let (mut start, mut next) = (0, 0);
    while start < input.len() {
        let (mut len, mut distance) = (0, 0);
        if let Some(word) = input[next..].first_chunk() {
            let hash = u64::from_le_bytes(*word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let from = std::mem::replace(&mut last_seen[(hash >> (64 - HASH_BITS)) as usize], next);
            distance = u16::try_from(next - from).unwrap_or(0);
            if distance > 0 && input[from..].starts_with(word) {
                let max_len = MAX_LEN.min(input.len() - next);
                while len < max_len && input[from + len] == input[next + len] {
                    len += 1;
                }
            }
        }
        if len == 0 && next - start < MAX_LEN && next < input.len() {
            next += 1;
            continue;
        }
        let [low, high] = distance.to_le_bytes();
        output.extend_from_slice(&[(next - start) as u8, len as u8, low, high]);
        output.extend_from_slice(&input[start..next]);
        next += len;
        start = next;
    }
    output
}

/// # Safety
///
/// `input` must come from `compress`, and `to` be a separate buffer with room for the original.
#[cfg(any(stage, test))]
pub unsafe fn decompress(mut input: &[u8], mut to: *mut u8) {
    while let [count, len, low, high, rest @ ..] = input
        && let Some((literals, rest)) = rest.split_at_checked((*count).into())
    {
        let distance = u16::from_le_bytes([*low, *high]).into();
        // SAFETY: see above; a match starts within the output so far.
        unsafe {
            to.copy_from_nonoverlapping(literals.as_ptr(), literals.len());
            to = to.add(literals.len());
            for _ in 0..*len {
                *to = *to.sub(distance);
                to = to.add(1);
            }
        }
        input = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_runs_and_distant_repeats_are_restored() {
        let unique = Vec::from_iter((0..300u16).flat_map(u16::to_le_bytes));
        let data = [&unique[..], &unique, &vec![7; 1 << 16], &unique].concat();
        for len in (0..1500).chain([data.len()]) {
            let mut restored = vec![0xee; len + 1];
            // SAFETY: the buffer is longer than the original.
            unsafe { decompress(&compress(&data[..len]), restored.as_mut_ptr()) };
            assert_eq!(restored, [&data[..len], &[0xee]].concat());
        }
        assert!(compress(&data).len() < 2500);
    }
}
