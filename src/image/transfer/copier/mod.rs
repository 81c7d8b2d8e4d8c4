//! What of a process's memory its receiver has, and what is still to be sent: all at once from a stopped process, or in rounds from
//! one that runs on, of which the last is sent when it has stopped.
//!
//! A look at the process finds what was written since the look before, and from then on notes again what is written; only then is the
//! memory read. So what is written while it is read is found by the next look. Memory that is new, or has taken the place of other
//! memory, is not watched: a look finds that, and what the receiver has there counts no more.

pub(crate) mod changes;
mod files;
mod unsent;
pub mod watched;
pub mod whole;

use std::io::{self, Write};
use std::sync::Arc;

use crate::image::format::areas;
use crate::image::format::error::ImageError;
use crate::image::format::ranges::{Range, common, minus, push, sorted, total, union, within};
use crate::image::format::shared_anonymous::Present;
use crate::image::format::vma_flags::Mark;
use crate::image::transfer::cached_files::Candidate;
use crate::image::transfer::compression::Squeeze;
use crate::image::transfer::demand_paging::Parts;
use crate::image::transfer::inherited::{Digests, Inherited};
use crate::image::transfer::send::{Provenance, Sender};
use crate::image::{Area, FileArea, Kind, Meta};
use crate::sys::abi;
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::writes::WriteWatch;
use crate::wire::compression::Compressor;

/// What the receiver needs of areas that map files, besides what the process has changed in its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    /// What they have.
    Send,
    /// The same; they are copies that never change.
    SendCopies,
    /// Nothing: it has them.
    There,
}

const PROT_READ: u32 = 1;

/// How much of files that the receiver need not have is sent all the same, as the process is likely to need it again.
const USED: u64 = 16 << 20;

/// What a look has found of anonymous memory, and what there is of common memory.
#[derive(Debug, Default)]
pub struct Survey {
    send: Vec<Range>,
    kept: Vec<Range>,
    late: Vec<Range>,
    pub common: Present,
}

impl Survey {
    /// Bytes that the receiver lacks.
    pub fn bytes(&self) -> u64 {
        total(&self.send)
    }

    /// Of pages that are guarded nothing is to be had, though they seem to have contents.
    pub fn leave_out(&mut self, guarded: &[Range]) {
        self.send = minus(&self.send, guarded);
        self.kept = minus(&self.kept, guarded);
    }

    /// Leaves of what the receiver lacks only what is in `eager`; the rest, which is given, is to come when the process runs there.
    pub fn hold_back(&mut self, eager: &[Range]) -> Vec<Range> {
        self.late = minus(&self.send, eager);
        self.send = common(&self.send, eager);
        self.late.clone()
    }
}

/// A file of which the receiver has something.
struct SentFile {
    file: FileArea,
    /// As it was then; `None`: that cannot be told.
    stamp: Option<Stamp>,
    offsets: Vec<Range>,
    /// Where the receiver may have something else than the file's contents, also if the process has not used these: what the file had
    /// before, or a page under one of the process's own.
    wrong: Vec<Range>,
}

/// Time of the last change of any kind (which nobody can set, unlike that of the last write), in seconds and nanoseconds, and size.
type Stamp = (i64, i64, u64);

/// The memory of one process on its way to one receiver.
pub struct Copier {
    pid: i32,
    files: Files,
    watch: Option<Arc<WriteWatch>>,
    /// What has been added to the watch, and may have marks of an earlier one still.
    marked: Vec<Range>,
    /// Anonymous memory of which the receiver has what was there at the last look.
    there: Vec<Range>,
    /// Anonymous memory of which home has what was there at the last look.
    home: Vec<Range>,
    known: Vec<SentFile>,
    /// Files of which the receiver needs nothing, whatever becomes of the layout.
    shelved: Vec<Candidate>,
    rounds: u32,
    /// A migration may have reset dirty bits since the last recovery point.
    has_begun: bool,
    /// The receiver can have contents of files come when they are needed.
    fetches: bool,
    /// What may be missing here itself.
    parts: Parts,
    /// So many bytes of those files are still sent because the process has used them.
    room: u64,
    /// The receiver is distant.
    squeeze: Option<Squeeze>,
    /// The receiver's store. Anonymous pages are compared with it in the first round, and private
    /// pages of files in the last, which alone sends them.
    inherited: Option<Digests>,
}

impl Copier {
    /// With a `watch`, there can be several rounds.
    pub fn new(pid: i32, files: Files, watch: Option<Arc<WriteWatch>>) -> Copier {
        Copier {
            pid,
            files,
            watch,
            marked: Vec::new(),
            there: Vec::new(),
            home: Vec::new(),
            known: Vec::new(),
            shelved: Vec::new(),
            rounds: 0,
            has_begun: false,
            fetches: false,
            parts: Parts::default(),
            room: USED,
            squeeze: None,
            inherited: None,
        }
    }

    /// For a process that is away: home has what it has in these ranges, and its files are here as far as `parts` tell.
    pub fn with_home(self, home: Vec<Range>, parts: Parts) -> Copier {
        Copier {
            home,
            parts,
            ..self
        }
    }

    /// Whether the receiver is distant: contents are packed while that is faster.
    pub fn set_distant(&mut self, distant: bool) {
        self.squeeze = distant.then(Squeeze::default);
    }

    /// Compresses from the first batch on, until the link has been measured.
    pub(crate) fn assume_slow_link(&mut self) {
        self.squeeze = Some(Squeeze::for_slow_link());
    }

    /// Call after the link is described, which restores the default.
    pub(crate) fn set_compressor(&mut self, compressor: Compressor) {
        self.squeeze = self.squeeze.map(|it| it.using(compressor));
    }

    /// Returns the bytes sent.
    pub(crate) fn send_inherited(
        &mut self,
        pages: &Inherited,
        out: &mut impl Write,
    ) -> io::Result<u64> {
        pages.send(out, self.squeeze.as_mut())
    }

    /// Whether the receiver can have contents of files come when they are needed.
    pub fn set_fetches(&mut self, fetches: bool) {
        self.fetches = fetches;
    }

    /// To be called before the first round.
    pub(crate) fn set_inherited(&mut self, digests: Digests) {
        self.inherited = Some(digests);
    }

    /// Whether the receiver is distant.
    pub fn is_distant(&self) -> bool {
        self.squeeze.is_some()
    }

    /// Another receiver, of process `pid`. Home needs nothing of files, and has what was not written since.
    pub fn begin(&mut self, pid: i32, files: Files) {
        (self.pid, self.files, self.has_begun) = (pid, files, true);
        self.forget();
        self.shelved.clear();
        if files == Files::There {
            self.there.clone_from(&self.home);
        }
    }

    /// Whether there can be several rounds.
    pub fn is_watched(&self) -> bool {
        self.watch.is_some()
    }

    /// By which there can be.
    pub fn watch(&self) -> Option<Arc<WriteWatch>> {
        self.watch.clone()
    }

    pub fn files(&self) -> Files {
        self.files
    }

    /// Of what home has the contents as they were at the last look.
    pub fn home_has(&self) -> &[Range] {
        &self.home
    }

    /// Home has nothing any more.
    pub fn forget_home(&mut self) {
        self.home.clear();
    }

    /// The receiver has nothing (any more).
    pub fn forget(&mut self) {
        self.there.clear();
        self.inherited = None;
        self.known.clear();
        self.room = USED;
        self.rounds = 0;
    }

    /// The receiver has kept no more than these.
    pub fn limit(&mut self, kept: &[Range]) {
        self.there = common(&self.there, kept);
    }

    /// Looks at a process that runs.
    pub fn look(&mut self, areas: &[Area]) -> io::Result<Survey> {
        self.take_added();
        let map = Pagemap::open(self.pid)?;
        let (mut void, mut present) = (Vec::new(), Vec::new());
        for area in areas.iter().filter(|area| is_anonymous(area)) {
            let Some(written) = self.written(area, &map)? else {
                // What is not watched is written all the time.
                push(&mut void, (area.start, area.end));
                continue;
            };
            written.into_iter().for_each(|range| push(&mut void, range));
            for range in map.ranges(area.start, area.end, Want::Contents)? {
                push(&mut present, range);
            }
        }
        // An area that is gone by now had no empty pages either.
        let mapped = areas::areas(self.pid)?;
        let mapped = mapped.iter().map(|area| (area.start, area.end)).collect();
        Ok(self.found(&void, &common(&present, &sorted(mapped))))
    }

    /// Looks at a process that has stopped: the last look.
    pub fn look_stopped(&mut self, areas: &[Area]) -> io::Result<Survey> {
        self.take_added();
        let map = Pagemap::open(self.pid)?;
        let (mut void, mut present) = (Vec::new(), Vec::new());
        for area in areas.iter().filter(|area| is_anonymous(area)) {
            let whole = (area.start, area.end);
            let watched = match self.is_watched() {
                true => map.written_and_present(whole.0, whole.1)?,
                false => None,
            };
            let (written, there) = match watched {
                Some(both) => both,
                None => (vec![whole], map.ranges(whole.0, whole.1, Want::Contents)?),
            };
            written.into_iter().for_each(|range| push(&mut void, range));
            there
                .into_iter()
                .for_each(|range| push(&mut present, range));
        }
        Ok(self.found(&void, &present))
    }

    /// What has changed, and has contents now.
    fn found(&mut self, void: &[Range], present: &[Range]) -> Survey {
        self.there = minus(&self.there, void);
        self.home = minus(&self.home, void);
        Survey {
            send: minus(present, &self.there),
            kept: common(present, &self.there),
            ..Survey::default()
        }
    }

    /// Sends what a look has found while the process runs on; gives how many bytes of contents that were, as they were sent.
    pub fn send_round(
        &mut self,
        areas: &[Area],
        look: &Survey,
        out: &mut impl Write,
    ) -> io::Result<u64> {
        let mut squeeze = self.squeeze;
        let mut sender = Sender::new(self.pid, out, squeeze.as_mut());
        self.send_files_early(areas, &mut sender)?;
        sender.flush()?;
        sender.inherited = self.inherited.as_ref().filter(|_| self.rounds == 0);
        // Fresh memory is zeros. What came before, or is at home, must be told that it is now.
        let fresh = self.rounds == 0 && self.files != Files::There;
        let source = if fresh {
            Provenance::Anonymous
        } else {
            Provenance::Own
        };
        for area in areas.iter().filter(|area| is_anonymous(area)) {
            for (start, end) in within(&look.send, area.start, area.end) {
                sender.range(start, end, source)?;
            }
        }
        sender.finish()?;
        let unread = sorted(std::mem::take(&mut sender.unread));
        self.there = union(&self.there, &minus(&look.send, &unread));
        self.rounds += 1;
        let bytes = sender.bytes;
        self.squeeze = squeeze;
        Ok(bytes)
    }

    /// Sends all that the receiver still lacks of a stopped process, and says what it has; gives how many bytes of contents that were.
    pub fn send_last(
        &mut self,
        areas: &[Area],
        look: &Survey,
        out: &mut impl Write,
    ) -> io::Result<u64> {
        self.send_rest(areas, look, None, out)
    }

    fn send_rest(
        &mut self,
        areas: &[Area],
        look: &Survey,
        saved: Option<&dyn changes::SavedPages>,
        out: &mut impl Write,
    ) -> io::Result<u64> {
        let map = Pagemap::open(self.pid)?;
        let mut squeeze = self.squeeze;
        let mut sender = Sender::new(self.pid, out, squeeze.as_mut());
        self.forget_changed();
        self.send_files(areas, saved.map_or(&[], |_| &look.send), &mut sender)?;
        sender.saved = saved;
        self.send_common(areas, &look.common, &mut sender)?;
        let inherited = self.inherited.take();
        sender.inherited = inherited.as_ref();
        for area in areas.iter().filter(|area| !area.shared) {
            if area.kind == Kind::Vdso {
                sender.range(area.start, area.end, Provenance::Own)?;
            } else if area.is_program() && area.file.is_some() && area.kind != Kind::Common {
                let own = match saved {
                    Some(_) => within(&look.send, area.start, area.end).collect(),
                    None => map.ranges(area.start, area.end, Want::Own)?,
                };
                for (start, end) in own {
                    sender.range(start, end, Provenance::Own)?;
                }
            }
        }
        // In batches without those, a guest receives its memory by itself.
        sender.flush()?;
        sender.inherited.take_if(|_| self.rounds > 0);
        for area in areas.iter().filter(|area| is_anonymous(area)) {
            for (start, end) in within(&look.send, area.start, area.end) {
                sender.range(start, end, Provenance::Anonymous)?;
            }
            for (start, end) in within(&look.kept, area.start, area.end) {
                sender.mention(start, end, Provenance::Kept)?;
            }
            for (start, end) in within(&look.late, area.start, area.end) {
                sender.mention(start, end, Provenance::Late)?;
            }
        }
        sender.finish()?;
        let closed = |(start, end): &Range| {
            let mut holding = areas
                .iter()
                .filter(|area| area.start <= *start && *end <= area.end);
            holding.any(|area| area.prot & PROT_READ == 0)
        };
        if sender.unread.iter().any(closed) {
            return Err(ImageError::UnreadableMemory.into());
        }
        Ok(sender.bytes)
    }

    /// Sends common memory: each part of a file once, by a mapping that the program may write if there is one, as the receiver will.
    fn send_common(
        &self,
        areas: &[Area],
        present: &Present,
        sender: &mut Sender<'_, impl Write>,
    ) -> io::Result<()> {
        let common = areas.iter().filter(|area| area.kind == Kind::Common);
        let mut common: Vec<(&Area, &FileArea)> = common
            .filter_map(|area| Some((area, area.file.as_ref()?)))
            .collect();
        let mut source = Provenance::Own;
        if self.files != Files::There {
            // Where it is made anew it is zeros, and as long as is said first.
            source = Provenance::Anonymous;
            for (area, _) in &common {
                for (start, end) in within(&present.inside, area.start, area.end) {
                    sender.mention(start, end, Provenance::Covered)?;
                }
            }
            sender.flush()?;
        }
        common.sort_by_key(|(area, _)| u64::from(area.prot) & abi::PROT_WRITE == 0);
        let mut sent: Vec<(&FileArea, Vec<Range>)> = Vec::new();
        for (area, file) in common {
            let there: Vec<Range> = within(&present.contents, area.start, area.end).collect();
            let mut offsets = shifted(&there, area.start, file.offset);
            match sent.iter_mut().find(|(known, _)| known.is_of(file)) {
                Some((_, before)) => {
                    offsets = minus(&offsets, before);
                    *before = union(before, &offsets);
                }
                None => sent.push((file, offsets.clone())),
            }
            for (start, end) in shifted(&offsets, file.offset, area.start) {
                sender.range(start, end, source)?;
            }
        }
        sender.flush()
    }
}

/// Sends all memory of a stopped process to one who has its files and vDSO.
pub fn send_own(pid: i32, meta: &Meta, out: &mut impl Write) -> io::Result<()> {
    let mut own = meta.program.areas.clone();
    own.retain(Area::is_program);
    let mut copier = Copier::new(pid, Files::There, None);
    let mut look = copier.look_stopped(&own)?;
    look.leave_out(meta.program.marks.at(Mark::Guarded));
    look.common = meta.program.common.clone();
    copier.send_last(&own, &look, out).map(drop)
}

/// What only the process itself has, and can be watched.
pub fn is_anonymous(area: &Area) -> bool {
    area.is_program() && !area.shared && area.file.is_none()
}

/// Ranges counted from `to` instead of `from`.
fn shifted(ranges: &[Range], from: u64, to: u64) -> Vec<Range> {
    let shift = |at: u64| at - from + to;
    ranges
        .iter()
        .map(|range| (shift(range.0), shift(range.1)))
        .collect()
}

#[cfg(test)]
mod tests;

// Paths of earlier releases.
#[doc(hidden)]
pub use self::Survey as Look;
