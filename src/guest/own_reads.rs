//! The guest reads of itself, in files of `/proc` that are open at home: what it reads is made here.

use std::io;

use crate::guest::descriptors::Lives;
use crate::guest::journey::Order;
use crate::guest::looks::Look;
use crate::guest::process::Guest;
use crate::guest::thread::Call;
use crate::image::calls::Calls;
use crate::sys::abi;
use crate::sys::own_files::{self, File};
use crate::sys::own_text;
use crate::sys::seccomp::Notification;
use crate::syscall::{self, GuestMemory};

/// Only the way to a file, which cannot be read by it.
const O_PATH: u64 = 0o1000_0000;
/// The longest path that is looked at.
const LONGEST: usize = 4096;
const WHY: &str = "inspects its own memory through /proc";

/// A read of one of them.
struct Read {
    fd: i32,
    /// Where it goes: addresses and lengths.
    parts: Vec<(u64, u64)>,
    /// `None`: from the file's position on.
    offset: Option<u64>,
}

impl Read {
    /// `None`: it is none, or one that home's kernel refuses.
    fn of(notification: &Notification, memory: &dyn GuestMemory) -> Option<Read> {
        let [fd, to, len, offset, _, flags] = notification.args;
        let nr = notification.nr as u64;
        let parts = match nr {
            abi::SYS_READ | abi::SYS_PREAD64 => vec![(to, len)],
            abi::SYS_READV | abi::SYS_PREADV | abi::SYS_PREADV2 => {
                syscall::segments(memory, to, len)?
            }
            _ => return None,
        };
        let offset = match nr {
            abi::SYS_READ | abi::SYS_READV => None,
            abi::SYS_PREADV2 if flags != 0 => return None,
            abi::SYS_PREADV2 if offset as i64 == -1 => None,
            _ if (offset as i64) < 0 => return None,
            _ => Some(offset),
        };
        let good = parts.iter().all(|(_, len)| *len as i64 >= 0);
        let fd = fd as i32;
        (good && parts.iter().any(|(_, len)| *len > 0)).then_some(Read { fd, parts, offset })
    }
}

impl Guest {
    /// Takes those that were open when the process came.
    pub fn looks_arrive(&mut self) {
        for own in std::mem::take(&mut self.meta.seat.looks) {
            if let Some(look) = Look::arrived(&own, self.home_pid()) {
                self.add_look(own.fd, look);
            }
        }
    }

    fn add_look(&mut self, fd: i32, look: Look) {
        self.looks.last += 1;
        let id = self.looks.last;
        self.descriptors
            .settle(fd, Lives::Look(Look { id, ..look }));
    }

    /// Answers a call by which the guest reads of itself; false: it is another call.
    pub fn look(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        if self.looks.last == 0 {
            return Ok(false);
        }
        let from = match notification.nr as u64 {
            abi::SYS_SENDFILE => Some(notification.args[1]),
            abi::SYS_SPLICE => Some(notification.args[0]),
            _ => None,
        };
        if from.is_some_and(|fd| self.descriptors.look(fd as i32).is_some()) {
            self.go_home_for(t, notification, WHY)?;
            return Ok(true);
        }
        let memory = self.memory(t);
        let read = Read::of(notification, &memory);
        let Some(read) = read.filter(|read| self.descriptors.look(read.fd).is_some()) else {
            return Ok(false);
        };
        let result = self.read_look(t, &read, &memory)?;
        self.take_queued_signals(t)?;
        if self.descriptors.look(read.fd).is_some_and(Look::is_begun) {
            // Most read on at once.
            self.begin_step(t);
        }
        self.complete(t, notification, result)?;
        Ok(true)
    }

    /// Whether a call reads on in what the guest was told here: it is answered here, too, if the guest is about to leave.
    pub fn reads_on(&self, notification: &Notification) -> bool {
        let look = self.descriptors.look(notification.args[0] as i32);
        notification.nr as u64 == abi::SYS_READ && look.is_some_and(Look::is_begun)
    }

    /// Whether a call begins to read what the guest is told of itself: memory that is still to come would be missing from that.
    pub fn begins_look(&self, t: usize, notification: &Notification) -> bool {
        self.descriptors.look(notification.args[0] as i32).is_some()
            && !self.reads_on(notification)
            && Read::of(notification, &self.memory(t)).is_some()
    }

    /// The result of a read.
    fn read_look(&mut self, t: usize, read: &Read, memory: &dyn GuestMemory) -> io::Result<i64> {
        let alone = self.descriptors.learnt(read.fd).alone;
        let known = self.descriptors.look(read.fd).filter(|_| alone);
        let at = match read.offset.or(known.and_then(|look| look.at)) {
            Some(at) => at,
            None => {
                let args = [read.fd as u64, 0, abi::SEEK_CUR, 0, 0, 0];
                let at = self.threads[t].deputy.raw_call(abi::SYS_LSEEK, args)?;
                match u64::try_from(at) {
                    Ok(at) => at,
                    Err(_) => return Ok(at),
                }
            }
        };
        let Some(look) = self.descriptors.look(read.fd).cloned() else {
            return Ok(-i64::from(abi::EBADF));
        };
        let text = match at > 0 && at == look.end {
            true => look.text.clone(),
            false => match self.told(t, read.fd, &look)? {
                Ok(text) => text,
                Err(errno) => return Ok(errno),
            },
        };
        let mut rest = text.get(at as usize..).unwrap_or_default();
        let mut given = 0;
        for &(to, len) in &read.parts {
            let (part, after) = rest.split_at(rest.len().min(len as usize));
            if memory.write(to, part).is_err() {
                if given == 0 {
                    return Ok(-i64::from(abi::EFAULT));
                }
                break;
            }
            given += part.len() as u64;
            rest = after;
        }
        let copies = self.descriptors.looks_mut();
        for copy in copies.filter(|copy| copy.id == look.id) {
            (copy.text, copy.end) = (text.clone(), at + given);
        }
        if read.offset.is_none() {
            // Whoever else reads on there may be told another text.
            let ends = !alone && given > 0 && at + given == text.len() as u64;
            let now = if ends { own_text::behind(at) } else { at };
            self.has_position(t, read.fd, now + given)?;
        }
        Ok(given as i64)
    }

    /// The guest goes home, or stays after all: where it has read of what it was told, it is to read on in what home tells, or here.
    pub fn place_looks(&mut self, t: usize, at_home: bool) -> io::Result<()> {
        let wrong = |look: &Look| look.is_read() && look.placed != at_home;
        let read = self.descriptors.looks().filter(|(_, look)| wrong(look));
        let read: Vec<(i32, Look)> = read.map(|(fd, look)| (fd, look.clone())).collect();
        for (fd, look) in read {
            let deputy = &mut self.threads[t].deputy;
            let now = deputy.raw_call(abi::SYS_LSEEK, [fd as u64, 0, abi::SEEK_CUR, 0, 0, 0])?;
            if at_home && now != look.end as i64 {
                continue;
            }
            let place = match at_home {
                true => own_text::same_place(
                    &look.text,
                    look.end,
                    &deputy.read_all(fd)?.unwrap_or_default(),
                ),
                false => look.end,
            };
            deputy.raw_call(abi::SYS_LSEEK, [fd as u64, place, abi::SEEK_SET, 0, 0, 0])?;
            if let Some(look) = self.descriptors.look_mut(fd) {
                look.placed = at_home;
            }
        }
        self.take_queued_signals(t)
    }

    /// The file's position has changed: home is told at once if others may look at it, otherwise before anything else is asked there.
    fn has_position(&mut self, t: usize, fd: i32, at: u64) -> io::Result<()> {
        self.looks.unsaved = Some((fd, at));
        let alone = self.descriptors.learnt(fd).alone;
        match self.descriptors.look_mut(fd) {
            Some(look) if alone => {
                look.at = Some(at);
                Ok(())
            }
            _ => self.save_position(t),
        }
    }

    /// Has home know the position that the program's last read has left.
    pub fn save_position(&mut self, t: usize) -> io::Result<()> {
        let Some((fd, at)) = self.looks.unsaved.take() else {
            return Ok(());
        };
        let args = [fd as u64, at, abi::SEEK_SET, 0, 0, 0];
        self.threads[t].deputy.raw_call(abi::SYS_LSEEK, args)?;
        self.take_queued_signals(t)
    }

    /// A call begins: home is to be as the program knows it, unless that reads on, or closes the file.
    pub fn position_before(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let Some((fd, _)) = self.looks.unsaved else {
            return Ok(());
        };
        let same = notification.args[0] as i32 == fd;
        match notification.nr as u64 {
            abi::SYS_READ if same => Ok(()),
            abi::SYS_CLOSE if same => {
                self.looks.unsaved = None;
                Ok(())
            }
            _ => {
                if let Some(look) = self.descriptors.look_mut(fd) {
                    // It may be about to change.
                    look.at = None;
                }
                self.save_position(t)
            }
        }
    }

    /// A call has succeeded. If it has opened a file in which the guest reads of itself, that is noted; whether it must go home for it.
    pub fn has_opened(&mut self, t: usize, call: &Call, result: i64) -> io::Result<bool> {
        let (nr, args) = (call.notification.nr as u64, call.notification.args);
        let fd = result as i32;
        let (path, flags) = match nr {
            abi::SYS_OPEN => (args[0], args[1]),
            abi::SYS_OPENAT => (args[1], args[2]),
            abi::SYS_OPENAT2 => {
                let mut flags = [0; 8];
                let _ = self.memory(t).read(args[2], &mut flags);
                (args[1], u64::from_le_bytes(flags))
            }
            _ => return Ok(false),
        };
        let Ok(path) = self.memory(t).read_cstr(path, LONGEST) else {
            return Ok(false);
        };
        let listed = own_files::descriptor_in(&path);
        let path = String::from_utf8_lossy(path.strip_suffix(&[0]).unwrap_or(&path));
        let again = listed.is_some_and(|fd| self.descriptors.look(fd).is_some());
        let named = File::named(&path).is_some() || own_files::is_named_for_home(&path);
        if flags & O_PATH != 0 || !named && !again {
            return Ok(false);
        }
        let pid = self.home_pid();
        if let Some(file) = File::of(&path, pid) {
            // Whoever opens it need not be who reads it, or be there.
            let own = format!("/proc/{pid}/task/{}/", self.threads[t].home_tid);
            let path = path.replace("/proc/thread-self/", &own);
            self.add_look(fd, Look::new(&path, file));
            return Ok(false);
        }
        if path.starts_with("/proc/") && !again {
            return Ok(false);
        }
        // By another way: home knows what it is.
        let path = self.threads[t].deputy.file_behind(fd)?;
        self.take_queued_signals(t)?;
        if let Some(file) = File::of(&path, pid) {
            self.add_look(fd, Look::new(&path, file));
        }
        Ok(own_files::is_for_home(&path, pid))
    }

    /// Gives the guest the result of a call after which it must go home.
    pub fn complete_and_go_home(&mut self, t: usize, call: &Call, result: i64) -> io::Result<()> {
        self.comes_back(WHY);
        self.journey.stops(Order::HOME);
        self.complete(t, &call.notification, result)?;
        self.stop_all(Some(t))
    }
}
