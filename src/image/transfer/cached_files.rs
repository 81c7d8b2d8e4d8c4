//! Programs and libraries that the receiver of a process has on its node's shelf are not sent with it. Before the image:
//!
//! ```text
//! home                                  host
//! what the process maps        ─────▶
//!                              ◀─────   `Has`, for each
//! for each that is wanted: whether
//! it follows, and all of it    ─────▶
//! ```

use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::image::capture::copies;
use crate::image::format::areas::{self, Area, FileArea, Kind};
use crate::image::format::error::InvalidImage;
use crate::sys::backing::Backing;
use crate::sys::{filesystems, mem, mount_id, unseen};
use crate::wire::control::HomeFile;
use crate::wire::frame::{LIMIT, read_frame, write_frame};

/// Shorter ones come faster than mosd finds them.
pub const LEAST: u64 = 32 << 10;
/// How many seconds ago a file was changed at least: what is changed after it was read has another time then.
const PAST: u64 = 2;
/// How files begin that are replaced whole: programs and libraries, archives of objects, Rust's metadata, precompiled headers, the loader's cache.
/// Others may be written by processes that map them, of which their times do not tell.
pub const BUILT: [&[u8]; 5] = [
    b"\x7fELF",
    b"!<arch>\n",
    b"rust\0",
    b"gpch",
    b"glibc-ld.so.cache",
];
/// Of so many files one move asks, and so many bytes it brings for the shelf.
pub(crate) const MANY: usize = 256;
pub(crate) const BROUGHT: u64 = 64 << 20;
/// Bytes of a file that are passed on at once.
const PART: usize = 256 << 10;

/// A file that a process maps, and that a shelf may have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub area: FileArea,
    pub file: HomeFile,
    /// How far it is mapped: a guest may have had only that part for the shelf.
    pub end: u64,
}

/// What the receiver says of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Has {
    No,
    Yes,
    /// Many have lacked it: all of it is to come.
    Wants,
}

/// What a node has, to a host.
pub trait Shelf {
    /// The contents of a file, and whether many have lacked them.
    fn find(&mut self, file: &HomeFile) -> (Option<File>, bool);

    /// These stay open at least until the process has arrived.
    fn keep(&mut self, file: &HomeFile, contents: &Backing);
}

/// Those of process `pid` of this `home`.
pub fn candidates(pid: i32, areas: &[Area], home: Ipv4Addr) -> Vec<Candidate> {
    let all = programs(pid, areas, home).into_iter();
    all.filter(|it| it.file.size >= LEAST).take(MANY).collect()
}

/// The privately mapped files that their names identify, largest first.
pub(crate) fn programs(pid: i32, areas: &[Area], home: Ipv4Addr) -> Vec<Candidate> {
    let now = now();
    let candidate = |area: FileArea| {
        let file = home_file(&area, home).filter(|it| is_past(it, now))?;
        let end = copied_to(&area, areas)?.min(file.size);
        let is_program = maps_built(pid, &area, areas)
            || copies::is_runtime_data(&area.path) && is_mostly_mapped(&area, areas, end);
        is_program.then_some(Candidate { area, file, end })
    };
    let files = areas::files(areas.iter().filter(|area| area.is_program()));
    let mut all = Vec::from_iter(files.into_iter().filter_map(candidate));
    all.sort_by_key(|it| std::cmp::Reverse(it.end));
    all
}

/// The leased files with a shared mapping.
pub(crate) fn data(
    areas: &[Area],
    home: Ipv4Addr,
    is_leased: impl Fn(&FileArea) -> bool,
) -> Vec<Candidate> {
    let candidate = |area: FileArea| {
        let file = home_file(&area, home)?;
        let end = mapped_to(&area, areas)?.min(file.size);
        is_mostly_mapped(&area, areas, end).then_some(Candidate { area, file, end })
    };
    let files = areas::files(areas.iter().filter(|area| area.is_program() && area.shared));
    files
        .into_iter()
        .filter(is_leased)
        .filter_map(candidate)
        .collect()
}

/// A cached copy starts at offset 0, which would be wasteful for a small window.
fn is_mostly_mapped(file: &FileArea, areas: &[Area], end: u64) -> bool {
    mappings(file, areas).map(|it| it.0.len()).sum::<u64>() >= end / 2
}

/// Opens the file that an area maps, unless it has been replaced.
pub(crate) fn open(file: &FileArea) -> Option<File> {
    let opened = unseen::open(file.path.as_ref()).ok()?;
    let facts = opened.metadata().ok()?;
    (facts.is_file() && file.is_file(&facts)).then_some(opened)
}

impl Candidate {
    /// Whether the contents on the shelf still stand for it in a process with these areas.
    pub fn holds(&self, areas: &[Area]) -> bool {
        copied_to(&self.area, areas).is_some() && self.covers(areas, true)
    }

    /// Like [`Candidate::holds`], for shared mappings too. Only at home can the file have changed.
    pub(crate) fn covers(&self, areas: &[Area], is_home: bool) -> bool {
        let is_same =
            || !is_home || home_file(&self.area, self.file.home).as_ref() == Some(&self.file);
        mapped_to(&self.area, areas)
            .is_some_and(|end| end == 0 || end.min(self.file.size) <= self.end && is_same())
    }
}

/// Seconds by this node's clock.
pub(crate) fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |since| since.as_secs())
}

pub(crate) fn home_file(area: &FileArea, home: Ipv4Addr) -> Option<HomeFile> {
    let facts = filesystems::current_status(&area.path).ok()?;
    (facts.is_file() && area.is_file(&facts)).then(|| cache_key(&area.path, &facts, home))
}

/// The key under which nodes cache the file at `path`.
///
/// Image builders store change times of their own choice, in whole seconds, so files of two images
/// can agree in device, inode, size and time. Such a file is identified only within one mount, whose
/// ID replaces the nanoseconds. Without an ID they stay zero, and the file is not cached.
pub(crate) fn cache_key(path: &str, facts: &Metadata, home: Ipv4Addr) -> HomeFile {
    let mut file = known_as(facts, home);
    if is_ambiguous(&file) {
        file.changed[1] = mount_id::of(path).unwrap_or(0);
    }
    file
}

/// Whether a file of another file system image could have the same key.
pub fn is_ambiguous(file: &HomeFile) -> bool {
    file.changed[1] == 0
}

/// By what shelves know a file of this home.
pub fn known_as(facts: &Metadata, home: Ipv4Addr) -> HomeFile {
    HomeFile {
        home,
        name: (facts.dev(), facts.ino()),
        size: facts.size(),
        changed: [facts.ctime() as u64, facts.ctime_nsec() as u64],
    }
}

/// Whether a file was changed long enough before `now`, in seconds by the clock of its home. An ambiguous time proves nothing.
pub fn is_past(file: &HomeFile, now: u64) -> bool {
    !is_ambiguous(file) && now > file.changed[0].saturating_add(PAST)
}

/// Whether a file that begins so is one that is replaced whole.
pub fn is_built(beginning: &[u8]) -> bool {
    BUILT.iter().any(|mark| beginning.starts_with(mark))
}

/// The areas that map a file, and from which offset on.
fn mappings<'a>(file: &'a FileArea, areas: &'a [Area]) -> impl Iterator<Item = (&'a Area, u64)> {
    areas.iter().filter_map(|area| {
        let mapped = area.file.as_ref().filter(|mapped| mapped.is_of(file))?;
        Some((area, mapped.offset))
    })
}

/// Up to which offset it is mapped, if there are only private copies of it.
fn copied_to(file: &FileArea, areas: &[Area]) -> Option<u64> {
    mapped_to(file, areas).filter(|_| mappings(file, areas).all(|it| !it.0.shared))
}

/// Up to which offset it is mapped, unless it is shared memory.
pub(crate) fn mapped_to(file: &FileArea, areas: &[Area]) -> Option<u64> {
    mappings(file, areas).try_fold(0, |end: u64, (area, offset)| {
        (area.kind == Kind::Normal).then(|| end.max(offset + area.len()))
    })
}

/// It is looked at in the process, as who watches the file would see it opened.
pub(crate) fn maps_built(pid: i32, file: &FileArea, areas: &[Area]) -> bool {
    let first = mappings(file, areas).find(|(_, offset)| *offset == 0);
    let beginning = first.and_then(|(area, _)| mem::read_vec(pid, area.start, 32).ok());
    beginning.is_some_and(|bytes| is_built(&bytes))
}

/// Hears the answer on the files that were `asked`, and gives those that are wanted, as far as they can be opened. What the receiver has now, and
/// how many bytes have gone for that.
///
/// # Errors
///
/// Those of the connection; when a file has become shorter.
pub fn give(
    conn: &mut (impl Read + Write),
    asked: Vec<Candidate>,
    open: impl Fn(&FileArea) -> Option<File>,
) -> io::Result<(Vec<Candidate>, u64)> {
    let answers = read_frame(conn, LIMIT)?;
    give_wanted(conn, asked, answers, open)
}

/// The rest of [`give`], once the answers have been read.
pub(crate) fn give_wanted(
    conn: &mut impl Write,
    asked: Vec<Candidate>,
    answers: Vec<Has>,
    open: impl Fn(&FileArea) -> Option<File>,
) -> io::Result<(Vec<Candidate>, u64)> {
    let (mut there, mut bytes) = (Vec::new(), 0);
    for (candidate, has) in asked.into_iter().zip(answers) {
        if has == Has::Wants {
            let contents = open(&candidate.area);
            write_frame(conn, &contents.is_some())?;
            let Some(mut contents) = contents else {
                continue;
            };
            let size = candidate.file.size;
            pass_on(&mut contents, size, |_, part| conn.write_all(part))?;
            bytes += size;
        }
        if has != Has::No {
            there.push(candidate);
        }
    }
    Ok((there, bytes))
}

/// Answers on the files that were `asked`, and takes in those that are wanted. Gives the contents of all that are here now.
///
/// # Errors
///
/// Those of the connection; when memory has run out, or the files are not of this `home`.
pub fn take(
    conn: &mut (impl Read + Write),
    (asked, home): (Vec<Candidate>, Ipv4Addr),
    shelf: &mut impl Shelf,
) -> io::Result<Vec<(FileArea, Backing)>> {
    check_candidates(&asked, home)?;
    let (mut here, mut wanted, mut answers) = (Vec::new(), Vec::new(), Vec::new());
    let mut room = BROUGHT;
    for Candidate { area, file, end } in asked {
        let (found, popular) = shelf.find(&file);
        let found = found.map(Backing::of).transpose()?;
        answers.push(match found {
            Some(found) if found.reaches(end) => {
                here.push((area, found));
                Has::Yes
            }
            _ if popular && file.size <= room => {
                room -= file.size;
                wanted.push((area, file));
                Has::Wants
            }
            _ => Has::No,
        });
    }
    write_frame(conn, &answers)?;
    for (area, file) in wanted {
        if read_frame(conn, LIMIT)? {
            let mut contents = Backing::new()?;
            pass_on(conn, file.size, |at, part| contents.write(at, part))?;
            contents.close()?;
            shelf.keep(&file, &contents);
            here.push((area, contents));
        }
    }
    Ok(here)
}

pub(crate) fn check_candidates(asked: &[Candidate], home: Ipv4Addr) -> io::Result<()> {
    if asked.len() > MANY || asked.iter().any(|one| one.file.home != home) {
        return Err(InvalidImage::ForeignFiles.into());
    }
    Ok(())
}

/// Reads exactly so many bytes; `put` gets each part and its offset.
fn pass_on(
    from: &mut impl Read,
    size: u64,
    mut put: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut buffer = vec![0; PART];
    for at in (0..size).step_by(PART) {
        let part = &mut buffer[..(size - at).min(PART as u64) as usize];
        from.read_exact(part)?;
        put(at, part)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::sys::process;

    const HOME: Ipv4Addr = Ipv4Addr::LOCALHOST;

    /// It has nothing, and wants all.
    struct Bare(usize);

    impl Shelf for Bare {
        fn find(&mut self, _: &HomeFile) -> (Option<File>, bool) {
            (None, true)
        }

        fn keep(&mut self, _: &HomeFile, contents: &Backing) {
            assert!(contents.is_final());
            self.0 += 1;
        }
    }

    #[test]
    fn a_file_of_another_filesystem_is_not_the_mapped_one() {
        let found = fs::metadata("/proc/version").unwrap();
        let on = |dev| FileArea {
            path: "/proc/version".into(),
            offset: 0,
            dev,
            inode: found.ino(),
        };
        assert!(home_file(&on(found.dev()), HOME).is_some());
        assert!(home_file(&on(found.dev() + 1), HOME).is_none());
    }

    /// A program of the system, as far as a process would have mapped it.
    fn mapped(end: u64) -> (Candidate, Area) {
        let path = "/bin/sh".to_owned();
        let area = FileArea {
            dev: fs::metadata(&path).unwrap().dev(),
            inode: fs::metadata(&path).unwrap().ino(),
            path,
            ..FileArea::default()
        };
        let (file, of) = (home_file(&area, HOME).unwrap(), Some(area.clone()));
        let mapping = Area {
            end,
            file: of,
            ..Area::default()
        };
        (Candidate { area, file, end }, mapping)
    }

    #[test]
    fn contents_on_the_shelf_do_for_copies_of_the_same_file_only() {
        let (candidate, area) = mapped(4096);
        assert!(candidate.holds(&[]) && candidate.holds(std::slice::from_ref(&area)));
        assert!(!candidate.holds(&[mapped(8192).1]), "more is mapped");
        let mut earlier = candidate.clone();
        earlier.file.changed[1] ^= 1;
        assert!(!earlier.holds(std::slice::from_ref(&area)));
        let shared = true;
        assert!(!candidate.holds(&[Area { shared, ..area }]));
        // Nothing of it is to be read at that address.
        assert_eq!(candidates(process::pid(), &[mapped(4096).1], HOME), []);
    }

    #[test]
    fn what_is_wanted_comes_whole_if_it_can_be_read_and_is_not_too_long() {
        let (shell, _) = mapped(4096);
        let (mut closed, mut long) = (shell.clone(), shell.clone());
        (closed.area.path, long.file.size) = (String::new(), u64::MAX);
        let asked = vec![closed, long, shell.clone()];
        let (mut here, mut there) = UnixStream::pair().unwrap();
        let theirs = asked.clone();
        let open = |area: &FileArea| File::open(&area.path).ok();
        let sender = std::thread::spawn(move || give(&mut there, theirs, open).unwrap());
        let mut shelf = Bare(0);
        let elsewhere = (asked.clone(), Ipv4Addr::BROADCAST);
        assert!(take(&mut here, elsewhere, &mut shelf).is_err());
        let ready = take(&mut here, (asked, HOME), &mut shelf).unwrap();
        assert_eq!((ready.len(), shelf.0), (1, 1));
        assert!(ready[0].1.begins_with(&fs::read(&shell.area.path).unwrap()));
        let size = shell.file.size;
        assert_eq!(sender.join().unwrap(), (vec![shell], size));
    }
}
