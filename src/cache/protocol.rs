//! The messages between nodes. Append variants only.
//!
//! ```text
//! provider                        receiver                         a peer's mosd
//! Offer                      -->
//!                            <--  Fetch
//! Peers, the other files     -->  ToPeer::Open, list of Content -->
//!                                                               <--  the files
//!                            <--  Resend, if the peer failed
//! those files                -->
//!                            <--  Done
//! ```
//!
//! An empty offer is not answered. Files are identified by their index in the offer.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::cache::content::{Content, Kind};
use crate::image::FileArea;
use crate::image::format::ranges::Range;
use crate::wire::compression::Compressor;
use crate::wire::control::HomeFile;
use crate::wire::extension::{Features, Message};

/// The most files in one offer. Both sides hold fds for each.
pub(crate) const MAX_FILES: usize = 768;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Offered {
    pub area: FileArea,
    pub content: Content,
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToReceiver {
    /// A keepalive while digests are computed.
    Wait,
    Offer(Vec<Offered>),
    /// For each requested file, the node to get it from. Those without one follow.
    Peers(Vec<Option<Ipv4Addr>>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToProvider {
    /// A keepalive.
    Wait,
    Fetch(Vec<usize>),
    /// This peer has not delivered these files.
    Resend(Ipv4Addr, Vec<usize>),
    /// Whether the receiver now has each file.
    Done(Vec<bool>),
}

/// An extension of `wire::node::Opening`. A mosd without it closes the connection.
#[derive(Serialize, Deserialize)]
pub(crate) enum ToPeer {
    Open,
}

impl Message for ToPeer {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

/// The digest of an empty [`Content`] that asks a peer for zstd. An older mosd sends nothing for it.
const WANTS_ZSTD: [u8; 32] = [b'z'; 32];

/// The list that follows [`ToPeer::Open`].
#[derive(Serialize, Deserialize)]
pub(crate) struct PeerRequest(pub Vec<Content>);

impl PeerRequest {
    pub fn new(mut wanted: Vec<Content>) -> PeerRequest {
        let marker = wanted.first().map(|first| Content {
            file: first.file.clone(),
            kind: Kind::Data,
            len: 0,
            digest: WANTS_ZSTD,
        });
        wanted.extend(marker);
        PeerRequest(wanted)
    }

    pub fn compressor(&self) -> Compressor {
        match self.0.last() {
            Some(last) if last.digest == WANTS_ZSTD => Compressor::Zstd,
            _ => Compressor::Deflate,
        }
    }
}

/// After `Opening::Follow`, this invalid list of ranges announces a `Delivery` and a series of [`OpenFile`].
pub(crate) const OPEN_FILES: [Range; 1] = [(0, 0)];

/// Asks a mover to offer a file that the deputy has open.
#[derive(Serialize, Deserialize)]
pub(crate) struct OpenFile {
    pub fd: i32,
    pub file: HomeFile,
    /// How far it is to be mapped.
    pub end: u64,
    pub may_be_program: bool,
    pub may_be_data: bool,
}
