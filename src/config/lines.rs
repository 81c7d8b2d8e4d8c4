//! What all files have in common: lines, comments, fields.

use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;

use super::ConfigError;

/// Most bytes of a file; the longest map has some 20 KB without its comments.
const MAX_BYTES: u64 = 4 << 20;

/// Reads a file; `None` when there is none. However it was saved (with a byte-order mark, in UTF-16, with other ends of lines), its text
/// is the same.
///
/// # Errors
///
/// Names the file, and the line from which on it is no text.
pub fn read_text(file: &Path) -> Result<Option<String>, ConfigError> {
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    match read {
        Ok(_) if bytes.len() as u64 > MAX_BYTES => {
            let what = format!("is larger than {} MB", MAX_BYTES >> 20);
            Err(ConfigError::new(file, 0, what))
        }
        Ok(_) => decode(&bytes).map(Some).map_err(|line| {
            ConfigError::new(
                file,
                line,
                "is not a text file in UTF-8; convert it to UTF-8",
            )
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ConfigError::new(
            file,
            0,
            format!("cannot be read: {error}"),
        )),
    }
}

/// Reads a table of the system (such as `/etc/passwd`), in which names of others may be written in any way; empty when it cannot be read.
pub fn read_table(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

/// The text of `bytes`, with `\n` at the end of each line; otherwise the first line that is none.
fn decode(bytes: &[u8]) -> Result<String, usize> {
    let text = match bytes {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes)?,
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes)?,
        _ => {
            let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
            let text = std::str::from_utf8(bytes);
            let text = text.map_err(|error| line_at(&bytes[..error.valid_up_to()]))?;
            text.to_owned()
        }
    };
    match text.find('\0') {
        Some(at) => Err(line_at(&text.as_bytes()[..at])),
        None => Ok(text.replace("\r\n", "\n").replace('\r', "\n")),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, usize> {
    let units = bytes
        .chunks(2)
        .map(|pair| pair.try_into().map_or(0, unit))
        .collect::<Vec<_>>();
    String::from_utf16(&units).map_err(|_| 1)
}

/// The line in which what follows `before` stands.
fn line_at(before: &[u8]) -> usize {
    before.iter().filter(|byte| **byte == b'\n').count() + 1
}

/// Lines that say something: their number from 1 and their text without comment and surrounding blanks.
pub(super) fn data_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .map(|(index, line)| (index + 1, without_comment(line)))
        .filter(|(_, data)| !data.is_empty())
}

/// What a line says.
pub(super) fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or("").trim()
}

/// Fails if `text` is an IPv6 address, with or without brackets, zone or prefix length.
pub(super) fn reject_ipv6(text: &str) -> Result<(), String> {
    let bare = text.trim_start_matches('[').split([']', '%', '/']).next();
    if bare.is_some_and(|bare| bare.parse::<Ipv6Addr>().is_ok()) {
        return Err(format!("\"{text}\": IPv6 addresses are not supported"));
    }
    Ok(())
}

/// An address that a node may have, from its usual notation.
pub(super) fn node_address(text: &str) -> Result<Ipv4Addr, String> {
    reject_ipv6(text)?;
    let address: Ipv4Addr = text
        .parse()
        .map_err(|_| format!("\"{text}\" is not an IPv4 address of the form a.b.c.d"))?;
    check_address(address)?;
    Ok(address)
}

/// Refuses addresses that no node may have.
pub(super) fn check_address(address: Ipv4Addr) -> Result<(), String> {
    match address.octets() {
        [0, 0, _, _] | [255, 255, 255, _] => Err(format!(
            "{address}: 0.0.x.x and 255.255.255.x are not valid node addresses"
        )),
        _ => Ok(()),
    }
}

/// A number between two bounds, with a name for messages.
pub(super) fn number(text: &str, name: &str, least: u32, most: u32) -> Result<u32, String> {
    match text.parse() {
        Ok(n) if (least..=most).contains(&n) => Ok(n),
        _ => Err(format!(
            "{name} \"{text}\" is not a number from {least} to {most}"
        )),
    }
}

/// The only line of a file that says something, and its number. An empty file is a mistake: somebody may be just writing it.
pub(super) fn only_line<'a>(file: &Path, text: &'a str) -> Result<(usize, &'a str), ConfigError> {
    let mut lines = data_lines(text);
    let Some(first) = lines.next() else {
        let what = "is empty: write one line, or remove the file";
        return Err(ConfigError::new(file, 0, what));
    };
    match lines.next() {
        Some((line, _)) => Err(ConfigError::new(
            file,
            line,
            "unexpected line; the file must contain only one",
        )),
        None => Ok(first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let text = "Büro\n50 1 1\n";
        let windows = text.replace('\n', "\r\n");
        let units: Vec<u16> = "\u{feff}"
            .encode_utf16()
            .chain(windows.encode_utf16())
            .collect();
        let saved: [Vec<u8>; 5] = [
            text.into(),
            format!("\u{feff}{windows}").into(),
            text.replace('\n', "\r").into(),
            units.iter().flat_map(|unit| unit.to_le_bytes()).collect(),
            units.iter().flat_map(|unit| unit.to_be_bytes()).collect(),
        ];
        for bytes in saved {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(b"1\n2\nB\xfcro\n"), Err(3));
        assert_eq!(decode(b"1\n\0\0\0"), Err(2));
    }
}
