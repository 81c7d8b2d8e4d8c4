//! Identifies the running binary without reading all of it.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest, Sha256};

/// Linkers put the notes in the first page, so that core dumps include them.
const FIRST_PAGE: u64 = 4096;
/// The type (`NT_GNU_BUILD_ID`) and owner of the ELF note that holds the linker's hash.
const NOTE: &[u8] = b"\x03\0\0\0GNU\0";

/// 24 hex digits that differ between builds: a hash of the ELF headers and the GNU build ID, or of
/// the whole file if it was linked without one.
///
/// # Errors
///
/// If the binary cannot be read.
pub fn build_id() -> io::Result<String> {
    build_id_of(super::BINARY.as_ref())
}

/// The [`build_id`] of another binary.
///
/// # Errors
///
/// If it cannot be read.
pub fn build_id_of(binary: &Path) -> io::Result<String> {
    identify(&mut File::open(binary)?)
}

fn identify(binary: &mut dyn Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    binary.take(FIRST_PAGE).read_to_end(&mut bytes)?;
    let mut candidates = bytes.windows(NOTE.len() + 20);
    if !candidates.any(|note| note.starts_with(NOTE)) {
        binary.read_to_end(&mut bytes)?;
    }
    let hash = Sha256::digest(&bytes);
    Ok(hash[..12].iter().map(|b| format!("{b:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_file_is_read_only_without_a_build_id() {
        let id = |note: &[u8], hash: u8, last: u8| {
            let file = [note, &[hash; 20], &[0; 8000], &[last]].concat();
            identify(&mut &file[..]).unwrap()
        };
        assert_eq!(id(NOTE, 1, 1), id(NOTE, 1, 2));
        assert_ne!(id(NOTE, 1, 1), id(NOTE, 2, 1));
        assert_ne!(id(b"", 1, 1), id(b"", 1, 2));
    }
}
