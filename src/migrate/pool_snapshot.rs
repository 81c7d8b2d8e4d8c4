//! Sends a pool's inherited memory through the node cache, so that it leaves its node once.
//!
//! The pages of any similar worker will do: a guest keeps only those whose digests match its own.

use std::fs::File;
use std::io;
use std::net::TcpStream;
use std::ops::RangeInclusive;
use std::time::Instant;

use crate::cache::snapshot::{self, Snapshot};
use crate::config::links;
use crate::image::transfer::copier::Copier;
use crate::image::transfer::inherited::{Inherited, Summary};
use crate::migrate::inherited::ToSource;
use crate::migrate::route::Route;
use crate::migrate::source::FRAME_LIMIT;
use crate::sys::room;
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::node::Offer;
use crate::wire::offer::Terms;

/// Less is not worth a round trip. More takes too long to copy, and too much memory.
const SIZES: RangeInclusive<u64> = 2 << 20..=512 << 20;

impl Snapshot for Inherited {
    fn size(&self) -> u64 {
        self.summary.bytes
    }

    fn write(&self, out: &mut File) -> io::Result<()> {
        write_frame(out, &self.summary)?;
        self.send(out, None).map(drop)
    }

    fn resembles(&self, other: &mut File) -> bool {
        read_frame(other, FRAME_LIMIT).is_ok_and(|it| self.is_like(&it))
    }
}

/// Answers [`ToSource::SendSnapshot`]. Returns the bytes sent.
pub(super) fn provide(
    conn: &TcpStream,
    copier: &mut Copier,
    tree: u64,
    pages: &Inherited,
) -> io::Result<u64> {
    let id = (tree, pages.summary.address_space);
    Ok(snapshot::provide(conn, copier.compression(), id, pages)?)
}

/// Returns the summary and the pages of some worker, or `None` if the source must send its own.
pub(crate) fn request(
    conn: &mut TcpStream,
    offer: &Offer,
    bytes: u64,
) -> io::Result<Option<(Summary, File)>> {
    let is_remote = matches!(links::peer_node(conn)?,
        std::net::IpAddr::V4(node) if Route::estimate(node, Instant::now()) != Route::Loopback);
    let fits = SIZES.contains(&bytes) && room::available().is_ok_and(|free| free > 4 * bytes);
    if !(is_remote && fits && Terms::of(offer).has_libraries) {
        return Ok(None);
    }
    ToSource::SendSnapshot { tree: offer.tree }.send(conn)?;
    let Some(mut file) = snapshot::receive(conn)? else {
        return Ok(None);
    };
    Ok(Some((read_frame(&mut file, FRAME_LIMIT)?, file)))
}
