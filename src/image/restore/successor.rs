//! A program that a process has executed while it was away, before its first instruction, or when its loader has mapped its libraries: it takes the place of the one before in the same guest.
//!
//! Home's kernel has executed it, so this says where all of it is. What is in its files the guest's node has, or gets; all else is here, or is fetched
//! from its deputy.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;

use serde::{Deserialize, Serialize};

use crate::image::capture;
use crate::image::format::areas;
use crate::image::format::error::ImageError;
use crate::image::format::gadget::{Chore, SCRATCH, run_list};
use crate::image::format::ranges::{self, Range};
use crate::image::restore::finish::leave_as;
use crate::image::restore::kernel_state::Data;
use crate::image::restore::seed;
use crate::image::restore::{cleared, gadget, mapping};
use crate::image::transfer::deputy_pages::Origin;
use crate::image::transfer::layout::Plot;
use crate::image::transfer::{cached_files, deputy_pages};
use crate::image::{Area, FileArea, Kind, Logbook, Meta, MmLayout, Program, Thread};
use crate::sys::inject::Injector;
use crate::sys::pagemap::{PAGE, Pagemap, Want};
use crate::sys::ptrace::Stopped;
use crate::sys::{abi, filesystems, locks, mem, procfs};
use crate::wire::control::HomeFile;
use crate::wire::cpu::Cpu;
use crate::wire::frame::{LIMIT, read_frame};

/// Longer files have their contents sent as they are used, by a mover.
pub const LONGEST: u64 = 64 << 20;
const PROT_WRITE: u32 = 2;
/// Bytes of a piece: arguments are the longest.
const MOST: u64 = 8 << 20;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Successor {
    pub thread: Thread,
    pub areas: Vec<Area>,
    pub mm: MmLayout,
    /// Its name (`/proc/PID/comm`).
    pub comm: String,
    /// What it may come to depend on; and whether it will on what it sees where it begins.
    pub needs: Cpu,
    pub begins: bool,
    /// The files that it maps, in the order of [`areas::files`]. Whose they are is for the receiver to say.
    pub files: Vec<HomeFile>,
    pub pieces: Vec<Overlay>,
    /// Of one that was at home: how often its process has moved, now included, and the CPU time that it has used elsewhere.
    pub nmigs: u32,
    pub cpu_away_ns: u64,
}

/// What follows a [`Successor`] of a program whose libraries are mapped: where it has pages of its own besides its pieces.
pub type Fetched = Vec<Range>;

/// Memory that is not as its file has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlay {
    pub start: u64,
    pub len: u64,
    /// Up to the last byte that is not zero.
    #[serde(with = "crate::wire::bytes")]
    pub bytes: Vec<u8>,
}

impl Successor {
    /// Of a process that has this thread and these areas, and has not begun. `needs` is given its environment. Of one that `is_loaded`, only the stack is in
    /// the pieces.
    ///
    /// # Errors
    ///
    /// When it has ended, or one of its files is not to be found any more.
    pub fn of(
        thread: Thread,
        (areas, is_loaded): (Vec<Area>, bool),
        needs: impl FnOnce(&[u8]) -> (Cpu, bool),
    ) -> io::Result<Successor> {
        let pid = thread.tid;
        let stat = procfs::stat(pid)?;
        let found = areas::files(&areas);
        if locks_any(pid, &found)? {
            return Err(ImageError::MappedFileLocked.into());
        }
        let files = found
            .iter()
            .map(|file| home_file(pid, &file.path, file.inode));
        let rsp = thread.registers()?[crate::sys::regs::index::RSP];
        let whole = areas
            .iter()
            .filter(|area| !is_loaded || area.kind == Kind::Stack);
        let pieces = pieces(pid, whole, rsp)?;
        let heap = areas.iter().rfind(|area| area.kind == Kind::Heap);
        let environment = (stat.env_start, stat.env_end);
        let (needs, begins) = needs(told(&pieces, environment));
        Ok(Successor {
            files: files.collect::<io::Result<_>>()?,
            pieces,
            comm: procfs::comm(pid)?,
            mm: capture::layout_of(&stat, heap.map_or(stat.start_brk, |heap| heap.end)),
            thread,
            areas,
            needs,
            begins,
            ..Successor::default()
        })
    }

    /// Of one whose libraries are mapped. Pages in `unchanged` are as their files have them.
    ///
    /// # Errors
    ///
    /// When it has ended, or may not read some of these pages.
    pub fn fetched(&self, unchanged: &[Range]) -> io::Result<Fetched> {
        let rest = self.areas.iter().filter(|area| area.kind != Kind::Stack);
        let own = deputy_pages::find(self.thread.tid, rest)?;
        let own = own.ok_or(ImageError::ProtNone)?;
        Ok(ranges::minus(&own, &ranges::sorted(unchanged.to_vec())))
    }

    /// The image of the process, of whose last program it was `before`.
    pub fn image(&self, before: &Meta) -> Meta {
        Meta {
            program: Program {
                threads: vec![self.thread.clone()],
                areas: self.areas.clone(),
                mm: self.mm,
                comm: self.comm.clone(),
                needs: self.needs,
                actions: actions_after(&before.program.actions),
                locked: Vec::new(),
                huge: Vec::new(),
                marks: Default::default(),
                keys: 0,
                barriers: 0,
                ..before.program.clone()
            },
            seat: before.seat.clone(),
            journey: Logbook {
                home_marks: Some(Default::default()),
                home_has: Some(Vec::new()),
                ..before.journey.clone()
            },
        }
    }
}

/// What home has left in a stub of a successor.
///
/// # Errors
///
/// `InvalidData` when it is something else.
pub fn read(mut told: &[u8]) -> io::Result<(Successor, Fetched)> {
    let successor = read_frame(&mut told, LIMIT)?;
    match told.is_empty() {
        true => Ok((successor, Vec::new())),
        false => Ok((successor, read_frame(&mut told, LIMIT)?)),
    }
}

/// Signal actions once another program is executed: what was ignored is.
pub fn actions_after(before: &[[u64; 4]]) -> Vec<[u64; 4]> {
    let after = |action: &[u64; 4]| match action[0] {
        abi::SIG_IGN => [abi::SIG_IGN, 0, 0, 0],
        _ => [0; 4],
    };
    before.iter().map(after).collect()
}

/// Whether a process holds a record lock on one of `files`. A host that fetched that file through
/// the deputy would release the lock.
pub(super) fn locks_any(pid: i32, files: &[FileArea]) -> io::Result<bool> {
    let locked = locks::locked_inodes(pid)?;
    Ok(files.iter().any(|file| locked.contains(&file.inode)))
}

fn home_file(pid: i32, path: &str, inode: u64) -> io::Result<HomeFile> {
    let rooted = format!("/proc/{pid}/root{path}");
    let found = filesystems::current_status(&rooted)?;
    if found.ino() != inode {
        return Err(ImageError::FileReplaced(path.to_string()).into());
    }
    Ok(cached_files::cache_key(
        &rooted,
        &found,
        Ipv4Addr::UNSPECIFIED,
    ))
}

/// What stands between two addresses.
fn told(pieces: &[Overlay], (start, end): (u64, u64)) -> &[u8] {
    let holds = |piece: &&Overlay| piece.start <= start && end <= piece.start + piece.len;
    let Some(piece) = pieces.iter().find(holds) else {
        return &[];
    };
    let at = |address: u64| ((address - piece.start) as usize).min(piece.bytes.len());
    &piece.bytes[at(start)..at(end)]
}

/// Its arguments, and what its kernel has written into copies of its files.
fn pieces<'a>(
    pid: i32,
    areas: impl Iterator<Item = &'a Area>,
    rsp: u64,
) -> io::Result<Vec<Overlay>> {
    let mut pieces = Vec::new();
    for area in areas.filter(|area| area.is_program()) {
        let ranges = match area.kind {
            Kind::Stack => vec![(rsp / PAGE * PAGE, area.end)],
            _ if area.prot & PROT_WRITE != 0 => {
                Pagemap::open(pid)?.ranges(area.start, area.end, Want::Own)?
            }
            _ => continue,
        };
        for (start, end) in ranges {
            let mut bytes = mem::read_vec(pid, start, (end - start) as usize)?;
            let used = bytes.iter().rposition(|byte| *byte != 0);
            bytes.truncate(used.map_or(0, |last| last + 1));
            pieces.push(Overlay {
                start,
                len: end - start,
                bytes,
            });
        }
    }
    Ok(pieces)
}

/// Frees the memory of a stopped guest with one thread that has ended at home, and has the smallest program ([`seed`]) as descriptor `seed`.
///
/// # Errors
///
/// Those of the kernel.
pub fn clear(task: Stopped, seed: RawFd, stub: u64) -> io::Result<()> {
    let mut injector = Injector::new(task, gadget(stub))?;
    seed::execute(&mut injector, stub, seed)?;
    injector.finish().map(drop)
}

/// A stopped guest with one thread loses all its memory, and gets the areas of a program, whose files it has behind `files`. It has the smallest program
/// ([`seed`]) as descriptor `seed`.
///
/// # Errors
///
/// What could not be done; it has lost what it was then.
pub fn lay_out(
    task: Stopped,
    seed: RawFd,
    (program, places): (&Program, &[Plot]),
    files: &[RawFd],
) -> io::Result<Injector> {
    let (pid, stub) = (task.pid(), program.stub);
    let mut injector = Injector::new(task, gadget(stub))?;
    seed::execute(&mut injector, stub, seed)?;
    let own = areas::areas(pid)?;
    let (mut calls, has_own_vdso) = cleared(Some(&own), &program.areas, stub, None);
    if !has_own_vdso {
        return Err(ImageError::DifferentVdso.into());
    }
    let places = places.iter();
    let places = places.filter(|place| !matches!(place.kind, Kind::Vdso | Kind::Vvar));
    calls.extend(places.map(|place| mapping(place, place.prot, |backed| files[backed.file])));
    let mut data = Data::new(stub, &[]);
    calls.extend([data.layout(&program.mm), data.name(&program.comm)]);
    data.write(pid)?;
    let all = [0, u64::from(u32::MAX), 0, 0, 0, 0];
    calls.push(Chore::must("close descriptors", abi::SYS_CLOSE_RANGE, all));
    // The program cannot change the code by which its host makes calls in it. Kernels before 6.10 have no seals.
    calls.push(Chore::may(abi::SYS_MSEAL, [stub, SCRATCH, 0, 0, 0, 0]));
    run_list(&mut injector, stub, &calls)?;
    Ok(injector)
}

/// A guest that has been laid out for a successor gets the rest of it, and is stopped where that is at home.
///
/// # Errors
///
/// What could not be done.
pub fn take_over(
    injector: Injector,
    (first, places): (&Thread, &[Plot]),
    (pieces, fetched): (&[Overlay], &[Range]),
    origin: &mut impl Origin,
) -> io::Result<()> {
    let pid = injector.pid()?;
    if !deputy_pages::can_be(fetched, places) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    pieces.iter().try_for_each(|piece| write(pid, piece))?;
    deputy_pages::fill(pid, fetched, origin)?;
    leave_as(injector, first)
}

fn write(pid: i32, piece: &Overlay) -> io::Result<()> {
    if piece.len > MOST {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = piece.bytes.clone();
    bytes.resize(piece.len as usize, 0);
    mem::write_all(pid, piece.start, &bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_ignored_stays_as_it_was() {
        let before = [[0; 4], [abi::SIG_IGN, 5, 6, 7], [0x1234, 5, 6, 7]];
        let after = [[0; 4], [abi::SIG_IGN, 0, 0, 0], [0; 4]];
        assert_eq!(actions_after(&before), after);
    }
}
