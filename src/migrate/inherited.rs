//! The extension of the migration protocol for [inherited memory](crate::image::inherited).
//!
//! ```text
//! source                       target
//! Offer with odd `bytes`  -->
//!                         <--  Describe
//! Summary                 -->
//!                         <--  SendPages, if the node lacks them
//! pages                   -->
//!                         <--  Wait ...; Shares, unless sharing is impossible; Verdict
//! first image             -->
//!                         <--  Digests ...; Key (both only after Shares)
//! ```
//!
//! `Offer::bytes` is otherwise a multiple of the page size. A target without the extension ignores
//! it, and answers with its verdict at once.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Read, Write};
use std::net::TcpStream;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::Optimization;
use crate::image::copier::Copier;
use crate::image::digest::{Digest, Key};
use crate::image::inherited::{Digests, Inherited};
use crate::migrate::route::Route;
use crate::migrate::source::{self, FRAME_LIMIT, Takes};
use crate::migrate::{fault, libraries};
use crate::sys::pagemap::MIN_INHERITED;
use crate::wire::extension::{Features, Incoming, Message};
use crate::wire::frame::{read_payload, write_frame};
use crate::wire::node::{Built, Offer, Opening, Verdict};
use crate::wire::refusal::Refusal;

const ANNOUNCED: u64 = 1;
/// On a LAN, less is sent in the time that sharing takes to set up.
const MIN_ON_NETWORK: u64 = 2 << 20;

/// Append variants only.
#[derive(Serialize, Deserialize)]
pub(crate) enum ToSource {
    Describe,
    SendPages,
    /// A keepalive while the pages arrive.
    Wait,
    Shares,
    Digests(u64, #[serde(with = "crate::wire::bytes")] Vec<u8>),
    Key(Key),
}

impl Message for ToSource {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

impl ToSource {
    pub(crate) fn send(&self, conn: &mut impl Write) -> io::Result<()> {
        let frame = Features::EXTENSIONS.frame(self);
        conn.write_all(&frame.ok_or(io::ErrorKind::Unsupported)?)
    }
}

/// Whether the process has inherited memory, and its source understands [`ToSource`].
pub(crate) fn is_announced(offer: &Offer) -> bool {
    offer.bytes & ANNOUNCED != 0
}

/// An offer that has not been refused so far.
pub(crate) enum Offered {
    Accepted(Takes),
    /// The target wants to know about this memory first.
    Pending(Inherited),
}

#[derive(Default)]
pub(super) struct Accepted {
    pub(super) takes: Takes,
    pub(super) bytes_sent: u64,
    /// The target will answer the first image with digests.
    pub(super) shares: bool,
}

/// Like [`source::offer`], and announces the extensions and the inherited memory of local process `pid`.
pub(crate) fn offer(
    conn: &mut TcpStream,
    mut opening: Opening,
    pid: i32,
    route: Route,
) -> Result<Offered, Refusal> {
    let min_bytes = match route {
        Route::Loopback => MIN_INHERITED,
        _ => MIN_ON_NETWORK,
    };
    if let Opening::Migrate(offer) = &mut opening {
        offer.bytes |= libraries::ANNOUNCED;
    }
    // A program that has yet to start has no size.
    if let Opening::Migrate(offer) = &mut opening
        && offer.bytes > libraries::ANNOUNCED
        && Optimization::WorkerTemplates.is_enabled()
        && let Ok(Some(inherited)) = Inherited::find(pid, min_bytes)
    {
        offer.bytes |= ANNOUNCED;
        fault::point("source.offer")?;
        write_frame(conn, &opening)?;
        return match receive(conn)? {
            Incoming::Base(verdict) => Takes::of(verdict).map(Offered::Accepted),
            Incoming::Extension(ToSource::Describe) => Ok(Offered::Pending(inherited)),
            Incoming::Extension(_) => Err(unexpected()),
        };
    }
    source::offer(conn, &opening).map(Offered::Accepted)
}

impl Offered {
    /// Waits for the verdict, which can take as long as a transfer of the inherited memory.
    pub(super) fn complete(
        self,
        conn: &mut TcpStream,
        copier: &mut Copier,
    ) -> Result<Accepted, Refusal> {
        let mut accepted = Accepted::default();
        let inherited = match self {
            Offered::Accepted(takes) => return Ok(Accepted { takes, ..accepted }),
            Offered::Pending(inherited) => inherited,
        };
        write_frame(conn, &inherited.summary)?;
        loop {
            match receive::<Verdict>(conn)? {
                Incoming::Base(verdict) => {
                    return Takes::of(verdict).map(|takes| Accepted { takes, ..accepted });
                }
                Incoming::Extension(ToSource::SendPages) => {
                    fault::point("inherited.send")?;
                    accepted.bytes_sent += copier.send_inherited(&inherited, conn)?;
                }
                Incoming::Extension(ToSource::Wait) => {}
                Incoming::Extension(ToSource::Shares) => accepted.shares = true,
                Incoming::Extension(_) => return Err(unexpected()),
            }
        }
    }
}

pub(crate) fn send_digests(conn: &mut TcpStream, digests: Digests) -> io::Result<()> {
    let mut out = BufWriter::new(conn);
    for (start, run) in digests.runs {
        ToSource::Digests(start, run).send(&mut out)?;
    }
    ToSource::Key(digests.key).send(&mut out)?;
    out.flush()
}

/// Accepts no more digests than the process has `pages`.
pub(super) fn receive_digests(conn: &mut impl Read, mut pages: u64) -> Result<Digests, Refusal> {
    let mut runs = BTreeMap::new();
    loop {
        match receive(conn)? {
            Incoming::Extension(ToSource::Digests(start, run)) if !run.is_empty() => {
                let count = run.len().div_ceil(size_of::<Digest>()) as u64;
                pages = pages.checked_sub(count).ok_or_else(unexpected)?;
                runs.insert(start, run)
            }
            Incoming::Extension(ToSource::Key(key)) if key.can_be() => {
                return Ok(Digests { key, runs });
            }
            Incoming::Base(Built::Failed(why)) => return Err(Refusal::lasting(why)),
            _ => return Err(unexpected()),
        };
    }
}

fn receive<B: DeserializeOwned>(conn: &mut impl Read) -> io::Result<Incoming<B, ToSource>> {
    Ok(Incoming::decode(&read_payload(conn, FRAME_LIMIT)?)?)
}

fn unexpected() -> Refusal {
    Refusal::lasting("the target node sent an unexpected message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_cannot_send_digests_without_end() {
        let is_accepted = |counts: &[usize]| {
            let mut input = Vec::new();
            for count in counts {
                let run = vec![0; count * size_of::<Digest>()];
                ToSource::Digests(0, run).send(&mut input).unwrap();
            }
            ToSource::Key(Key::new().unwrap()).send(&mut input).unwrap();
            receive_digests(&mut &input[..], 3).is_ok()
        };
        assert!(is_accepted(&[2, 1]) && !is_accepted(&[2, 2]) && !is_accepted(&[0]));
    }
}
