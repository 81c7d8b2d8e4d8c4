//! A program that a guest executes takes its place here: home's kernel executes it, the warden makes its process a deputy again, and the guest's own
//! process becomes empty and gets the new program's memory. Nothing of the host changes but the guest.
//!
//! Until the new program makes its first call, home has the way back to its beginning: whatever fails, it runs there.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, RawFd};
use std::sync::Arc;

use crate::guest::files::FileMaps;
use crate::guest::heard::Heard;
use crate::guest::memory::Marked;
use crate::guest::process::{Beginning, Ending, Guest};
use crate::guest::thread::{Call, Thread};
use crate::image::layout::{self, Plot};
use crate::image::successor::{self, Fetched, Successor, actions_after, lay_out, take_over};
use crate::image::{self, FileArea, Meta, Program, areas};
use crate::migrate::deputy::pages::Pages;
use crate::migrate::fault;
use crate::migrate::mirror::mirrored_all;
use crate::sys::abi;
use crate::sys::backing::Backing;
use crate::sys::errno::gone;
use crate::sys::procfs::Maps;
use crate::sys::ptrace::Stopped;
use crate::sys::seccomp::Notification;
use crate::wire::control::HomeFile;
use crate::wire::ctl::SUCCESSOR_AT;

/// Bytes of a file that are read at once.
const PART: u64 = 256 << 10;

/// What a process has been given to become another program.
pub struct Handed {
    /// Its descriptors of the smallest program, and of the files that it is to map.
    pub seed: RawFd,
    pub fds: Vec<RawFd>,
    /// Those files, by their inodes here.
    pub names: Vec<(u64, FileArea)>,
}

impl Guest {
    /// Whether a program can take its place.
    pub fn can_be_succeeded(&self) -> bool {
        let known = self.descriptors.looks().next().is_none() && self.post.is_empty();
        let plain = !self.meta.seat.private && !self.meta.program.code_is_fixed && known;
        self.machine.seed.is_some()
            && !self.journey.has_begun()
            && plain
            && self.threads.len() == 1
            && self.descriptors.common.is_empty()
            && self.late.window.is_none()
    }

    /// Home has executed the program, of which it tells in so many bytes.
    pub fn is_succeeded(&mut self, call: &Call, len: u64) -> io::Result<()> {
        if let Err(error) = self.become_successor(call, len) {
            let pid = self.home_pid();
            log::info!("process {pid} called exec; the new program runs at home: {error}");
            self.ending = Some(Ending::HomeGone);
        }
        Ok(())
    }

    fn become_successor(&mut self, call: &Call, len: u64) -> io::Result<()> {
        let stub = self.meta.program.stub;
        let mirrored = mirrored_all(&actions_after(&self.meta.program.actions), stub);
        let deputy = &mut self.threads[0].deputy;
        let told = deputy.set_actions_and_read(&mirrored, (stub + SUCCESSOR_AT, len))?;
        self.becomes(&call.notification, &successor::read(&told)?)
    }

    /// Its process here, which waits in a call, becomes a program that stands at home before it has begun.
    pub fn becomes(
        &mut self,
        notification: &Notification,
        (successor, fetched): &(Successor, Fetched),
    ) -> io::Result<()> {
        let (needs, begins) = (successor.needs, successor.begins);
        if let Some(why) = self.machine.unfit(&needs, begins) {
            return Err(io::Error::other(why));
        }
        let mut meta = successor.image(&self.meta);
        meta.check()?;
        fault::point("exec.image")?;
        let places = layout::places(&meta.program)?;
        let handed = self.hand_files(notification, (&meta.program, &places), &successor.files)?;
        let Some(handed) = handed else {
            return Ok(());
        };
        let old = &self.threads[0];
        meta.program.threads[0] = image::Thread {
            mask: old.mask,
            words: old.words.clone(),
            cpu_away_ns: old.cpu_elsewhere(),
            ..std::mem::take(&mut meta.program.threads[0])
        };
        let task = Stopped::known(old.tid);
        let injector = lay_out(task, handed.seed, (&meta.program, &places), &handed.fds)?;
        let (pid, deputy) = (self.home_pid(), &mut self.threads[0].deputy);
        let origin = &mut Pages { deputy, pid };
        take_over(
            injector,
            (&meta.program.threads[0], &places),
            (&successor.pieces, fetched),
            origin,
        )?;
        fault::point("exec.built")?;
        self.go_on_as(meta, handed.names)
    }

    /// Gives its process, which waits in a call, the `files` of a program, and takes it out of that call. `None`: it has ended.
    pub fn hand_files(
        &mut self,
        waits: &Notification,
        (program, places): (&Program, &[Plot]),
        files: &[HomeFile],
    ) -> io::Result<Option<Handed>> {
        let found = areas::files(&program.areas);
        if found.len() != files.len() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let machine = Arc::clone(&self.machine);
        let give =
            |file: BorrowedFd<'_>| machine.listener.add_fd(waits.id, file, None, false, false);
        let mut all = Vec::with_capacity(found.len());
        let ends = layout::mapped_to(places, found.len());
        for ((area, file), end) in found.iter().zip(files).zip(ends) {
            let home = self.meta.seat.home.node;
            let end = end.min(file.size);
            all.push(self.contents_of(&area.path, HomeFile { home, ..*file }, end)?);
        }
        let inodes = all.iter().map(Backing::inode);
        let inodes: Vec<u64> = inodes.collect::<io::Result<_>>()?;
        let fds = all.iter().map(|contents| give(contents.as_fd()));
        let handed = Handed {
            seed: give(machine.seed.as_ref().ok_or_else(gone)?.as_fd())?,
            fds: fds.collect::<io::Result<_>>()?,
            names: inodes.into_iter().zip(found).collect(),
        };
        Ok(self.take_out(0, waits)?.then_some(handed))
    }

    /// The contents of a file that the program maps up to `end`: those that this node has, or from home.
    fn contents_of(&mut self, path: &str, file: HomeFile, end: u64) -> io::Result<Backing> {
        if let Some(kept) = self.from_shelf(&file, end)? {
            return Ok(kept);
        }
        let name: Vec<u8> = path.bytes().chain([0]).collect();
        let deputy = &mut self.threads[0].deputy;
        let fd = deputy.call_with(abi::SYS_OPEN, [0, abi::O_CLOEXEC, 0, 0, 0, 0], 0, &name)?;
        let contents = self.read_up_to(fd, &file, end);
        if let Ok(contents) = &contents {
            self.to_shelf(0, (fd, &file), contents)?;
        }
        let deputy = &mut self.threads[0].deputy;
        deputy.call(abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0])?;
        contents
    }

    fn read_up_to(&mut self, fd: u64, file: &HomeFile, end: u64) -> io::Result<Backing> {
        let mut opened = self.home_file(0, fd)?;
        if let Some(opened) = opened
            .as_mut()
            .filter(|opened| image::shelved::is_ambiguous(opened))
        {
            // The process maps the file, so its device cannot have been reused for another image.
            opened.changed[1] = file.changed[1];
        }
        if opened.as_ref() != Some(file) {
            return Err(io::Error::other("its executable has been replaced"));
        }
        let mut contents = Backing::new()?;
        let mut at = 0;
        while at < end {
            let deputy = &mut self.threads[0].deputy;
            match deputy.read_part(fd as i32, at, PART)? {
                Ok(part) if !part.is_empty() => {
                    contents.write(at, &part)?;
                    at += part.len() as u64;
                }
                _ => return Err(io::Error::other("its executable cannot be read")),
            }
        }
        contents.seal(false)?;
        Ok(contents)
    }

    /// The guest is the new program from now on. `files`: what it maps, by inodes here.
    fn go_on_as(&mut self, meta: Meta, files: Vec<(u64, FileArea)>) -> io::Result<()> {
        let old = self.threads.remove(0);
        let mut thread = Thread::arrived(&meta.program.threads[0], old.tid, old.deputy);
        thread.pending = old.pending;
        let beginning = Beginning {
            machine: Arc::clone(&self.machine),
            inbox: Arc::clone(&self.inbox),
            desk: Arc::clone(&self.desk),
            group: self.group,
            threads: vec![thread],
            marked: Marked::new(&meta),
            numbered: self.numbered,
            ahead: self.ahead,
            maps: Arc::new(Maps::open(old.tid)?),
            files: FileMaps::new(files, &meta.program.areas),
            missing: None,
            written: None,
            heard: Heard::new(old.tid, None),
            meta,
        };
        let next = Guest {
            journey: self.journey.passes_on(),
            reached_at: self.reached_at,
            weight: std::mem::take(&mut self.weight),
            departed: std::mem::take(&mut self.departed),
            cpu_told: self.cpu_told,
            system_time: std::mem::take(&mut self.system_time),
            lookout: self.lookout,
            ids: self.ids,
            legacies: std::mem::take(&mut self.legacies),
            cpu_at: self.cpu_at,
            ..Guest::new(beginning)
        };
        let mut before = std::mem::replace(self, next);
        before.program_ends();
        if let Some(lender) = &before.lender {
            lender.give_back(self.home_pid());
        }
        drop(before);
        self.sync_mask(0)?;
        self.take_queued_signals(0)?;
        match (self.journey.is_leaving(), self.is_halted()) {
            (true, _) => self.leave_if_stopped(),
            (_, true) => Ok(()),
            _ => self.go_on(0, 0),
        }
    }
}
