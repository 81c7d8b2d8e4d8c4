//! The extension of the migration protocol by which a node gets each program and library once.
//!
//! ```text
//! source                        target
//! Offer with ANNOUNCED     -->
//! Stage::Files             -->
//!                          <--  Send, for files that no other host is receiving
//! those files              -->
//!                          <--  Wait ..., while another host receives the rest
//!                          <--  the answer of `image::shelved`, which wants nothing
//! ```
//!
//! The process runs meanwhile. A target without the extension sends only the last message.

use std::io::{self, Write};
use std::net::TcpStream;

use serde::{Deserialize, Serialize};

use crate::image::copier::Copier;
use crate::image::shelved::{Candidate, Has};
use crate::migrate::fault;
use crate::wire::extension::{Features, Incoming, Message};
use crate::wire::frame::{LIMIT, read_payload};
use crate::wire::node::Offer;

/// A bit of `Offer::bytes`, which is otherwise a multiple of the page size.
pub(super) const ANNOUNCED: u64 = 2;

/// Append variants only.
#[derive(Serialize, Deserialize)]
pub(crate) enum ToSource {
    /// The index of each file, and how much of its start to send.
    Send(Vec<(u32, u64)>),
    /// A keepalive.
    Wait,
}

impl Message for ToSource {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

impl ToSource {
    pub(crate) fn send(&self, conn: &mut impl Write) -> io::Result<()> {
        conn.write_all(&Features::EXTENSIONS.frame(self).unwrap_or_default())
    }
}

pub(crate) fn is_announced(offer: &Offer) -> bool {
    offer.bytes & ANNOUNCED != 0
}

/// The source's side, after `Stage::Files`. Returns the bytes sent.
pub(super) fn serve(
    conn: &mut TcpStream,
    copier: &mut Copier,
    files: Vec<Candidate>,
) -> io::Result<u64> {
    let mut bytes = 0;
    loop {
        match Incoming::<Vec<Has>, _>::decode(&read_payload(conn, LIMIT)?)? {
            Incoming::Base(answers) => return Ok(bytes + copier.on_cached(conn, files, answers)?),
            Incoming::Extension(ToSource::Wait) => {}
            Incoming::Extension(ToSource::Send(wanted)) => {
                fault::point("libraries.send")?;
                for (index, len) in wanted {
                    let file = files
                        .get(index as usize)
                        .ok_or(io::ErrorKind::InvalidData)?;
                    bytes += copier.send_file(conn, &file.area, len.min(file.file.size))?;
                }
            }
        }
    }
}
