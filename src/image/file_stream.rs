//! The start of a file on a connection, as [page batches](super::pages) whose addresses are offsets.

use std::fs::File;
use std::io::{self, Read, Write};

use crate::image::pages;
use crate::image::restore::invalid;
use crate::image::send::Sender;
use crate::image::squeeze::Squeeze;
use crate::sys::backing::Backing;
use crate::sys::pagemap::PAGE;

/// Sends at most `len` bytes, in whole pages, or none without a file. Returns the bytes sent.
pub(super) fn send(
    out: &mut impl Write,
    file: Option<File>,
    len: u64,
    squeeze: Option<&mut Squeeze>,
) -> io::Result<u64> {
    // No process is read.
    let mut sender = Sender::new(0, out, squeeze);
    if let Some(file) = file {
        sender.contents((0, len.next_multiple_of(PAGE)), &file, 0)?;
    }
    sender.finish()?;
    Ok(sender.bytes)
}

/// Returns a sealed copy, or `None` if the sender had less than `len` bytes.
pub(crate) fn receive(conn: &mut impl Read, len: u64) -> io::Result<Option<Backing>> {
    let (mut copy, mut buffer) = (Backing::new()?, Vec::new());
    while let Some(head) = pages::read_head(conn)? {
        head.read_contents(conn, 0, &mut buffer)?;
        let mut data = &buffer[..];
        for piece in head.pieces {
            let end = piece.addr + u64::from(piece.len);
            if piece.addr != copy.size() || end.div_ceil(PAGE) > len.div_ceil(PAGE) {
                return Err(invalid("pages of a file are out of order"));
            }
            if piece.follows() {
                let (contents, rest) = data.split_at(piece.len as usize);
                copy.write(piece.addr, contents)?;
                data = rest;
            }
            copy.extend(end)?;
        }
    }
    copy.close()?;
    Ok(copy.reaches(len).then_some(copy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_copy_is_accepted() {
        let contents = [vec![0; 8192], b"text".repeat(100_000)].concat();
        let (mut file, len) = (Backing::new().unwrap(), contents.len() as u64);
        file.write(0, &contents).unwrap();
        let (mut wire, mut squeeze) = (Vec::new(), Squeeze::for_slow_link());
        send(&mut wire, file.file().ok(), len, Some(&mut squeeze)).unwrap();
        assert!(wire.len() < contents.len() / 2);
        let received = |len| receive(&mut &wire[..], len);
        assert!(received(len).unwrap().unwrap().begins_with(&contents));
        assert!(received(len + PAGE).unwrap().is_none());
        assert!(received(len - PAGE).is_err());
        assert!(receive(&mut &wire[..wire.len() - 9], len).is_err());
    }
}
