//! The guest opens a file that is read from its beginning, asks what it is, and closes it: by as few requests as can be.

use std::io;
use std::time::Instant;

use crate::config::Optimization;
use crate::guest::descriptors::{Lives, Medium};
use crate::guest::files::FileFacts;
use crate::guest::lookups::{line, told};
use crate::guest::names::{LONGEST, Name, is_usual};
use crate::guest::openings::{LastOpened, asks_what_is_open, finds, only_reads, opens};
use crate::guest::process::{Ending, Guest};
use crate::guest::readahead::{Read, Streak, Window};
use crate::guest::thread::Call;
use crate::migrate::deputy::listed::{Done, Given, ListedCall};
use crate::sys::abi;
use crate::sys::errno::is_cut;
use crate::sys::seccomp::Notification;
use crate::syscall::{Change, GuestMemory, PAST_WARDEN};

/// The number of calls in [`open_and_read`].
const OWN: usize = 3;

/// Opens a file, gets its status and reads its first bytes.
///
/// The path may no longer name a regular file. The open therefore has the program's own flags, and
/// the read is a `pread64`, which consumes nothing from a FIFO or a terminal.
fn open_and_read(path: &[u8], flags: u64, first: u64) -> [ListedCall<'_>; OWN] {
    let call = |nr, given: &[Given<'static>]| {
        let given = |at| given.get(at).copied().unwrap_or(Given::Word(0));
        (nr, std::array::from_fn(given))
    };
    let how = flags | PAST_WARDEN;
    let (at, how) = (Given::Word(abi::AT_FDCWD as u64), Given::Word(how));
    let none = Given::Word(0);
    let room = Given::Room(first as usize);
    [
        (
            abi::SYS_OPENAT,
            [at, Given::Text(path), how, none, none, none],
        ),
        call(
            abi::SYS_FSTAT,
            &[Given::Opened, Given::Room(FileFacts::STAT)],
        ),
        call(abi::SYS_PREAD64, &[Given::Opened, room, Given::Word(first)]),
    ]
}

impl Guest {
    /// Opens a file that guests have read before. False: the call is made as any other.
    pub fn open_known(
        &mut self,
        t: usize,
        notification: &Notification,
        (path, flags): (&[u8], u64),
    ) -> io::Result<bool> {
        let first = self.machine.openings.first(path);
        // It is asked in a way that ends the way back.
        let plain =
            Optimization::OpenBatching.is_enabled() && only_reads(flags) && !self.has_way_back();
        let Some(first) = first.filter(|_| plain) else {
            return Ok(false);
        };
        self.trail.opens(path);
        let Some((done, requests)) = self.open_with_others(t, (path, flags), first)? else {
            return Ok(self.ending.is_some());
        };
        if done[0].0 == -i64::from(abi::EINTR) {
            self.machine.openings.forget(path);
            self.complete(t, notification, -abi::ERESTARTSYS)?;
            return Ok(true);
        }
        match self.has_opened_known(t, path, &done, (first, requests))? {
            Some(fd) => self
                .complete_checking_fds(t, notification, fd.into())
                .map(|()| true),
            None => Ok(false),
        }
    }

    /// Home opens a file, and looks up the names that the program is likely to want next: what the calls for the file have given, and how many requests home had had then.
    /// `None`: home cannot do that, or is gone.
    fn open_with_others(
        &mut self,
        t: usize,
        (path, flags): (&[u8], u64),
        first: u64,
    ) -> io::Result<Option<(Vec<Done>, u64)>> {
        let mut names = self.trail.coming();
        if names.is_empty() {
            names = self.names.again();
        }
        let mut lines = open_and_read(path, flags, first).to_vec();
        lines.extend(names.iter().map(line));
        let pid = self.home_pid();
        let deputy = &mut self.threads[t].deputy;
        let mut done = match deputy.list_by_opened(pid, &lines) {
            Err(error) if is_cut(&error) => {
                self.ending = Some(Ending::HomeGone);
                return Ok(None);
            }
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.machine.openings.forget(path);
                return Ok(None);
            }
            done => done?.into_iter(),
        };
        let requests = deputy.requests;
        let own: Vec<Done> = done.by_ref().take(OWN).collect();
        let found = names.into_iter().zip(done);
        let found = found.map(|(name, done)| (told(&name, done), name));
        let found = found.map(|(found, name)| (name, found)).collect();
        self.names.heard(found, requests);
        self.take_queued_signals(t)?;
        Ok(Some((own, requests)))
    }

    /// Home has opened a file, and told of it; `None`: the open failed.
    fn has_opened_known(
        &mut self,
        t: usize,
        path: &[u8],
        done: &[Done],
        (first, requests): (u64, u64),
    ) -> io::Result<Option<i32>> {
        let [(fd, _), (known, stat), (read, beginning)] = done else {
            return Ok(None);
        };
        let facts = FileFacts::of(stat);
        if *fd < 0 {
            self.machine.openings.forget(path);
            return Ok(None);
        }
        let fd = *fd as i32;
        self.descriptors.follow(&Change::Opened(fd));
        if *known < 0 || !facts.regular {
            self.machine.openings.forget(path);
            self.opened = None;
            if facts.pipe {
                self.end_all_shortcuts(t)?;
                self.take_queued_signals(t)?;
            }
            return Ok(Some(fd));
        }
        self.is_open(fd, path);
        if let Some(opened) = &mut self.opened {
            opened.hears(stat, Some(requests));
        }
        self.files.last = Some((fd as u64, requests, facts));
        let learnt = self.descriptors.learn(fd);
        (learnt.medium, learnt.only_read) = (Some(Medium::File), true);
        learnt.can_read_ahead = (facts.blocks > 0).then_some(true);
        if *read > 0 {
            let seek = [fd as u64, *read as u64, abi::SEEK_SET, 0, 0, 0];
            self.threads[t].deputy.call_later(abi::SYS_LSEEK, seek)?;
            self.has_begun_to_read(fd, &beginning[..*read as usize], (first, requests));
        }
        Ok(Some(fd))
    }

    /// Its beginning is here.
    fn has_begun_to_read(&mut self, fd: i32, beginning: &[u8], (wanted, requests): (u64, u64)) {
        let read = Read {
            nr: abi::SYS_READ,
            fd: fd as u64,
            to: 0,
            len: 0,
            offset: 0,
        };
        self.readahead.run = Some(Streak::new(read, requests));
        self.readahead.window = Some(Window {
            read,
            answer: beginning.to_vec(),
            rest: 0..beginning.len(),
            whole: beginning.len(),
            ends: (beginning.len() as u64) < wanted,
            is_first: true,
            came: Instant::now(),
        });
    }

    /// The program has opened a file.
    fn is_open(&mut self, fd: i32, path: &[u8]) {
        if let Some(before) = std::mem::replace(&mut self.opened, LastOpened::new(fd, path)) {
            before.remember(&self.machine.openings);
        }
    }

    /// Answers what the program asks of the file that it has opened last, and closes that or another one that it only reads: home does so with the next
    /// request. False: it is another call, or home is to be asked.
    pub fn is_told(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, args) = (notification.nr as u64, &notification.args);
        let alone = self.threads.len() == 1 && self.threads[t].pending.is_empty();
        if !alone || self.journey.is_leaving() {
            return Ok(false);
        }
        let fd = args[0] as i32;
        if nr == abi::SYS_CLOSE
            && Optimization::DeferredSyscalls.is_enabled()
            && self.descriptors.learnt(fd).only_read
            && matches!(self.descriptors.lives(fd), Lives::Home)
        {
            return self.closes_plain(t, notification).map(|()| true);
        }
        let Some(to) = asks_what_is_open(nr, args) else {
            return Ok(false);
        };
        let Some(opened) = self.opened.as_ref().filter(|opened| opened.fd == fd) else {
            return Ok(false);
        };
        let Some(stat) = opened.stat(self.threads[t].deputy.requests) else {
            return Ok(false);
        };
        let memory = self.memory(t);
        let named = nr != abi::SYS_FSTAT && memory.read_cstr(args[1], 1).is_err();
        if named || memory.write(to, stat).is_err() {
            return Ok(false);
        }
        self.complete(t, notification, 0).map(|()| true)
    }

    fn closes_plain(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let args = notification.args;
        let fd = args[0] as i32;
        // Others may have the same open file, and its position.
        self.give_back_window(t)?;
        self.descriptors.follow(&Change::Closed(fd..=fd));
        if let Some(opened) = self.opened.take_if(|opened| opened.fd == fd) {
            opened.remember(&self.machine.openings);
        }
        self.threads[t].deputy.close_later(args[0])?;
        self.complete(t, notification, 0)
    }

    /// A call has found no such file.
    pub fn has_not_found(&mut self, t: usize, call: &Call) {
        let (nr, args) = (call.notification.nr as u64, &call.notification.args);
        if let Some(path) = finds(nr, args)
            && let Ok(path) = self.memory(t).read_cstr(path, LONGEST)
            && is_usual(&path)
        {
            self.trail.asks(&Name::itself(&path));
        }
    }

    /// A call has succeeded: whether the guest has opened a file that it reads, or looked what it is.
    pub fn has_opened_or_looked(&mut self, t: usize, call: &Call, result: i64) {
        let (nr, args) = (call.notification.nr as u64, &call.notification.args);
        if let Some((path, flags)) = opens(nr, args) {
            let path = self.memory(t).read_cstr(path, LONGEST).ok();
            if let Some(path) = path {
                self.trail.opens(&path);
                if only_reads(flags) {
                    self.is_open(result as i32, &path);
                }
            }
            return;
        }
        let Some(to) = asks_what_is_open(nr, args) else {
            return;
        };
        let fd = args[0] as i32;
        let memory = self.memory(t);
        let Some(opened) = self.opened.as_mut().filter(|opened| opened.fd == fd) else {
            return;
        };
        if let Ok(stat) = memory.read_vec(to, FileFacts::STAT) {
            opened.hears(&stat, None);
            if opened.is_regular() {
                self.descriptors.learn(fd).only_read = true;
            }
        }
    }
}
