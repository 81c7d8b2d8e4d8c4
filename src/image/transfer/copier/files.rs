//! What the receiver of a process needs of the files that it maps, and has of them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, UNIX_EPOCH};

use super::{Copier, Files, SentFile, Stamp, shifted};
use crate::image::format::areas::is_for_monitors;
use crate::image::format::ranges::{Range, common, minus, total, union, within};
pub(super) use crate::image::transfer::cached_files::open;
use crate::image::transfer::cached_files::{self, Candidate, Has};
use crate::image::transfer::compression::Squeeze;
use crate::image::transfer::layout;
use crate::image::transfer::send::{Provenance, Sender};
use crate::image::{Area, FileArea, Kind};
use crate::sys::pagemap::{Pagemap, Want};
use crate::sys::writers;

/// What a receiver needs of an area's file.
enum Needed {
    Surely(Vec<Range>),
    /// Nothing, as it can have it later; but the process has used these.
    Likely(Vec<Range>),
}

/// Some kernels tell times of files in steps as long as this: what has just changed may change again, unseen.
const STEP: Duration = Duration::from_millis(10);

impl Copier {
    /// Hears which of the files that were `asked` the receiver has, and gives it those that it wants; how many bytes these are.
    ///
    /// # Errors
    ///
    /// As [`cached_files::give`].
    pub fn shelve(
        &mut self,
        conn: &mut (impl Read + Write),
        asked: Vec<Candidate>,
    ) -> io::Result<u64> {
        let (there, bytes) = cached_files::give(conn, asked, open)?;
        self.shelved = there;
        Ok(bytes)
    }

    /// Like [`Copier::shelve`], once the answers have been read.
    pub(crate) fn on_cached(
        &mut self,
        conn: &mut impl Write,
        asked: Vec<Candidate>,
        answers: Vec<Has>,
    ) -> io::Result<u64> {
        let bytes;
        (self.shelved, bytes) = cached_files::give_wanted(conn, asked, answers, open)?;
        Ok(bytes)
    }

    /// Omits these files from the image.
    pub(crate) fn set_cached(&mut self, files: Vec<Candidate>) {
        self.shelved = files;
    }

    pub(crate) fn compression(&mut self) -> Option<&mut Squeeze> {
        self.squeeze.as_mut()
    }

    /// The memory that the receiver may need for the files that it does not have. Pages that it
    /// fetches on demand count too, because it cannot evict them.
    pub(crate) fn file_bytes(&self, areas: &[Area]) -> u64 {
        let mut mapped = BTreeMap::new();
        for (area, file) in self.unshelved(areas) {
            *mapped.entry(&file.path).or_insert(0) += area.len();
        }
        // A mapping may cover holes, or extend far beyond the end of its file.
        let allocated = |path| fs::metadata(path).map_or(0, |it| it.blocks() * 512);
        mapped
            .into_iter()
            .map(|(path, len)| len.min(allocated(path)))
            .sum()
    }

    /// The path of a file on the receiver's shelf whose contents there no longer do for a process with these areas.
    pub fn outdated(&self, areas: &[Area]) -> Option<&str> {
        let is_home = self.files == Files::Send;
        let outdated = self.shelved.iter().find(|one| !one.covers(areas, is_home));
        outdated.map(|one| one.area.path.as_str())
    }

    /// What maps files that the receiver does not have on its shelf, and these.
    fn unshelved<'a>(&self, areas: &'a [Area]) -> Vec<(&'a Area, &'a FileArea)> {
        let is_there = |file: &FileArea| self.shelved.iter().any(|one| one.area.is_of(file));
        let files = mapped_files(areas);
        files.filter(|(_, file)| !is_there(file)).collect()
    }

    /// Sends what is the files' and not known to the receiver. `saved` are further pages that the process has
    /// changed, although its deputy has not.
    pub(super) fn send_files(
        &mut self,
        areas: &[Area],
        saved: &[Range],
        sender: &mut Sender<'_, impl Write>,
    ) -> io::Result<()> {
        if self.files == Files::There {
            return Ok(());
        }
        let map = Pagemap::open(self.pid)?;
        let fetched = self.fetched(areas);
        let mut files = Vec::new();
        for (area, file) in self.unshelved(areas) {
            let saved = Vec::from_iter(within(saved, area.start, area.end));
            let own = union(&own(area, &map)?, &saved);
            let known = self.known_file(file);
            let known = &mut self.known[known];
            known.wrong = union(&known.wrong, &shifted(&own, area.start, file.offset));
            files.push((area, file, own));
        }
        for (area, file, own) in files {
            let needed = self.needed(area, file, &fetched, &map)?;
            if matches!(needed, Needed::Likely(_)) {
                // Where it ends is found by who looks behind it.
                sender.mention(area.start, area.end, Provenance::Covered)?;
            }
            for (start, end) in self.lacking(area, file, &own, needed) {
                sender.range(start, end, Provenance::File)?;
            }
            for (start, end) in own {
                sender.mention(start, end, Provenance::Covered)?;
            }
        }
        sender.flush()
    }

    /// The same while the process runs on, as far as changes of a file can be told. It is read itself: in the process, something else may
    /// be mapped in its place by now.
    pub(super) fn send_files_early(
        &mut self,
        areas: &[Area],
        sender: &mut Sender<'_, impl Write>,
    ) -> io::Result<()> {
        if self.files != Files::Send {
            return Ok(());
        }
        let map = Pagemap::open(self.pid)?;
        let fetched = self.fetched(areas);
        for (area, file) in self.unshelved(areas) {
            let known = self.known_file(file);
            if self.known[known].stamp.is_none() {
                continue;
            }
            let Some(contents) = open(file) else { continue };
            // A private mapping is leased only for the last round.
            if !area.shared && !writers::stores_update_ctime(&contents) {
                continue;
            }
            let own = own(area, &map)?;
            let needed = self.needed(area, file, &fetched, &map)?;
            for (start, end) in self.lacking(area, file, &own, needed) {
                sender.contents((start, end), &contents, start - area.start + file.offset)?;
            }
        }
        Ok(())
    }

    /// The files that the receiver need not have.
    fn fetched(&self, areas: &[Area]) -> Vec<FileArea> {
        match self.fetches {
            true => layout::fetched_files(areas),
            false => Vec::new(),
        }
    }

    /// What is missing here comes first, if the receiver must have it.
    fn needed(
        &self,
        area: &Area,
        file: &FileArea,
        fetched: &[FileArea],
        map: &Pagemap,
    ) -> io::Result<Needed> {
        let (start, end) = (area.start, area.end);
        if area.kind == Kind::Normal && fetched.iter().any(|known| known.is_of(file)) {
            let seen = map.ranges(start, end, Want::Any)?;
            return Ok(Needed::Likely(union(&seen, &self.parts.come(start, end)?)));
        }
        let there = self.parts.complete(start, end)?;
        Ok(Needed::Surely(there.unwrap_or(vec![(start, end)])))
    }

    /// Ranges of an area with what the receiver lacks of its file and must have, and with what it is likely to need if that is little;
    /// from now on it has that. Another mapping of the same has nothing to add.
    fn lacking(
        &mut self,
        area: &Area,
        file: &FileArea,
        own: &[Range],
        needed: Needed,
    ) -> Vec<Range> {
        let known = self.known_file(file);
        let known = &mut self.known[known];
        let offsets = |ranges: &[Range]| shifted(ranges, area.start, file.offset);
        let own = offsets(own);
        let lacking = |needed: &[Range]| minus(&minus(needed, &own), &known.offsets);
        let theirs = match needed {
            Needed::Surely(needed) => lacking(&offsets(&needed)),
            Needed::Likely(used) => {
                let wrong = common(&known.wrong, &offsets(&[(area.start, area.end)]));
                let wrong = lacking(&wrong);
                let used = minus(&lacking(&offsets(&used)), &wrong);
                let fits = total(&used) <= self.room;
                self.room -= if fits { total(&used) } else { 0 };
                union(&wrong, if fits { &used } else { &[] })
            }
        };
        known.offsets = union(&known.offsets, &theirs);
        shifted(&theirs, file.offset, area.start)
    }

    fn known_file(&mut self, file: &FileArea) -> usize {
        let is = |known: &SentFile| known.file.is_of(file);
        self.known.iter().position(is).unwrap_or_else(|| {
            self.known.push(SentFile {
                file: file.clone(),
                stamp: self.stamp(file),
                offsets: Vec::new(),
                wrong: Vec::new(),
            });
            self.known.len() - 1
        })
    }

    pub(super) fn forget_changed(&mut self) {
        for at in 0..self.known.len() {
            let now = self.stamp(&self.known[at].file);
            let known = &mut self.known[at];
            if now.is_none() || now != known.stamp {
                known.wrong = union(&known.wrong, &known.offsets);
                known.offsets.clear();
            }
        }
    }

    pub(super) fn stamp(&self, file: &FileArea) -> Option<Stamp> {
        if self.files == Files::SendCopies {
            return Some((0, 0, 0));
        }
        if is_for_monitors(&file.path) {
            // Its process writes it without a call.
            return None;
        }
        let facts = fs::metadata(&file.path).ok()?;
        let (seconds, part) = (facts.ctime(), facts.ctime_nsec());
        let since_epoch = Duration::new(seconds.max(0) as u64, part as u32);
        let changed = UNIX_EPOCH.checked_add(since_epoch)?;
        let is_past = changed.elapsed().is_ok_and(|since| since > STEP);
        (is_past && file.is_file(&facts)).then(|| (seconds, part, facts.size()))
    }
}

/// What the process has changed in its copy of a file.
pub(super) fn own(area: &Area, map: &Pagemap) -> io::Result<Vec<Range>> {
    match area.shared {
        true => Ok(Vec::new()),
        false => map.ranges(area.start, area.end, Want::Own),
    }
}

/// What maps files, and these, but for common memory.
pub(super) fn mapped_files(areas: &[Area]) -> impl Iterator<Item = (&Area, &FileArea)> {
    let own = areas
        .iter()
        .filter(|area| area.is_program() && area.kind != Kind::Common && !area.is_forwarded());
    own.filter_map(|area| Some((area, area.file.as_ref()?)))
}
