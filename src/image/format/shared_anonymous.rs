//! Common memory: shared memory that moves with the only process that has it. It has no file, or one in memory that has no name (any
//! more). A guest has it as such a file too, so that all its mappings of one part see the same.
//!
//! The process may have the file open. At home that has what was there at departure; so a call that concerns such a descriptor, and
//! what unmaps the memory while there is one, is made when the process is back with what it has written.

use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::Path;

use crate::image::format::areas;
use crate::image::format::areas::{ANONYMOUS, MEMORY_FILE, is_common};
use crate::image::format::calls::Calls;
use crate::image::format::ranges::{self, Range};
use crate::image::{Area, FileArea, Kind};
use crate::sys::abi;
use crate::sys::backing::{self, Backing};
use crate::sys::mem::ProcMem;
use crate::sys::nameless;
use crate::sys::pagemap::PAGE;
use crate::sys::procfs;
use crate::sys::sharers;
use crate::sys::tracked;
use crate::sys::unseen;

/// What there is of a process's common memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Present {
    /// The parts of areas that lie before the ends of their files.
    pub inside: Vec<Range>,
    /// Of those, what may have other contents than zeros.
    pub contents: Vec<Range>,
}

/// The files of common memory that process `pid` maps, each once. They are such, too, if it has only copies of them, but could write them by a
/// descriptor, and see that.
fn files(pid: i32, areas: &[Area]) -> Vec<FileArea> {
    let common = areas.iter().filter(|area| area.kind == Kind::Common);
    let mut files = areas::files(common);
    let copied = areas.iter().filter(|area| {
        let path = area.file.as_ref().map_or("", |file| &file.path);
        area.kind == Kind::Normal && !area.shared && is_common(path)
    });
    let mut copied = areas::files(copied);
    copied.retain(|file| !files.iter().any(|known| known.is_of(file)));
    if !copied.is_empty() {
        let mut fds = procfs::fds(pid).unwrap_or_default();
        fds.retain(|(fd, _)| procfs::writes(pid, *fd).unwrap_or(false));
        copied.retain(|file| {
            let file = std::slice::from_ref(file);
            fds.iter().any(|fd| is_of(pid, fd, file))
        });
        files.extend(copied);
    }
    files
}

/// Why common memory cannot go with process `pid`: it can be reached by a name, or others map it too. `relatives` are tried first.
/// `filters`: as for [`why_not`](crate::image::capture::check::why_not).
pub(crate) fn mapped_elsewhere(
    pid: i32,
    areas: &[Area],
    filters: u32,
    relatives: impl FnOnce() -> Vec<i32>,
) -> Option<String> {
    let own = files(pid, areas);
    if own.is_empty() {
        return None;
    }
    if let Some(file) = own.iter().find(|file| !is_nameless(file).unwrap_or(false)) {
        return Some(format!("it shares memory: {}", file.path));
    }
    let is_own = |id| own.iter().any(|file| (file.dev, file.inode) == id);
    let shares = |other: &i32| {
        procfs::maps(*other).is_ok_and(|all| all.iter().any(|it| is_own((it.dev, it.inode))))
    };
    let with = match relatives().into_iter().find(shares) {
        Some(relative) => relative,
        None => match sharers::with_mapping(|it| is_own(it.id)) {
            Ok(all) => all.possible(filters).find(|it| it.0 != pid)?.0,
            Err(error) => return Some(format!("it may share memory: {error}")),
        },
    };
    Some(format!("it shares memory with process {with}"))
}

/// Why it cannot although nobody else maps it: another process has it open.
pub(crate) fn open_elsewhere(pid: i32, areas: &[Area], filters: u32) -> Option<String> {
    let mut own = files(pid, areas);
    own.retain(|file| file.path != ANONYMOUS);
    if own.is_empty() {
        return None;
    }
    let is_own = |id| own.iter().any(|file| (file.dev, file.inode) == id);
    let with = match sharers::with_memory_fd(is_own) {
        Ok(all) => all.possible(filters).find(|it| it.0 != pid)?,
        Err(error) => return Some(format!("it may share memory: {error}")),
    };
    Some(format!("process {with} has its shared memory open"))
}

/// The descriptors by which process `pid` itself has its common memory open.
pub fn descriptors(pid: i32, areas: &[Area]) -> io::Result<Vec<i32>> {
    let own = files(pid, areas);
    if own.is_empty() {
        return Ok(Vec::new());
    }
    let mut fds = procfs::fds(pid)?;
    fds.retain(|fd| is_of(pid, fd, &own));
    Ok(fds.into_iter().map(|(fd, _)| fd).collect())
}

/// Whether a descriptor of a process, with what it is, is of one of these files.
fn is_of(pid: i32, (fd, target): &(i32, String), files: &[FileArea]) -> bool {
    // To ask about a file elsewhere may take for ever.
    is_common(target)
        && tracked::file_of(pid, *fd).is_ok_and(|(dev, inode)| {
            let same = |file: &FileArea| (file.dev, file.inode) == (dev, inode);
            files.iter().any(same)
        })
}

/// Whether a file that looks as if it were in memory and had no name is that. One that was removed may have been given another name
/// before, as `sem_open` does.
pub(crate) fn is_nameless(file: &FileArea) -> io::Result<bool> {
    if file.path == ANONYMOUS {
        return Ok(true);
    }
    if file.path.starts_with(MEMORY_FILE) {
        // Those of huge pages are elsewhere.
        return Ok(Backing::new()?.device()? == file.dev);
    }
    let Some(dir) = Path::new(&file.path).parent() else {
        return Ok(false);
    };
    if fs::metadata(dir)?.dev() != file.dev || !nameless::is_in_memory(dir)? {
        return Ok(false);
    }
    let is_it = |entry: io::Result<DirEntry>| entry.is_ok_and(|entry| entry.ino() == file.inode);
    Ok(!fs::read_dir(dir)?.any(is_it))
}

/// What there is of the common memory of a stopped process, which its tables do not tell.
pub fn present(calls: &mut impl Calls, pid: i32, areas: &[Area]) -> io::Result<Present> {
    let (mut present, mut asked) = (Present::default(), Vec::new());
    for area in areas.iter().filter(|area| area.kind == Kind::Common) {
        let (end, contents) = match by_file(pid, area) {
            Ok(found) => found,
            Err(_) => {
                let contents = resident(calls, area)?;
                let end = match ranges::holds(&contents, area.end - PAGE, area.end) {
                    true => area.end,
                    false => end_of_file(&ProcMem::open(pid)?, area),
                };
                asked.push((area.start, end));
                (end, contents)
            }
        };
        contents
            .into_iter()
            .for_each(|range| ranges::push(&mut present.contents, range));
        if area.start < end {
            ranges::push(&mut present.inside, (area.start, end));
        }
    }
    if !asked.is_empty() {
        // What is swapped out is not in memory. By now nothing was that is not still.
        let swapped = procfs::swapped_shared(pid)?;
        let all = swapped
            .iter()
            .flat_map(|map| ranges::within(&asked, map.0, map.1));
        present.contents = ranges::union(&present.contents, &ranges::sorted(all.collect()));
    }
    Ok(present)
}

/// Where the file ends that an area maps, or the area does, and what there is of it: told by the file itself, which only root may open.
fn by_file(pid: i32, area: &Area) -> io::Result<(u64, Vec<Range>)> {
    let offset = area.file.as_ref().map_or(0, |file| file.offset);
    let name = format!(
        "/proc/{}/map_files/{:x}-{:x}",
        procfs::living(pid),
        area.start,
        area.end
    );
    let file = unseen::open(Path::new(&name))?;
    let len = file
        .metadata()?
        .len()
        .next_multiple_of(PAGE)
        .saturating_sub(offset);
    let parts = backing::data(&file, offset, offset + len.min(area.len()))?;
    let here = |(from, to): Range| (from - offset + area.start, to - offset + area.start);
    Ok((
        area.start + len.min(area.len()),
        parts.into_iter().map(here).collect(),
    ))
}

/// Pages of an area that are in memory, be they in the process's tables or not.
fn resident(calls: &mut impl Calls, area: &Area) -> io::Result<Vec<Range>> {
    /// Each gives a byte.
    const PAGES: u64 = 4096;
    let mut found = Vec::new();
    for start in (area.start..area.end).step_by((PAGES * PAGE) as usize) {
        let pages = PAGES.min((area.end - start) / PAGE);
        let args = [start, pages * PAGE, 0, 0, 0, 0];
        let (value, bytes) = calls.call_out(abi::SYS_MINCORE, args, 2, pages)?;
        if value < 0 {
            return Err(io::Error::from_raw_os_error(-value as i32));
        }
        for (at, _) in (start..)
            .step_by(PAGE as usize)
            .zip(&bytes)
            .filter(|(_, byte)| *byte & 1 == 1)
        {
            ranges::push(&mut found, (at, at + PAGE));
        }
    }
    Ok(found)
}

/// Where the file ends that an area maps, in whole pages, or the area does. Nobody can read behind that.
pub(crate) fn end_of_file(memory: &ProcMem, area: &Area) -> u64 {
    let there = |page: u64| {
        memory
            .read_exact(area.start + page * PAGE, &mut [0])
            .is_ok()
    };
    let pages = area.len() / PAGE;
    if there(pages - 1) {
        return area.end;
    }
    // The first page behind the end.
    let (mut least, mut most) = (0, pages - 1);
    while least < most {
        let middle = least.midpoint(most);
        match there(middle) {
            true => least = middle + 1,
            false => most = middle,
        }
    }
    area.start + least * PAGE
}
