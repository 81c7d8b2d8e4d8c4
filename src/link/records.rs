//! The buffers of a carrier, in which records are encrypted and decrypted in place.
//!
//! A record has a u16 length, and after the first key change a u32 length. A record with one byte of
//! plaintext is a key change: it names the [`Algorithm`] of the records that follow in its direction.

use std::io;

use super::cipher::{Algorithm, Cipher, TAG_LEN};
use super::frame::{HEADER_LEN, MAX_LONG_PAYLOAD};
use crate::wire::keys::Key;

const MAX_RECORD: usize = HEADER_LEN + MAX_LONG_PAYLOAD + TAG_LEN;
/// The input buffer grows between these sizes while reads fill it.
const MIN_INPUT: usize = 4 << 10;
const MAX_INPUT: usize = 2 * (size_of::<u32>() + MAX_RECORD);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("a record is too long")]
    TooLong,
    #[error("a record is not authentic")]
    NotAuthentic,
    #[error("a record names an unknown cipher")]
    UnknownAlgorithm,
}

impl From<RecordError> for io::Error {
    fn from(error: RecordError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The size of a record's length, and its largest value.
fn format(has_changed_key: bool) -> (usize, usize) {
    match has_changed_key {
        true => (size_of::<u32>(), MAX_RECORD),
        false => (size_of::<u16>(), u16::MAX.into()),
    }
}

/// Until it has a key, it passes the messages of the handshake on as they are.
#[derive(Default)]
pub struct Writer {
    bytes: Vec<u8>,
    start: usize,
    cipher: Option<Cipher>,
    /// That of the last key change.
    algorithm: Option<Algorithm>,
}

impl Writer {
    pub fn starting_with(magic: &[u8]) -> Writer {
        Writer {
            bytes: magic.to_vec(),
            ..Writer::default()
        }
    }

    pub fn set_key(&mut self, key: Key) {
        self.cipher = Some(Cipher::new(Algorithm::ChaCha20Poly1305, key));
    }

    /// Allows long records and further key changes, unless that was done before.
    pub fn upgrade(&mut self, algorithm: Algorithm) {
        if self.algorithm.is_none() {
            self.change_key(algorithm);
        }
    }

    fn change_key(&mut self, algorithm: Algorithm) {
        self.append(&[algorithm as u8]);
        self.algorithm = Some(algorithm);
        if let Some(cipher) = &mut self.cipher {
            cipher.change_key(algorithm);
        }
    }

    pub fn push(&mut self, plain: &[u8]) -> Result<(), RecordError> {
        if plain.len() + TAG_LEN > format(self.algorithm.is_some()).1 {
            return Err(RecordError::TooLong);
        }
        if let Some(algorithm) = self.algorithm
            && self.cipher.as_ref().is_some_and(Cipher::is_at_limit)
        {
            self.change_key(algorithm);
        }
        self.append(plain);
        Ok(())
    }

    fn append(&mut self, plain: &[u8]) {
        let len = plain.len() + self.cipher.as_ref().map_or(0, |_| TAG_LEN);
        let prefix = &len.to_le_bytes()[..format(self.algorithm.is_some()).0];
        self.bytes.drain(..std::mem::take(&mut self.start));
        self.bytes.reserve(prefix.len() + len);
        self.bytes.extend_from_slice(prefix);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(plain);
        if let Some(cipher) = &mut self.cipher {
            let tag = cipher.encrypt(&mut self.bytes[start..]);
            self.bytes.extend_from_slice(tag.as_ref());
        }
    }

    pub fn unwritten(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    pub fn on_written(&mut self, count: usize) {
        self.start += count;
    }
}

/// Until it has a key, it returns the messages of the handshake as they are.
#[derive(Default)]
pub struct Reader {
    bytes: Vec<u8>,
    start: usize,
    cipher: Option<Cipher>,
    has_changed_key: bool,
}

impl Reader {
    pub fn set_key(&mut self, key: Key) {
        self.cipher = Some(Cipher::new(Algorithm::ChaCha20Poly1305, key));
    }

    /// The buffer, with spare capacity to read into. Take all records first.
    pub fn space(&mut self) -> &mut Vec<u8> {
        let was_full = self.bytes.len() == self.bytes.capacity();
        self.bytes.drain(..std::mem::take(&mut self.start));
        if was_full {
            let size = (2 * self.bytes.capacity()).clamp(MIN_INPUT, MAX_INPUT);
            self.bytes.reserve_exact(size - self.bytes.len());
        }
        &mut self.bytes
    }

    /// Takes bytes that precede the first message.
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.bytes[self.start..].first_chunk()?;
        self.start += N;
        Some(bytes)
    }

    /// The offset and length of the next record, if its length is there.
    fn next_extent(&self) -> Option<(usize, usize)> {
        let start = self.start + format(self.has_changed_key).0;
        let (prefix, mut len) = (self.bytes.get(self.start..start)?, [0; size_of::<usize>()]);
        len[..prefix.len()].copy_from_slice(prefix);
        Some((start, usize::from_le_bytes(len)))
    }

    /// The bytes that are known to be missing from the next record.
    pub fn missing(&self) -> usize {
        let end = self.next_extent().map_or(0, |(start, len)| start + len);
        end.saturating_sub(self.bytes.len())
    }

    /// Returns the next plaintext, if all of its record is there.
    pub fn pop(&mut self) -> Result<Option<&[u8]>, RecordError> {
        loop {
            let Some((start, len)) = self.next_extent() else {
                return Ok(None);
            };
            if len > format(self.has_changed_key).1 {
                return Err(RecordError::TooLong);
            }
            let Some(record) = self.bytes.get_mut(start..start + len) else {
                return Ok(None);
            };
            self.start = start + len;
            let Some(cipher) = &mut self.cipher else {
                return Ok(Some(&self.bytes[start..self.start]));
            };
            let len = cipher.decrypt(record).ok_or(RecordError::NotAuthentic)?;
            let [byte] = record[..len] else {
                return Ok(Some(&self.bytes[start..start + len]));
            };
            cipher.change_key(Algorithm::decode(byte).ok_or(RecordError::UnknownAlgorithm)?);
            self.has_changed_key = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::cipher::KEY_LIMIT;

    const KEY: Key = [7; 32];
    const ALGORITHMS: [Algorithm; 2] = [Algorithm::ChaCha20Poly1305, Algorithm::Aes256Gcm];

    fn pair() -> (Writer, Reader) {
        let (mut writer, mut reader) = (Writer::default(), Reader::default());
        writer.set_key(KEY);
        reader.set_key(KEY);
        (writer, reader)
    }

    fn written(writer: &mut Writer, plain: &[u8]) -> Vec<u8> {
        writer.push(plain).unwrap();
        let bytes = writer.unwritten().to_vec();
        writer.on_written(bytes.len());
        bytes
    }

    /// Delivers at most `step` bytes at a time.
    fn read(
        reader: &mut Reader,
        mut wire: &[u8],
        step: usize,
    ) -> Result<Vec<Vec<u8>>, RecordError> {
        let mut records = Vec::new();
        while !wire.is_empty() {
            let space = reader.space();
            let len = step.min(space.capacity() - space.len()).min(wire.len());
            space.extend_from_slice(wire.split_off(..len).unwrap());
            while let Some(record) = reader.pop()? {
                records.push(record.to_vec());
            }
        }
        Ok(records)
    }

    #[test]
    fn records_of_all_sizes_arrive_in_any_pieces() {
        for (algorithm, step) in ALGORITHMS.into_iter().zip([3, usize::MAX]) {
            let (mut writer, mut reader) = pair();
            let sizes = [0, 2, 65_519, MAX_RECORD - TAG_LEN, 29, MAX_RECORD - TAG_LEN];
            let records = sizes.map(|len| vec![len as u8; len]);
            for record in &records {
                if writer.push(record) == Err(RecordError::TooLong) {
                    writer.upgrade(algorithm);
                    writer.push(record).unwrap();
                }
            }
            assert!(read(&mut reader, writer.unwritten(), step).unwrap() == records);
            assert!(reader.bytes.capacity() <= MAX_INPUT);
        }
    }

    #[test]
    fn a_key_is_replaced_at_its_limit() {
        let (mut writer, mut reader) = pair();
        writer.upgrade(Algorithm::Aes256Gcm);
        let plain = vec![0; MAX_LONG_PAYLOAD - TAG_LEN];
        let first = written(&mut writer, &plain);
        read(&mut reader, &first, usize::MAX).unwrap();
        let record_len = size_of::<u32>() + MAX_LONG_PAYLOAD;
        for _ in 1..KEY_LIMIT as usize / MAX_LONG_PAYLOAD {
            let wire = written(&mut writer, &plain);
            assert_eq!(wire.len(), record_len);
            assert_eq!(read(&mut reader, &wire, usize::MAX).unwrap().len(), 1);
        }
        let wire = written(&mut writer, &plain);
        assert_eq!(wire.len(), size_of::<u32>() + 1 + TAG_LEN + record_len);
        // The two records have the same plaintext and nonce.
        assert!(wire[wire.len() - 99..] != first[first.len() - 99..]);
        assert!(read(&mut reader, &wire, usize::MAX).unwrap() == [plain]);
    }

    #[test]
    fn nothing_altered_repeated_or_reordered_is_delivered() {
        for algorithm in ALGORITHMS {
            let (mut writer, plain) = (pair().0, [b"one", b"two", b"six"]);
            let first = written(&mut writer, plain[0]);
            writer.upgrade(algorithm);
            let [second, third] = [plain[1], plain[2]].map(|it| written(&mut writer, it));
            let result = |parts: &[&[u8]]| read(&mut pair().1, &parts.concat(), usize::MAX);
            let wire = [&first[..], &second, &third].concat();
            assert_eq!(result(&[&wire]).unwrap(), plain);
            for bit in 0..8 * wire.len() {
                let mut wire = wire.clone();
                wire[bit / 8] ^= 1 << (bit % 8);
                // A greater length leaves its record incomplete.
                let records = result(&[&wire]).unwrap_or_default();
                assert!(records.len() < 3 && records == plain[..records.len()]);
            }
            let refused = Err(RecordError::NotAuthentic);
            assert_eq!(result(&[&first, &first]), refused);
            assert_eq!(result(&[&first, &third]), refused);
            assert_eq!(result(&[&wire, &third]), refused);
            assert_eq!(result(&[&wire, &[0; 4]]), refused);
            let too_long = (MAX_RECORD as u32 + 1).to_le_bytes();
            assert_eq!(result(&[&wire, &too_long]), Err(RecordError::TooLong));
            let unknown = written(&mut writer, &[3]);
            assert_eq!(
                result(&[&wire, &unknown]),
                Err(RecordError::UnknownAlgorithm)
            );
        }
    }
}
