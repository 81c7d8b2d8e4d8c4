//! The task log in a journal: the replies to the requests that a pool's worker has made since its last
//! recovery point (`docs/internals/recovery.md`).
//!
//! The stub appends each entry. It consists of a digest of the request and a [`Label`], which the host
//! passes in the last two arguments of the request, and of the reply's value, length and output.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::image::format::ranges::Range;
use crate::sys::mem::word64;
use crate::sys::stub::stage::journal::{LOGGED, MAX_REPLY, RECORDED, TASK_LOG};
use crate::wire::channel::Request;
use crate::wire::codec;

pub(crate) const HEADER_LEN: usize = 32;
/// The file offset of the [`Resumption`], which follows its length.
pub(crate) const RESUMPTION: u64 = TASK_LOG - MAX_REPLY;

/// What an entry is the reply to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    /// No request of the program. The output has inputs, for the next checked entry.
    Inputs,
    /// The output has this many transfers, the length and the encoding of inputs, and what was read.
    Queue { transfers: u32 },
    /// `subject` is the fd or the pid to which the syscall applies.
    Syscall { nr: u16, subject: i32 },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Label {
    pub kind: Kind,
    /// Other processes may have concluded from the request that the worker had read its inputs.
    pub is_checked: bool,
    /// For how long the worker has run since the previous entry, rounded up.
    pub seconds: u16,
}

impl Label {
    const INPUTS: u16 = u16::MAX;
    const QUEUE: u16 = u16::MAX - 1;
    const MAX_SECONDS: u16 = u16::MAX >> 1;

    fn pack(self) -> u64 {
        let (nr, subject) = match self.kind {
            Kind::Inputs => (Label::INPUTS, 0),
            Kind::Queue { transfers } => (Label::QUEUE, transfers),
            Kind::Syscall { nr, subject } => (nr, subject as u32),
        };
        let seconds = u64::from(self.seconds.min(Label::MAX_SECONDS));
        u64::from(subject) << 32 | u64::from(nr) << 16 | seconds << 1 | u64::from(self.is_checked)
    }

    fn unpack(word: u64) -> Label {
        let subject = (word >> 32) as u32;
        Label {
            kind: match (word >> 16) as u16 {
                Label::INPUTS => Kind::Inputs,
                Label::QUEUE => Kind::Queue { transfers: subject },
                nr => Kind::Syscall {
                    nr,
                    subject: subject as i32,
                },
            },
            is_checked: word & 1 != 0,
            seconds: word as u16 >> 1,
        }
    }

    /// Has the stub append the reply to `request`, which must have at most four arguments.
    pub fn attach(self, request: &mut Request, digest: u64) {
        request.flags |= LOGGED | RECORDED;
        request.args[4..].copy_from_slice(&[digest, self.pack()]);
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct Entry<'a> {
    pub label: Label,
    pub digest: u64,
    pub value: i64,
    pub output: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Removes the first entry from `log`. Returns `None` if that is incomplete.
    pub fn take(log: &mut &'a [u8]) -> Option<Entry<'a>> {
        let (header, rest) = log.split_at_checked(HEADER_LEN)?;
        let (output, rest) = rest.split_at_checked(word64(header, 24) as usize)?;
        *log = rest;
        Some(Entry {
            digest: word64(header, 0),
            label: Label::unpack(word64(header, 8)),
            value: word64(header, 16) as i64,
            output,
        })
    }
}

/// With this, a mover tells the next host that its guest is exactly as at the last point. The host
/// replays the log, and may then extend it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Resumption {
    /// The migration count in the image. A later host must not take this record for its own.
    pub nmigs: u32,
    /// The deputy's pages and file mappings that the point needs, and whether any are pages.
    pub needed_at_home: Vec<Range>,
    pub needs_pages: bool,
}

impl Resumption {
    pub fn write(&self, journal: &File) -> io::Result<()> {
        let bytes = codec::encode(self);
        journal.write_all_at(
            &[&bytes.len().to_le_bytes()[..], &bytes].concat(),
            RESUMPTION,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_the_label_of_its_request() {
        let wait = Kind::Syscall {
            nr: 61,
            subject: -1,
        };
        for kind in [Kind::Inputs, Kind::Queue { transfers: 2 }, wait] {
            let mut label = Label {
                kind,
                is_checked: kind == wait,
                seconds: u16::MAX,
            };
            let mut request = Request::default();
            label.attach(&mut request, 7);
            let header = [request.args[4], request.args[5], -4i64 as u64, 2];
            let log = [header.map(u64::to_le_bytes).as_flattened(), b"abc"].concat();
            label.seconds = Label::MAX_SECONDS;
            let expected = Entry {
                label,
                digest: 7,
                value: -4,
                output: b"ab",
            };
            let mut rest = &log[..];
            assert_eq!(Entry::take(&mut rest), Some(expected));
            assert_eq!((Entry::take(&mut rest), rest), (None, &b"c"[..]));
        }
    }
}
