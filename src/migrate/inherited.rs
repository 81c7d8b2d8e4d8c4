//! The extension of the migration protocol for [inherited memory](crate::image::transfer::inherited).
//!
//! ```text
//! source                       target
//! Offer with has_inherited-->
//!                         <--  Features, also without inherited memory
//!                         <--  Describe
//! Summary                 -->
//!                         <--  SendPages, if the node lacks them
//! pages                   -->
//!                         <--  Wait ...
//!                         <--  Digests ... and Key, unless sharing is impossible
//!                         <--  Verdict
//! ```
//!
//! The migration then continues as usual, except that its images may be compressed. A target without
//! the extension answers the offer with its verdict.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Read, Write};
use std::net::TcpStream;

use serde::{Deserialize, Serialize};

use crate::config::Optimization;
use crate::image::format::digest::{Digest, Key};
use crate::image::transfer::copier::Copier;
use crate::image::transfer::inherited::{Digests, Inherited};
use crate::migrate::error::ProtocolError;
use crate::migrate::outgoing::Stage;
use crate::migrate::route::Route;
use crate::migrate::source::{FRAME_LIMIT, Takes};
use crate::migrate::{fault, pool_snapshot};
use crate::sys::pagemap::MIN_INHERITED;
use crate::syscall::Fds;
use crate::wire::codec;
use crate::wire::compression::{Compressor, decompress};
use crate::wire::extension::{Features, Incoming, Message};
use crate::wire::frame::{read_payload, write_frame};
use crate::wire::node::{Offer, Opening, Verdict};
use crate::wire::offer::Terms;
use crate::wire::refusal::Refusal;

/// On a LAN, less is sent in the time that sharing takes to set up.
const MIN_ON_NETWORK: u64 = 256 << 10;

/// Append variants only.
#[derive(Serialize, Deserialize)]
pub(crate) enum ToSource {
    Describe,
    SendPages,
    /// A keepalive while the pages arrive.
    Wait,
    Digests(u64, #[serde(with = "crate::wire::bytes")] Vec<u8>),
    Key(Key),
    /// Like `SendPages`, through `pool_snapshot`. `SendPages` follows if that fails.
    SendSnapshot {
        tree: u64,
    },
    /// The first reply to an offer with `reads_features`, unless that is refused at once.
    Features(Features),
}

impl Message for ToSource {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

impl ToSource {
    pub(crate) fn send(&self, conn: &mut impl Write) -> io::Result<()> {
        send(conn, self)
    }
}

/// Append variants only.
#[derive(Serialize, Deserialize)]
enum ToTarget {
    /// A compressed [`Stage`]. An image repeats the path of a library for each of its VMAs.
    Compressed(#[serde(with = "crate::wire::bytes")] Vec<u8>),
    /// Precedes the last stage. The stopped process holds no record lock or lease.
    Unlocked,
}

/// What is known of the record locks and leases of a stopped process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Locks {
    #[default]
    Unknown,
    None,
}

impl Message for ToTarget {
    fn requires(&self) -> Option<Features> {
        Some(match self {
            ToTarget::Compressed(_) => Features::EXTENSIONS,
            ToTarget::Unlocked => Features::KNOWN_LOCKS,
        })
    }
}

/// An offer that has not been refused so far.
pub(crate) struct Offered {
    reply: Reply,
    /// What the target reads.
    pub(crate) compressor: Compressor,
    /// `None` for a target of an early release.
    pub(crate) features: Option<Features>,
}

enum Reply {
    Accepted(Takes),
    /// The target wants to know about this memory first.
    Pending(Inherited),
}

#[derive(Default)]
pub(super) struct Accepted {
    pub(super) takes: Takes,
    pub(super) bytes_sent: u64,
    /// The target has a store for the process.
    pub(super) shares: bool,
}

/// Like [`source::offer`](super::source::offer), and announces the extensions and the inherited memory of local process `pid`.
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
        Terms::update(offer, |it| {
            (it.has_libraries, it.reads_features) = (true, true)
        });
    }
    let mut inherited = None;
    // A program that has yet to start has no size.
    if let Opening::Migrate(offer) = &mut opening
        && Terms::of(offer).bytes > 0
        && Optimization::WorkerTemplates.is_enabled()
    {
        inherited = Inherited::find(pid, min_bytes).unwrap_or_default();
        Terms::update(offer, |it| it.has_inherited = inherited.is_some());
    }
    fault::point("source.offer")?;
    write_frame(conn, &opening)?;
    let (features, message) = match receive(conn)? {
        Incoming::Extension(ToSource::Features(it)) => (Some(it), receive(conn)?),
        message => (None, message),
    };
    let compressor = features.map_or(Compressor::Deflate, Compressor::for_peer);
    let reply = match (message, inherited) {
        (Incoming::Base(verdict), _) => Reply::Accepted(Takes::of(verdict)?),
        (Incoming::Extension(ToSource::Describe), Some(inherited)) => Reply::Pending(inherited),
        _ => return Err(unexpected()),
    };
    Ok(Offered {
        reply,
        compressor,
        features,
    })
}

/// Refuses a target with these `features` if its guest could see and close one of the `channels`.
pub(crate) fn check_channels(
    features: Option<Features>,
    mut channels: impl Iterator<Item = i32>,
) -> Result<(), Refusal> {
    let hides_all = features.is_some_and(|it| it.contains(Features::HIGH_CHANNELS));
    match hides_all || channels.all(|fd| fd < Fds::END) {
        true => Ok(()),
        false => Err(Refusal::lasting(
            "it has too many open files for that node's release of mos",
        )),
    }
}

/// The target's first reply to `offer`.
pub(crate) fn announce_features(conn: &mut impl Write, offer: &Offer) -> io::Result<()> {
    match Terms::of(offer).reads_features {
        true => ToSource::Features(Features::SUPPORTED).send(conn),
        false => Ok(()),
    }
}

impl Offered {
    /// Waits for the verdict, which can take as long as a transfer of the inherited memory.
    pub(super) fn complete(
        self,
        conn: &mut TcpStream,
        copier: &mut Copier,
    ) -> Result<Accepted, Refusal> {
        let mut accepted = Accepted::default();
        let inherited = match self.reply {
            Reply::Accepted(takes) => return Ok(Accepted { takes, ..accepted }),
            Reply::Pending(inherited) => inherited,
        };
        write_frame(conn, &inherited.summary)?;
        let mut digests = DigestRuns::new(inherited.summary.fingerprint.max_pages);
        loop {
            let message = match receive(conn)? {
                Incoming::Base(verdict) => {
                    return Takes::of(verdict).map(|takes| Accepted { takes, ..accepted });
                }
                Incoming::Extension(message) => message,
            };
            match message {
                ToSource::SendSnapshot { tree } => {
                    fault::point("inherited.send")?;
                    accepted.bytes_sent += pool_snapshot::provide(conn, copier, tree, &inherited)?;
                }
                ToSource::SendPages => {
                    fault::point("inherited.send")?;
                    accepted.bytes_sent += copier.send_inherited(&inherited, conn)?;
                }
                ToSource::Wait => {}
                ToSource::Digests(start, run) => digests.add(start, run)?,
                ToSource::Key(key) if key.can_be() => {
                    let runs = std::mem::take(&mut digests.runs);
                    copier.set_inherited(Digests { key, runs });
                    accepted.shares = true;
                }
                ToSource::Describe | ToSource::Key(_) | ToSource::Features(_) => {
                    return Err(unexpected());
                }
            }
        }
    }
}

/// The digests received so far.
struct DigestRuns {
    runs: BTreeMap<u64, Vec<u8>>,
    /// How many more are accepted.
    left: u64,
}

impl DigestRuns {
    fn new(left: u64) -> DigestRuns {
        let runs = BTreeMap::new();
        DigestRuns { runs, left }
    }

    fn add(&mut self, start: u64, run: Vec<u8>) -> Result<(), Refusal> {
        let count = run.len().div_ceil(size_of::<Digest>()) as u64;
        if !(1..=self.left).contains(&count) {
            return Err(unexpected());
        }
        self.left -= count;
        self.runs.insert(start, run);
        Ok(())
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

/// Only for a target that [shares](Accepted::shares).
pub(super) fn send_compressed(
    conn: &mut impl Write,
    stage: &Stage,
    compressor: Compressor,
) -> io::Result<()> {
    let bytes = compressor.compress(&codec::encode(stage));
    send(conn, &ToTarget::Compressed(bytes))
}

/// Spares a target with these `features` a question for which the warden reads all of the process's fds.
pub(crate) fn send_locks(
    conn: &mut impl Write,
    features: Option<Features>,
    locks: Locks,
) -> io::Result<()> {
    match features.and_then(|it| it.frame(&ToTarget::Unlocked)) {
        Some(frame) if locks == Locks::None => conn.write_all(&frame),
        _ => Ok(()),
    }
}

/// Reads a stage, which may be compressed, and what precedes it about `locks`.
pub(super) fn receive_stage(conn: &mut impl Read, locks: &mut Locks) -> io::Result<Stage> {
    loop {
        match Incoming::decode(&read_payload(conn, FRAME_LIMIT)?)? {
            Incoming::Base(stage) => return Ok(stage),
            Incoming::Extension(ToTarget::Compressed(bytes)) => {
                let bytes = decompress(&bytes, FRAME_LIMIT);
                return Ok(codec::decode(&bytes.ok_or(io::ErrorKind::InvalidData)?)?);
            }
            Incoming::Extension(ToTarget::Unlocked) if *locks == Locks::None => {
                return Err(ProtocolError::UnexpectedMessage.into());
            }
            Incoming::Extension(ToTarget::Unlocked) => *locks = Locks::None,
        }
    }
}

fn send(conn: &mut impl Write, message: &impl Message) -> io::Result<()> {
    let frame = Features::EXTENSIONS.frame(message);
    conn.write_all(&frame.ok_or(io::ErrorKind::Unsupported)?)
}

fn receive(conn: &mut impl Read) -> io::Result<Incoming<Verdict, ToSource>> {
    Ok(Incoming::decode(&read_payload(conn, FRAME_LIMIT)?)?)
}

fn unexpected() -> Refusal {
    ProtocolError::UnexpectedMessage.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_target_that_hides_high_channels_gets_them() {
        let accepts = |features, fd| check_channels(features, [960, fd].into_iter()).is_ok();
        assert!(accepts(None, 1023) && accepts(Some(Features::SUPPORTED), 1024));
        assert!(!accepts(None, 1024) && !accepts(Some(Features::EXTENSIONS), 1024));
    }

    #[test]
    fn zstd_needs_a_source_that_asks_and_a_target_that_answers() {
        use crate::sys::loopback;
        use crate::wire::frame::read_frame;
        let original = Offer {
            home: std::net::Ipv4Addr::LOCALHOST,
            home_pid: 1,
            tree: 1,
            uid: 0,
            gid: 0,
            bytes: 0,
            needs: Default::default(),
            begins: true,
            nmigs: 0,
        };
        let mut reply = Vec::new();
        announce_features(&mut reply, &original).unwrap();
        assert!(reply.is_empty());
        for expected in [Compressor::Deflate, Compressor::Zstd] {
            let listener = loopback::listen(original.home, 0).unwrap();
            let (mut source, mut target) = loopback::pair(&listener).unwrap();
            source.set_nonblocking(false).unwrap();
            target.set_nonblocking(false).unwrap();
            let target = std::thread::spawn(move || {
                let opening = read_frame(&mut target, FRAME_LIMIT).unwrap();
                if let (Opening::Migrate(offer), Compressor::Zstd) = (opening, expected) {
                    announce_features(&mut target, &offer).unwrap();
                }
                write_frame(&mut target, &Verdict::Accept).unwrap();
            });
            let opening = Opening::Migrate(original.clone());
            let offered = offer(&mut source, opening, 1, Route::Network).unwrap();
            assert_eq!(offered.compressor, expected);
            target.join().unwrap();
        }
    }

    #[test]
    fn a_target_cannot_send_digests_without_end() {
        let is_accepted = |counts: &[usize]| {
            let mut digests = DigestRuns::new(3);
            let mut runs = counts.iter().map(|it| vec![0; it * size_of::<Digest>()]);
            runs.all(|run| digests.add(0, run).is_ok())
        };
        assert!(is_accepted(&[2, 1]) && !is_accepted(&[2, 2]) && !is_accepted(&[0]));
    }
}
