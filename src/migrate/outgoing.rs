//! Memory on its way while its process runs on: the sender's stages, and what each is to the receiver.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::config::links;
use crate::image::format::ranges::{self, Range};
use crate::image::format::vma_flags::Mark;
use crate::image::transfer::cached_files::Candidate;
use crate::image::transfer::copier::changes::SavedPages;
use crate::image::transfer::copier::{Copier, Files, is_anonymous};
use crate::image::transfer::demand_paging::Parts;
use crate::image::transfer::{eager, layout};
use crate::image::{Area, Meta};
use crate::migrate::error::ProtocolError;
use crate::migrate::inherited::{self, Offered};
use crate::migrate::rounds::{LITTLE, Next, Rounds, WORTHWHILE};
use crate::migrate::route::Route;
use crate::migrate::source::{Toll, reason};
use crate::migrate::{fault, libraries};
use crate::sys::writes::WriteWatch;
use crate::sys::{procfs, socket};
use crate::wire::compression::Compressor;
use crate::wire::control::Figures;
use crate::wire::frame::write_frame;
use crate::wire::refusal::Refusal;

/// Says how large a process must be to be moved while it runs, in bytes: for tests, which have little time.
pub const WORTHWHILE_VARIABLE: &str = "MOS_LIVE_FROM";

/// `always` has what anonymous memory is left for the last round come late in every move that can have that, `never` in none; without it
/// that comes late where it pays ([`Rounds::comes_late`]).
pub const LATE_VARIABLE: &str = "MOS_LATE";

/// When memory comes late that the last round would take too long for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Late {
    Never,
    /// When the process would be stopped for longer than this, as rounds do not help.
    Beyond(Duration),
    Always,
}

impl Late {
    /// For moves in which the process may be stopped for so long.
    pub fn beyond(patience: Duration) -> Late {
        match std::env::var(LATE_VARIABLE).as_deref() {
            Ok("always") => Late::Always,
            Ok("never") => Late::Never,
            _ => Late::Beyond(patience),
        }
    }

    /// Whether it may be at all.
    pub fn may_be(self) -> bool {
        self != Late::Never
    }

    /// How long the process need be stopped at most.
    fn patience(self) -> Option<Duration> {
        match self {
            Late::Never => None,
            Late::Beyond(patience) => Some(patience),
            Late::Always => Some(Duration::ZERO),
        }
    }

    /// The same, if this is so too.
    pub fn only_if(self, can: bool) -> Late {
        if can { self } else { Late::Never }
    }
}

/// What the memory that follows is of.
#[derive(Debug, Serialize, Deserialize)]
pub enum Stage {
    /// A process that runs on at the sender: of its threads, there is but a number.
    Early(Box<Meta>),
    /// A process that has stopped; the receiver has all of it now.
    Last(Box<Meta>),
    /// A part of what the process has of messages (`mail::carried`), before the last stage.
    Mail(#[serde(with = "crate::wire::bytes")] Vec<u8>),
    /// Before all others, from home: files that the receiver may have ([`shelved`](crate::image::transfer::cached_files)).
    Files(Vec<Candidate>),
}

/// Sends what a process has of messages.
///
/// # Errors
///
/// Those of the connection.
pub fn send_mail(carried: &[u8], conn: &mut TcpStream) -> io::Result<()> {
    const PART: usize = 8 << 20;
    let mut parts = carried.chunks(PART);
    parts.try_for_each(|part| write_frame(conn, &Stage::Mail(part.to_vec())))
}

/// Whether to move a process while it runs: it is large, and nothing writes its memory that its kernel could not note.
pub fn worthwhile(pid: i32) -> io::Result<bool> {
    Ok(procfs::status(pid)?.vm_rss_bytes >= least() && !procfs::transfers_directly(pid)?)
}

/// How large a process is that is moved while it runs.
fn least() -> u64 {
    let given = std::env::var(WORTHWHILE_VARIABLE).ok();
    given
        .and_then(|text| text.parse().ok())
        .unwrap_or(WORTHWHILE)
}

fn fresh() -> Rounds {
    Rounds::new(LITTLE.min(least()))
}

/// A process's memory on its way out.
pub struct Outgoing {
    copier: Copier,
    /// The last image of the running process that the receiver has.
    early: Option<Meta>,
    /// What has been sent so far.
    sent: Figures,
    /// The rounds so far.
    rounds: Rounds,
    late: Late,
    /// The receiver has a store of the process's inherited memory.
    shares: bool,
    compressor: Compressor,
    is_distant: bool,
}

/// Most ranges that home is said to have.
const HOME_RANGES: usize = 1 << 18;

impl Outgoing {
    /// Of a process at home. With a `watch`, there can be rounds before it stops.
    pub fn from_home(pid: i32, watch: Option<Arc<WriteWatch>>) -> Outgoing {
        Outgoing {
            copier: Copier::new(pid, Files::Send, watch),
            early: None,
            sent: Figures::default(),
            rounds: fresh(),
            late: Late::Never,
            shares: false,
            compressor: Compressor::default(),
            is_distant: false,
        }
    }

    /// Of a guest that has come with this image: from before it ran, its kernel has noted what it writes.
    pub fn of_guest(
        pid: i32,
        came: &Meta,
        watch: Option<Arc<WriteWatch>>,
        parts: Parts,
    ) -> Outgoing {
        let home = match &came.journey.home_has {
            _ if watch.is_none() => Vec::new(),
            Some(home) => home.clone(),
            None => came
                .program
                .areas
                .iter()
                .filter(|area| is_anonymous(area))
                .map(|area| (area.start, area.end))
                .collect(),
        };
        Outgoing {
            copier: Copier::new(pid, Files::SendCopies, watch).with_home(home, parts),
            early: None,
            sent: Figures::default(),
            rounds: fresh(),
            late: Late::Never,
            shares: false,
            compressor: Compressor::default(),
            is_distant: false,
        }
    }

    /// Home is about to give up what it has of the guest's memory.
    pub fn forget_home(&mut self) {
        self.copier.forget_home();
    }

    pub(crate) fn copier(&mut self) -> &mut Copier {
        &mut self.copier
    }

    /// When the rest may come late; to be said before `last`.
    pub fn set_late(&mut self, late: Late) {
        self.late = late;
    }

    /// Whether contents of files may come when they are needed; to be said before anything is sent.
    pub fn set_fetches(&mut self, fetches: bool) {
        self.copier.set_fetches(fetches);
    }

    /// A guest, one of whose threads is `pid` here, moves home, or on to another node.
    pub fn begin(&mut self, pid: i32, to_home: bool) {
        let files = match to_home {
            true => Files::There,
            false => Files::SendCopies,
        };
        self.early = None;
        self.sent = Figures::default();
        self.rounds = fresh();
        self.late = Late::Never;
        self.shares = false;
        self.copier.begin(pid, files);
    }

    /// Whether the network to the receiver may be slow: memory is packed then, while that is faster.
    pub fn set_distant(&mut self, conn: &TcpStream, distant: bool) -> io::Result<()> {
        self.is_distant = distant;
        self.copier.set_distant(distant);
        // What waits in the kernel when the process stops, it waits for.
        socket::keep_little(conn)
    }

    /// Whether the network to the receiver may be slow.
    pub fn is_distant(&self) -> bool {
        self.is_distant
    }

    /// Whether there can be rounds before the process stops.
    pub fn is_watched(&self) -> bool {
        self.copier.is_watched()
    }

    /// Completes an offer, after `set_distant`. `late` applies if the receiver supports post-copy.
    pub(crate) fn negotiate(
        &mut self,
        conn: &mut TcpStream,
        offered: Offered,
        route: Route,
        late: Late,
    ) -> Result<(), Refusal> {
        match route {
            Route::Loopback => {}
            Route::Network => self.copier.set_distant(true),
            Route::ProbablySlow => self.copier.assume_slow_link(),
        }
        self.compressor = offered.compressor;
        self.copier.set_compressor(self.compressor);
        let accepted = offered.complete(conn, &mut self.copier)?;
        self.sent.bytes += accepted.bytes_sent;
        self.shares = accepted.shares;
        // The workers of a pool share the link, but each is sent before it could measure that. On a
        // relayed link, compression also saves much of the CPU time that it takes.
        if self.shares && links::is_relayed(conn) {
            self.copier.assume_slow_link();
            self.copier.set_compressor(self.compressor);
        }
        self.set_fetches(accepted.takes.files);
        self.set_late(late.only_if(accepted.takes.late));
        Ok(())
    }

    fn send_image(&self, conn: &mut TcpStream, stage: &Stage) -> io::Result<()> {
        match self.shares {
            true => inherited::send_compressed(conn, stage, self.compressor),
            false => write_frame(conn, stage),
        }
    }

    /// Finds out which of these files the receiver has: they are not sent with the process.
    pub fn ask_for(&mut self, conn: &mut TcpStream, files: Vec<Candidate>) -> Result<(), Refusal> {
        fault::point("source.files")?;
        if !files.is_empty() {
            write_frame(conn, &Stage::Files(files.clone()))?;
            let given = self.copier.shelve(conn, files);
            self.sent.bytes += given.map_err(|error| reason(conn, error))?;
        }
        Ok(())
    }

    /// Like [`Outgoing::ask_for`], after an offer that has announced the extensions.
    pub(crate) fn share_files(
        &mut self,
        conn: &mut TcpStream,
        files: libraries::MappedFiles,
    ) -> Result<(), Refusal> {
        fault::point("source.files")?;
        let sent = files.share(conn, &mut self.copier);
        self.sent.bytes += sent.map_err(|error| reason(conn, error))?;
        Ok(())
    }

    /// The memory that the receiver needs for copies of mapped files, after `ask_for`.
    pub(crate) fn file_bytes(&self, areas: &[Area]) -> u64 {
        self.copier.file_bytes(areas)
    }

    /// Sends memory while its process runs on, until it is better stopped; none if what is written is not known. `sketch` gives its image
    /// as it is now; `widen` has it stand still for a moment, and [watches](crate::image::transfer::copier::watched::widen) its new areas.
    pub fn rounds(
        &mut self,
        conn: &mut TcpStream,
        mut sketch: impl FnMut() -> Result<Meta, Refusal>,
        mut widen: impl FnMut(&WriteWatch),
    ) -> Result<(), Refusal> {
        while let Some(watch) = self.copier.watch() {
            let mut meta = sketch()?;
            let unwatched = self.copier.unwatched(&meta.program.areas)?;
            if self.rounds.wants_watched(unwatched) {
                widen(&watch);
                meta = sketch()?;
            }
            self.follow(&meta)?;
            let look = self.copier.look(&meta.program.areas)?;
            log::debug!("pre-copy: {} bytes to send", look.bytes());
            if self.rounds.next(look.bytes(), self.late.patience()) == Next::Stop {
                return Ok(());
            }
            let began = Instant::now();
            let stage = Stage::Early(Box::new(meta));
            fault::point("source.round")?;
            let compared = if self.shares && self.early.is_none() {
                look.bytes()
            } else {
                0
            };
            self.send_image(conn, &stage)?;
            let Stage::Early(meta) = stage else { continue };
            let sent = self.copier.send_round(&meta.program.areas, &look, conn);
            let sent = sent.map_err(|error| reason(conn, error))?;
            self.rounds.sent(sent.max(compared), began.elapsed());
            self.sent.bytes += sent;
            self.sent.rounds += 1;
            self.early = Some(*meta);
        }
        Ok(())
    }

    /// Sends all that the receiver still lacks of the process, which has stopped; but for what comes late, which is given. `lasts`: whether
    /// this node is there for as long as that takes; it is asked when it matters.
    pub fn last(
        &mut self,
        conn: &mut TcpStream,
        mut meta: Meta,
        lasts: impl FnOnce() -> bool,
    ) -> Result<(Meta, Vec<Range>), Refusal> {
        fault::point("source.meta")?;
        if let Some(path) = self.copier.outdated(&meta.program.areas) {
            return Err(ProtocolError::FileChanged(path.to_string()).into());
        }
        self.follow(&meta)?;
        let mut look = self.copier.look_stopped(&meta.program.areas)?;
        look.leave_out(meta.program.marks.at(Mark::Guarded));
        if self.copier.files() == Files::SendCopies {
            let home = self.copier.home_has();
            meta.journey.home_has = Some(home[..home.len().min(HOME_RANGES)].to_vec());
        }
        look.common = std::mem::take(&mut meta.program.common);
        log::debug!("migration: {} bytes left after stopping", look.bytes());
        let too_long = match self.late {
            Late::Never => false,
            Late::Beyond(patience) => self.rounds.comes_late(look.bytes(), patience),
            Late::Always => true,
        };
        let mut late = Vec::new();
        if too_long && lasts() {
            // The kernel has no one wait for what it may drop.
            let droppable = meta.program.marks.at(Mark::Droppable);
            late = look.hold_back(&ranges::union(
                &eager::pages(&meta.program.threads),
                droppable,
            ));
            self.sent.late = ranges::total(&late);
        }
        let stage = Stage::Last(Box::new(meta));
        self.send_image(conn, &stage)?;
        fault::point("source.pages")?;
        let (Stage::Last(meta) | Stage::Early(meta)) = stage else {
            return Err(Refusal::lasting("invalid final migration stage"));
        };
        let sent = self.copier.send_last(&meta.program.areas, &look, conn);
        self.sent.bytes += sent.map_err(|error| reason(conn, error))? + self.sent.late;
        Ok((*meta, late))
    }

    /// Sends a recovery point as the only round.
    pub(crate) fn send_saved(
        &mut self,
        conn: &mut TcpStream,
        image: &Meta,
        saved: &dyn SavedPages,
    ) -> Result<(), Refusal> {
        if let Some(path) = self.copier.outdated(&image.program.areas) {
            return Err(ProtocolError::FileChanged(path.to_string()).into());
        }
        self.send_image(conn, &Stage::Last(Box::new(image.clone())))?;
        let sent = self.copier.send_saved(&image.program.areas, saved, conn);
        self.sent.bytes += sent.map_err(|error| reason(conn, error))?;
        Ok(())
    }

    /// What the move has taken so far, of a process that was told to stop at `since`.
    pub fn toll(&self, since: Instant) -> Toll {
        Toll::new(self.sent, since)
    }

    /// The receiver changes the layout that it has for this one, or begins anew.
    fn follow(&mut self, meta: &Meta) -> io::Result<()> {
        match &self.early {
            Some(early) if layout::continues(early, meta) => {
                let (before, now) = (
                    layout::places(&early.program)?,
                    layout::places(&meta.program)?,
                );
                self.copier.limit(&layout::changes(&before, &now).kept);
            }
            Some(_) => self.copier.forget(),
            None => {}
        }
        Ok(())
    }
}
