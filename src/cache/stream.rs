//! The contents of one file on a connection: a frame for each chunk.

use std::io::{self, Read, Write};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::cache::Error;
use crate::cache::content::{CHUNK, is_zero};
pub(crate) use crate::image::transfer::compression::Squeeze;
use crate::wire::compression::decompress;
use crate::wire::frame::{read_frame, write_frame};

const HEADER_LIMIT: usize = 16;

/// Append variants only.
#[derive(Serialize, Deserialize)]
pub(crate) enum Header {
    /// The chunk follows.
    Plain,
    /// This many bytes follow.
    Compressed(u32),
    Zeros,
    /// A keepalive: the sender is itself waiting for the chunk.
    Wait,
    /// Replaces the rest of the file.
    Unavailable,
}

/// Sends a chunk, compressed if `squeeze` finds that faster. Returns the bytes of contents sent.
pub(crate) fn send(
    out: &mut impl Write,
    chunk: &[u8],
    mut squeeze: Option<&mut Squeeze>,
) -> io::Result<u64> {
    if is_zero(chunk) {
        return write_frame(out, &Header::Zeros).map(|()| 0);
    }
    let began = Instant::now();
    let compressor = squeeze
        .as_mut()
        .and_then(|it| it.packs().then_some(it.compressor));
    let compressed = compressor.map(|it| it.compress(chunk));
    let (header, bytes) = match &compressed {
        Some(it) if it.len() < chunk.len() => (Header::Compressed(it.len() as u32), &it[..]),
        _ => (Header::Plain, chunk),
    };
    let compressing = began.elapsed();
    write_frame(out, &header)?;
    out.write_all(bytes)?;
    let sending = began.elapsed() - compressing;
    // A short chunk fits in the socket's buffer, and says nothing about the link.
    match squeeze.filter(|_| chunk.len() == CHUNK) {
        Some(it) if compressed.is_some() => {
            it.sent_packed(CHUNK, bytes.len(), compressing, sending)
        }
        Some(it) => it.sent(CHUNK, sending),
        None => {}
    }
    Ok(bytes.len() as u64)
}

/// Fills `chunk`. Returns false if the sender does not have it.
pub(super) fn receive(conn: &mut impl Read, chunk: &mut [u8]) -> Result<bool, Error> {
    loop {
        match read_frame(conn, HEADER_LIMIT)? {
            Header::Wait => continue,
            Header::Unavailable => return Ok(false),
            Header::Zeros => chunk.fill(0),
            Header::Plain => conn.read_exact(chunk)?,
            Header::Compressed(len) => {
                let limit = chunk.len();
                let compressed = chunk.get_mut(..len as usize).ok_or(Error::InvalidChunk)?;
                conn.read_exact(compressed)?;
                match decompress(compressed, limit) {
                    Some(plain) if plain.len() == limit => chunk.copy_from_slice(&plain),
                    _ => return Err(Error::InvalidChunk),
                }
            }
        }
        return Ok(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compressed_chunk_must_have_the_expected_length() {
        let (text, mut wire) = (b"text".repeat(1000), Vec::new());
        write_frame(&mut wire, &Header::Wait).unwrap();
        assert!(send(&mut wire, &text, Some(&mut Squeeze::for_slow_link())).unwrap() < 400);
        let mut chunk = vec![0; text.len()];
        assert!(receive(&mut &wire[..], &mut chunk).unwrap() && chunk == text);
        assert!(receive(&mut &wire[..wire.len() - 1], &mut chunk).is_err());
        for len in [1, 3999, 4001] {
            assert!(receive(&mut &wire[..], &mut vec![0; len]).is_err());
        }
    }
}
