//! Compression of data in transit. A receiver recognizes the format, and a sender uses zstd only for
//! a receiver that has [announced](Features::ZSTD) it.

use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;

use super::extension::Features;

/// No DEFLATE stream starts like this: it would be a stored block whose two lengths disagree.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The fastest of the ordinary levels, in both formats.
const LEVEL: u8 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Compressor {
    /// Raw DEFLATE, which all releases read.
    #[default]
    Deflate,
    Zstd,
}

impl Compressor {
    pub fn for_peer(features: Features) -> Compressor {
        match features.contains(Features::ZSTD) {
            true => Compressor::Zstd,
            false => Compressor::Deflate,
        }
    }

    /// The result may be longer than `plain`.
    pub fn compress(self, plain: &[u8]) -> Vec<u8> {
        if self == Compressor::Zstd {
            let mut output = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
            // It fails only for lack of memory.
            if zstd_safe::compress(&mut output, plain, LEVEL.into()).is_ok() {
                return output;
            }
        }
        compress_to_vec(plain, LEVEL)
    }
}

/// Returns `None` if `bytes` are malformed, or expand to more than `limit`.
pub(crate) fn decompress(bytes: &[u8], limit: usize) -> Option<Vec<u8>> {
    if !bytes.starts_with(&ZSTD_MAGIC) {
        return decompress_to_vec_with_limit(bytes, limit).ok();
    }
    let len = zstd_safe::get_frame_content_size(bytes).ok()??;
    let mut plain = Vec::with_capacity(usize::try_from(len).ok().filter(|it| *it <= limit)?);
    zstd_safe::decompress(&mut plain, bytes).ok()?;
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text() -> Vec<u8> {
        Vec::from_iter((0..2000).flat_map(|n| format!("line {n}\n").into_bytes()))
    }

    #[test]
    fn an_older_peer_gets_deflate() {
        let compress = |features| Compressor::for_peer(features).compress(&text());
        let inflated = decompress_to_vec_with_limit(&compress(Features::EXTENSIONS), 1 << 20);
        assert_eq!(inflated.ok(), Some(text()));
        assert!(compress(Features::SUPPORTED).starts_with(&ZSTD_MAGIC));
    }

    #[test]
    fn malformed_and_oversized_input_is_refused() {
        for compressor in [Compressor::Deflate, Compressor::Zstd] {
            let (bytes, len) = (compressor.compress(&text()), text().len());
            assert_eq!(decompress(&bytes, len), Some(text()));
            assert_eq!(decompress(&bytes, len - 1), None);
            for index in (0..bytes.len()).step_by(7) {
                assert_eq!(decompress(&bytes[..index], len), None);
                let mut damaged = bytes.clone();
                damaged[index] ^= 0x55;
                assert!(decompress(&damaged, len).is_none_or(|it| it.len() <= len));
            }
        }
        let two_frames = Compressor::Zstd.compress(&text()).repeat(2);
        assert_eq!(decompress(&two_frames, text().len()), None);
    }
}
