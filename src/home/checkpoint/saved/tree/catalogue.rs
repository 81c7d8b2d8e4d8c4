//! What processes that stand still have open, and what memory they share: each thing once, whoever has it.

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::{
    Descriptor, Member, Opened, Socket, Thing, Tree, View, What, anonymous, is_passing,
    memory_files, sockets,
};
use crate::home::checkpoint::saved::files::{CLOSE_ON_EXEC, is_terminal};
use crate::home::checkpoint::saved::identity::{self, is_unlinked};
use crate::home::checkpoint::saved::notice;
use crate::home::checkpoint::saved::stamp::{self, Stamps};
use crate::home::checkpoint::saved::unfinished::place;
use crate::image::format::areas::MEMORY_DIR;
use crate::image::format::ranges::{self, Range};
use crate::image::format::shared_anonymous;
use crate::image::{Area, FileArea, Kind};
use crate::sys::mem::ProcMem;
use crate::sys::{abi, backing, locks, pipe, process, procfs, pty, tracked};

/// The terminal of whoever opens it.
const SESSIONS: &str = "/dev/tty";
const MASTER: &str = "/ptmx";
/// In place of devices: numbers of pseudo-terminals follow.
const TERMINALS: u64 = u64::MAX;
const MASTERS: u64 = u64::MAX - 1;
const ANONYMOUS_MODE: u32 = 0o600;
/// Longer files are not kept in case that they are removed.
const LONGEST_PASSING: u64 = 8 << 20;

/// Where the contents of a thing are.
pub(super) enum Source {
    Nowhere,
    File(File),
    /// In the memory of processes that map parts of it, in the order of these parts.
    Memory(Vec<Piece>),
    /// Here.
    Pieces(Vec<Vec<u8>>),
}

#[derive(Clone, Copy)]
pub(super) struct Piece {
    pub len: u64,
    pub pid: i32,
    pub at: u64,
}

pub struct Catalogue<'a> {
    /// Pipes and sockets that they have from whoever started them, as `/proc` names them.
    inherited: &'a [String],
    pub things: Vec<Thing>,
    pub opened: Vec<Opened>,
    /// Device and inode of each thing.
    names: Vec<(u64, u64)>,
    pub(super) sources: Vec<Source>,
    /// For each open file, a process and its descriptor.
    holders: Vec<(i32, i32)>,
    /// Indexes of the mapped files whose device is unknown.
    unidentified: Vec<usize>,
    /// Why the contents of a mapping cannot be read.
    unreadable: Option<io::Error>,
}

impl<'a> Catalogue<'a> {
    pub fn new(inherited: &'a [String]) -> Catalogue<'a> {
        Catalogue {
            inherited,
            things: Vec::new(),
            opened: Vec::new(),
            names: Vec::new(),
            sources: Vec::new(),
            holders: Vec::new(),
            unidentified: Vec::new(),
            unreadable: None,
        }
    }

    /// All descriptors of a process but `ours`.
    ///
    /// # Errors
    ///
    /// Which one cannot be kept, in words.
    pub fn descriptors(&mut self, pid: i32, ours: &[i32]) -> io::Result<Vec<Descriptor>> {
        let mut fds = procfs::fds(pid)?;
        fds.retain(|(fd, _)| !ours.contains(fd));
        fds.sort_unstable();
        let fds = fds.into_iter();
        fds.map(|(fd, name)| {
            let told = procfs::facts(pid, fd)?;
            let (flags, position) = procfs::how_open(&told)?;
            let opened = match self.open_file(&name, (pid, fd)) {
                Some(known) => known,
                None => {
                    let thing = self.thing((pid, fd), name, &told)?;
                    let flags = flags & !CLOSE_ON_EXEC;
                    self.opened.push(Opened {
                        thing,
                        flags,
                        position,
                    });
                    self.holders.push((pid, fd));
                    self.opened.len() - 1
                }
            };
            Ok(Descriptor {
                fd,
                opened,
                closes_on_exec: flags & CLOSE_ON_EXEC != 0,
                locks: locks::parse(&told),
                foreign: foreign(pid, &told),
            })
        })
        .collect()
    }

    /// Which of the known ones it is that stands behind a descriptor.
    fn open_file(&self, name: &str, holder: (i32, i32)) -> Option<usize> {
        let mut all = self.opened.iter().zip(&self.holders);
        all.position(|(opened, other)| {
            self.things[opened.thing].name == name
                && process::same_open_file(*other, holder) == Some(true)
        })
    }

    /// All descriptors of all of them are known.
    ///
    /// # Errors
    ///
    /// Which is connected with a process that is not saved, in words.
    pub fn settle(&mut self) -> io::Result<()> {
        for at in 0..self.things.len() {
            if self.names[at].0 == TERMINALS
                && let Some(master) = self.master_of(self.names[at].1)
            {
                self.things[at].what = What::Terminal(master);
            }
        }
        let Some((thing, whom)) = sockets::strange(&self.things) else {
            return Ok(());
        };
        let mut opened = self.opened.iter().zip(&self.holders);
        let holder = opened.find(|(opened, _)| opened.thing == thing);
        let (pid, fd) = holder.map_or((0, 0), |(_, holder)| *holder);
        Err(io::Error::other(format!(
            "descriptor {fd} of process {pid} is a socket connected to {whom}, which cannot be checkpointed"
        )))
    }

    /// What is behind a descriptor, of which the kernel has `told` this.
    fn thing(&mut self, (pid, fd): (i32, i32), name: String, told: &str) -> io::Result<usize> {
        let path = procfs::fd_path(pid, fd);
        let facts = std::fs::metadata(&path)?;
        if name.starts_with("anon_inode:") {
            // All of them have one inode.
            let what = anonymous::parse(&name, told);
            let what = what.ok_or_else(|| cannot((pid, fd), &name))?;
            let own = (0, self.things.len() as u64);
            return Ok(self.add(Thing { name, what }, own, Source::Nowhere));
        }
        if facts.file_type().is_char_device() && is_terminal(&name) {
            let device = match name == SESSIONS {
                true => procfs::stat(pid)?.terminal,
                false => facts.rdev(),
            };
            if let Some(number) = pty::number(device) {
                let own = (TERMINALS, number.into());
                let known = self.names.iter().position(|known| *known == own);
                let what = What::Outside { fd };
                return Ok(
                    known.unwrap_or_else(|| self.add(Thing { name, what }, own, Source::Nowhere))
                );
            }
        }
        if name.ends_with(MASTER) && facts.file_type().is_char_device() {
            // All have the same file.
            let master = File::from(tracked::copy_of_descriptor(pid, fd)?);
            let number = told
                .lines()
                .find_map(|line| line.strip_prefix("tty-index:"));
            let number = number.and_then(|number| number.trim().parse().ok());
            let number = number.ok_or_else(|| cannot((pid, fd), &name))?;
            let written = pty::written(&master)?;
            let (modes, bytes) = (pty::modes(&master)?, written.len() as u64);
            let what = What::Master { modes, bytes };
            return Ok(self.add(
                Thing { name, what },
                (MASTERS, number),
                Source::Pieces(vec![written]),
            ));
        }
        if let Some(known) = self.known(&facts) {
            return Ok(known);
        }
        let (what, source) = self.look((pid, fd), &name, &facts, Path::new(&path))?;
        Ok(self.add(Thing { name, what }, (facts.dev(), facts.ino()), source))
    }

    /// Prints `warnings` on the standard error of `member`, and records its new offset and size.
    pub(crate) fn warn(&mut self, member: &Member, warnings: &[String]) -> io::Result<()> {
        let pid = member.pid;
        warnings.iter().for_each(|text| notice::warn(pid, text));
        let Some(stderr) = member.descriptors.iter().find(|it| it.fd == 2) else {
            return Ok(());
        };
        let opened = &mut self.opened[stderr.opened];
        (_, opened.position) = procfs::how_open(&procfs::facts(pid, 2)?)?;
        let index = opened.thing;
        // The contents of sockets and terminals have already been copied.
        if let Source::File(file) = &self.sources[index] {
            let path = format!("/proc/{}/fd/2", procfs::living(pid));
            let name = &self.things[index].name;
            (self.things[index].what, self.sources[index]) =
                self.look((pid, 2), name, &file.metadata()?, path.as_ref())?;
        }
        Ok(())
    }

    /// Describes `members` together with everything that they have open or mapped.
    pub(crate) fn tree(&self, members: Vec<Member>) -> io::Result<Tree> {
        Ok(Tree {
            taken: UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs()),
            members,
            stamps: self.stamps()?,
            things: self.things.clone(),
            opened: self.opened.clone(),
            ..Tree::default()
        })
    }

    /// The stamps of the files that a restart may have to recreate.
    fn stamps(&self) -> io::Result<Stamps> {
        let mut stamps = Stamps::new();
        for (index, source) in self.sources.iter().enumerate() {
            let Thing { name, what } = &self.things[index];
            let metadata = match (what, source) {
                (What::Held { .. } | What::NamedPipe { .. }, Source::File(file)) => {
                    Some(file.metadata()?)
                }
                (What::Held { mode: Some(_), .. }, _) => std::fs::metadata(name).ok(),
                (What::Socket(socket), _) => self.socket_file(index, socket),
                _ => None,
            };
            if let Some(metadata) = metadata {
                stamp::record_copy(&mut stamps, index, &metadata);
            }
        }
        Ok(stamps)
    }

    fn socket_file(&self, index: usize, socket: &Socket) -> Option<Metadata> {
        let path = socket.path()?;
        let (pid, _) = self.holders[self.opened.iter().position(|it| it.thing == index)?];
        let metadata = place(pid, path).metadata().ok();
        metadata.filter(|it| it.file_type().is_socket())
    }

    /// The master of a terminal, if one of them has it.
    pub fn master_of(&self, terminal: u64) -> Option<usize> {
        self.names
            .iter()
            .position(|name| *name == (MASTERS, terminal))
    }

    pub(crate) fn known(&self, facts: &Metadata) -> Option<usize> {
        let name = (facts.dev(), facts.ino());
        self.names.iter().position(|known| *known == name)
    }

    pub(super) fn add(&mut self, thing: Thing, name: (u64, u64), source: Source) -> usize {
        self.things.push(thing);
        self.names.push(name);
        self.sources.push(source);
        self.things.len() - 1
    }

    fn look(
        &self,
        (pid, fd): (i32, i32),
        name: &String,
        facts: &Metadata,
        path: &Path,
    ) -> io::Result<(What, Source)> {
        let kind = facts.file_type();
        let nowhere = |what: What| Ok((what, Source::Nowhere));
        if self.inherited.contains(name) || kind.is_char_device() && is_terminal(name) {
            return nowhere(What::Outside { fd });
        }
        if kind.is_fifo() {
            let both = pipe::both_ends(path)?;
            let (room, bytes) = (pipe::room(&both)?, pipe::contents(&both)?.len() as u64);
            let what = match name.starts_with('/') && facts.nlink() > 0 {
                true => What::NamedPipe { bytes },
                false => What::Pipe { bytes, room },
            };
            return Ok((what, Source::File(both)));
        }
        let gone = facts.nlink() == 0 || is_unlinked(name);
        let held = name.starts_with(MEMORY_DIR)
            || identity::is_replaceable((pid, fd), name, facts.nlink());
        let passing = !held && !gone && is_passing(name) && facts.len() <= LONGEST_PASSING;
        if kind.is_file() && (held || passing) {
            let mode = (!gone).then_some(facts.mode() & 0o7777);
            return Ok(held_whole(File::open(path)?, facts.len(), mode, passing));
        }
        if kind.is_file() || kind.is_dir() || kind.is_char_device() {
            return nowhere(What::Named);
        }
        if kind.is_socket() {
            let copy = tracked::copy_of_descriptor(pid, fd)?;
            let (socket, waiting) = Socket::look(&copy, facts.ino()).map_err(|error| {
                io::Error::other(format!(
                    "descriptor {fd} of process {pid} is a socket: {error}"
                ))
            })?;
            return Ok((What::Socket(Box::new(socket)), Source::Pieces(waiting)));
        }
        Err(cannot((pid, fd), name))
    }

    /// What a process shares of its memory. `present`: of that, what may have other contents than zeros, and what lies before the ends of its files.
    /// All descriptors of all of them are known.
    pub fn views(
        &mut self,
        pid: i32,
        areas: &[Area],
        (inside, contents): (&[Range], &[Range]),
    ) -> Vec<View> {
        let mut views = Vec::new();
        for area in areas {
            let Some(file) = &area.file else { continue };
            let thing = self.mapped(file, identity::device(pid, area, file));
            if let Source::Memory(pieces) = &mut self.sources[thing]
                && let What::Held { bytes, parts, .. } = &mut self.things[thing].what
            {
                // Any page of an unlinked file on disk may have contents, even if it is not resident.
                let whole;
                let (inside, contents) = if area.kind == Kind::Common {
                    (inside, contents)
                } else {
                    whole = readable_part(pid, area).unwrap_or_else(|error| {
                        self.unreadable = Some(error);
                        Vec::new()
                    });
                    (&whole[..], &whole[..])
                };
                let there = |address: u64| address - area.start + file.offset;
                for (_, end) in ranges::within(inside, area.start, area.end) {
                    *bytes = (*bytes).max(there(end));
                }
                for (start, end) in ranges::within(contents, area.start, area.end) {
                    let known = parts.iter().map(|(at, len)| (*at, at + len)).collect();
                    let new = [(there(start), there(end))];
                    for (from, to) in ranges::minus(&new, &ranges::sorted(known)) {
                        parts.push((from, to - from));
                        pieces.push(Piece {
                            len: to - from,
                            pid,
                            at: start + (from - there(start)),
                        });
                    }
                }
            }
            views.push(View {
                start: area.start,
                end: area.end,
                prot: area.prot,
                thing,
                offset: file.offset,
            });
        }
        views
    }

    /// Call this after [`Self::views`].
    ///
    /// # Errors
    ///
    /// If a mapping cannot be read, or two files may or may not be the same.
    pub fn check_views(&mut self) -> io::Result<()> {
        for &index in &self.unidentified {
            let is_alike = |other: &usize| {
                let is_file = matches!(self.things[*other].what, What::Named | What::Held { .. })
                    && !self.things[*other].name.starts_with("/dev/");
                *other != index && is_file && self.names[*other].1 == self.names[index].1
            };
            if let Some(other) = (0..self.things.len()).find(is_alike) {
                let [one, other] = [index, other].map(|index| &self.things[index].name);
                return Err(io::Error::other(format!(
                    "cannot determine whether the mapped file {one:?} is the same as {other:?}"
                )));
            }
        }
        self.unreadable.take().map_or(Ok(()), Err)
    }

    fn mapped(&mut self, file: &FileArea, device: Option<u64>) -> usize {
        let name = (device.unwrap_or(file.dev), file.inode);
        let mut all = self.names.iter().zip(&self.things);
        // An unlinked file cannot be looked up, but its descriptors show the same name.
        let is_same = |(known, thing): (&(u64, u64), &Thing)| {
            device.is_some() && *known == name || known.1 == file.inode && thing.name == file.path
        };
        if let Some(known) = all.position(is_same) {
            return known;
        }
        if let Some((thing, source)) = memory_files::mapped(file, name) {
            return self.add(thing, name, source);
        }
        if device.is_none() {
            self.unidentified.push(self.things.len());
        }
        let has_name = !is_unlinked(&file.path);
        let (what, source) = match has_name.then(|| passing(file, name)).flatten() {
            Some(passing) => passing,
            None if has_name && !file.path.starts_with(MEMORY_DIR) => {
                (What::Named, Source::Nowhere)
            }
            None => {
                let mode = has_name.then(|| mode_of(&file.path));
                let (bytes, parts) = (0, Vec::new());
                let what = What::Held {
                    bytes,
                    parts,
                    mode,
                    passing: false,
                };
                (what, Source::Memory(Vec::new()))
            }
        };
        let thing = Thing {
            name: file.path.clone(),
            what,
        };
        self.add(thing, name, source)
    }
}

/// The part of a mapping that lies before the end of its file, if any.
fn readable_part(pid: i32, area: &Area) -> io::Result<Vec<Range>> {
    let end = shared_anonymous::end_of_file(&ProcMem::open(procfs::living(pid))?, area);
    Ok(Vec::from_iter(
        (area.start < end).then_some((area.start, end)),
    ))
}

/// The numbers in a list for `epoll`, of which the kernel has `told` this, by which a process has something else or nothing.
fn foreign(pid: i32, told: &str) -> Vec<i32> {
    let mut listed = procfs::listed(told).unwrap_or_default();
    listed.retain(|it| !tracked::file_of(pid, it.fd).is_ok_and(|(_, inode)| inode == it.inode));
    listed.into_iter().map(|it| it.fd).collect()
}

/// All of a file is in the checkpoint.
pub(super) fn held_whole(
    file: File,
    bytes: u64,
    mode: Option<u32>,
    passing: bool,
) -> (What, Source) {
    let parts = backing::data(&file, 0, bytes).unwrap_or_else(|_| vec![(0, bytes)]);
    let parts = parts.into_iter().map(|(from, to)| (from, to - from));
    let what = What::Held {
        bytes,
        parts: parts.collect(),
        mode,
        passing,
    };
    (what, Source::File(file))
}

/// A mapped file that may be removed soon, if its name still leads to it.
fn passing(area: &FileArea, identity: (u64, u64)) -> Option<(What, Source)> {
    let path = Some(&area.path).filter(|path| is_passing(path))?;
    // Nobody is waited for if it is a pipe by now.
    let mut options = OpenOptions::new();
    let options = options.read(true).custom_flags(abi::O_NONBLOCK as i32);
    let file = options.open(path).ok()?;
    let facts = file.metadata().ok()?;
    let same = (facts.dev(), facts.ino()) == identity;
    let mode = Some(facts.mode() & 0o7777);
    (same && facts.len() <= LONGEST_PASSING).then(|| held_whole(file, facts.len(), mode, true))
}

fn cannot((pid, fd): (i32, i32), name: &str) -> io::Error {
    io::Error::other(format!(
        "descriptor {fd} of process {pid} is {name}, which cannot be checkpointed"
    ))
}

fn mode_of(path: &str) -> u32 {
    std::fs::metadata(path).map_or(ANONYMOUS_MODE, |facts| facts.mode() & 0o7777)
}
