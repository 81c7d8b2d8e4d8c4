//! The guest opens a file that is read from its beginning, asks what it is, and closes it: by as few requests as can be.

use std::io;
use std::time::Instant;

use crate::guest::descriptors::{Lives, Medium};
use crate::guest::files::FileFacts;
use crate::guest::foreseen::{File, MOST_BYTES};
use crate::guest::lookups::{line, told};
use crate::guest::names::{LONGEST, Name, is_usual};
use crate::guest::openings::{LastOpened, asks_what_is_open, finds, only_reads, opens};
use crate::guest::process::{Ending, Guest};
use crate::guest::readahead::{Read, Streak, Window};
use crate::guest::thread::Call;
use crate::image::calls::Calls;
use crate::migrate::deputy::listed::{Done, Given, ListedCall};
use crate::sys::abi;
use crate::sys::errno::is_cut;
use crate::sys::seccomp::Notification;
use crate::syscall::{Change, GuestMemory, PAST_WARDEN};

/// The open, what makes it an ordinary one, what the file is, and its beginning.
const OWN: usize = 4;

/// What home does to open a file and read so much of it. It must not wait for whoever would write to what has that name now.
fn open_and_read(path: &[u8], flags: u64, first: u64) -> [ListedCall<'_>; OWN] {
    let call = |nr, given: &[Given<'static>]| {
        let given = |at| given.get(at).copied().unwrap_or(Given::Word(0));
        (nr, std::array::from_fn(given))
    };
    let how = flags | abi::O_NONBLOCK | PAST_WARDEN;
    let (at, how) = (Given::Word(abi::AT_FDCWD as u64), Given::Word(how));
    let none = Given::Word(0);
    let room = Given::Room(first as usize);
    [
        (
            abi::SYS_OPENAT,
            [at, Given::Text(path), how, none, none, none],
        ),
        call(abi::SYS_FCNTL, &[Given::Opened, Given::Word(abi::F_SETFL)]),
        call(
            abi::SYS_FSTAT,
            &[Given::Opened, Given::Room(FileFacts::STAT)],
        ),
        call(abi::SYS_READ, &[Given::Opened, room, Given::Word(first)]),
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
        let plain = only_reads(flags) && !self.has_way_back();
        let Some(first) = first.filter(|_| plain) else {
            return Ok(false);
        };
        self.trail.opens(path);
        let requests = self.threads[t].deputy.requests;
        let (done, told) = match self.take_foreseen(t, path, flags) {
            Some(file) => (file.done, (file.first, requests)),
            None => match self.open_with_others(t, (path, flags), first)? {
                Some((done, requests)) => (done, (first, requests)),
                None => return Ok(self.ending.is_some()),
            },
        };
        match self.has_opened_known(t, path, &done, told)? {
            Some(fd) => self.complete(t, notification, fd.into()).map(|()| true),
            None => Ok(false),
        }
    }

    /// Home opens a file, and with it what the program is likely to want next: what the calls for the file have given, and how many requests home had had then.
    /// `None`: home cannot do that, or is gone.
    fn open_with_others(
        &mut self,
        t: usize,
        (path, flags): (&[u8], u64),
        first: u64,
    ) -> io::Result<Option<(Vec<Done>, u64)>> {
        let ahead = self.next_files();
        let mut names = self.trail.coming_with(ahead.len());
        if names.is_empty() {
            names = self.names.again();
        }
        let mut lines = open_and_read(path, flags, first).to_vec();
        let others = ahead.iter();
        lines.extend(others.flat_map(|(path, first)| open_and_read(path, flags, *first)));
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
        self.has_foreseen(t, ahead, (done.by_ref(), flags));
        let found = names.into_iter().zip(done);
        let found = found.map(|(name, done)| (told(&name, done), name));
        let found = found.map(|(found, name)| (name, found)).collect();
        self.names.heard(found, requests);
        self.take_queued_signals(t)?;
        Ok(Some((own, requests)))
    }

    /// What the program is likely to open next, and how much of each it wants first.
    fn next_files(&self) -> Vec<(Vec<u8>, u64)> {
        let next = self.trail.files().take(self.foreseen.wanted());
        let known = next.map_while(|path| {
            let first = self.machine.openings.first(path)?;
            Some((path.to_vec(), first))
        });
        let mut room = MOST_BYTES;
        let fit = known.take_while(|(_, first)| {
            let rest = room.checked_sub(*first);
            room = rest.unwrap_or_default();
            rest.is_some()
        });
        fit.collect()
    }

    /// Home has opened these, too, or tried to.
    fn has_foreseen(
        &mut self,
        t: usize,
        ahead: Vec<(Vec<u8>, u64)>,
        (done, flags): (&mut impl Iterator<Item = Done>, u64),
    ) {
        let (mut files, mut opened) = (Vec::new(), Vec::new());
        for (path, first) in ahead {
            let done: Vec<Done> = done.take(OWN).collect();
            let Some(fd) = done.first().map(|(fd, _)| *fd as i32).filter(|fd| *fd >= 0) else {
                continue;
            };
            opened.push(fd);
            if FileFacts::of(&done[2].1).regular && done[2].0 == 0 {
                files.push(File {
                    path,
                    fd,
                    done,
                    first,
                });
            }
        }
        let deputy = &mut self.threads[t].deputy;
        deputy.spare(opened.clone());
        self.foreseen.come(files, (opened, flags), deputy.requests);
    }

    /// The file that the program opens, by its number there, if home has done so before.
    fn take_foreseen(&mut self, t: usize, path: &[u8], flags: u64) -> Option<File> {
        let deputy = &mut self.threads[t].deputy;
        let kept = |fd: i32| deputy.has_spare(fd);
        let taken = self.foreseen.take(path, (flags, deputy.requests), kept);
        let (mut file, number) = taken?;
        deputy.give(file.fd, number, flags);
        file.done[0].0 = number.into();
        Some(file)
    }

    /// Home has opened a file, and told of it; `None`: there is none of that kind any more.
    fn has_opened_known(
        &mut self,
        t: usize,
        path: &[u8],
        done: &[Done],
        (first, requests): (u64, u64),
    ) -> io::Result<Option<i32>> {
        let [(fd, _), _, (known, stat), (read, beginning)] = done else {
            return Ok(None);
        };
        let facts = FileFacts::of(stat);
        if *fd < 0 || *known < 0 || !facts.regular {
            self.machine.openings.forget(path);
            if *fd >= 0 {
                let args = [*fd as u64, 0, 0, 0, 0, 0];
                self.threads[t].deputy.raw_call(abi::SYS_CLOSE, args)?;
            }
            return Ok(None);
        }
        let fd = *fd as i32;
        self.descriptors.follow(&Change::Opened(fd));
        self.is_open(fd, path);
        if let Some(opened) = &mut self.opened {
            opened.hears(stat, Some(requests));
        }
        self.files.last = Some((fd as u64, requests, facts));
        let learnt = self.descriptors.learn(fd);
        (learnt.medium, learnt.only_read) = (Some(Medium::File), true);
        learnt.can_read_ahead = (facts.blocks > 0).then_some(true);
        if *read > 0 {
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
        let requests = self.threads[t].deputy.requests;
        self.foreseen.closed(fd, requests);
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
