//! Reads of files by the guest: from what was read ahead, or at home, which then reads more if that is likely to be wanted.

use std::io;
use std::time::Instant;

use crate::config::Optimization;
use crate::guest::process::Guest;
use crate::guest::readahead::{FEWEST, PATIENCE, Read, Streak, Window};
use crate::guest::thread::Call;
use crate::sys::abi;
use crate::sys::seccomp::Notification;
use crate::syscall::GuestMemory;

/// After so many the warden is asked whether the file is the process's alone: it has to look at all processes.
const LONG: u32 = 32;

/// What becomes of a call of the guest.
pub enum Ahead {
    /// It has its answer.
    Answered,
    /// It is to be made, and to read so many bytes more than it asks for.
    More(u64),
}

impl Guest {
    /// Answers a read with what was read ahead. Any other call finds home as it would be if nothing had been.
    pub fn read_ahead(&mut self, t: usize, notification: &Notification) -> io::Result<Ahead> {
        let read = Read::of(notification);
        if let Some(read) = &read
            && let Some(bytes) = self.serve_read(t, read)
        {
            self.notes_beginning(read, bytes as u64);
            self.complete(t, notification, bytes as i64)?;
            return Ok(Ahead::Answered);
        }
        self.give_back_window(t)?;
        self.doubt_descriptors(notification);
        match read {
            Some(read) => self.begin_read(t, read).map(Ahead::More),
            None => Ok(Ahead::More(0)),
        }
    }

    /// Gives the guest what it reads from the window; how many bytes.
    fn serve_read(&mut self, t: usize, read: &Read) -> Option<usize> {
        let [thread] = &self.threads[..] else {
            return None;
        };
        if !thread.pending.is_empty() {
            return None;
        }
        if let Some(data) = self.readahead.serves_again(read, thread.deputy.requests) {
            return self
                .memory(t)
                .write(read.to, data)
                .ok()
                .map(|()| data.len());
        }
        let part = self.readahead.serves(read, thread.deputy.requests)?;
        let window = self.readahead.window.as_ref()?;
        let data = window.answer.get(part.clone())?;
        self.memory(t).write(read.to, data).ok()?;
        self.readahead.served(*read, part.len());
        Some(part.len())
    }

    /// How many bytes more than it asks for this read is to take along.
    fn begin_read(&mut self, t: usize, read: Read) -> io::Result<u64> {
        let requests = self.threads[t].deputy.requests;
        let goes_on = |run: &Streak| run.requests == requests && read.follows(&run.last);
        if !self.readahead.run.as_ref().is_some_and(goes_on) {
            self.readahead.run = Some(Streak::new(read, requests));
            return Ok(0);
        }
        let more = self.readahead.more(&read);
        if more == 0
            || !Optimization::Readahead.is_enabled()
            || self.threads.len() > 1
            || !self.is_fit(t, &read)?
        {
            return Ok(0);
        }
        Ok(more)
    }

    /// Whether the file may be read ahead. Some that only look like files, as those in `/proc`, give something else each time: they have no
    /// blocks.
    fn is_fit(&mut self, t: usize, read: &Read) -> io::Result<bool> {
        let fd = read.fd as i32;
        let learnt = self.descriptors.learnt(fd);
        let alone = read.nr == abi::SYS_PREAD64 || learnt.alone;
        let long = self
            .readahead
            .run
            .as_ref()
            .is_some_and(|run| run.reads >= LONG);
        if learnt.can_read_ahead == Some(false) || !alone && (self.descriptors.has_sent() || !long)
        {
            return Ok(false);
        }
        if alone && learnt.can_read_ahead == Some(true) {
            return Ok(true);
        }
        let fit =
            self.is_stored_file(t, read.fd)? && (alone || self.threads[t].deputy.has_alone(fd)?);
        let learnt = self.descriptors.learn(fd);
        learnt.can_read_ahead = Some(fit);
        learnt.alone |= fit && !alone;
        self.take_queued_signals(t)?;
        Ok(fit)
    }

    /// A call has its answer, of which the guest has been given what it asked for. `value` is home's, `given` the guest's; the result is what
    /// the program is told.
    pub fn has_read(&mut self, t: usize, call: &Call, value: i64, given: i64) -> i64 {
        let Some(read) = Read::of(&call.notification) else {
            return given;
        };
        self.notes_beginning(&read, given.max(0) as u64);
        let request = &call.forward.request;
        let bytes = (value.max(0) as u64).min(request.out_max);
        if bytes > read.len {
            let begin = request.out_fixed as usize;
            let rest = begin + read.len as usize..begin + bytes as usize;
            self.readahead.window = Some(Window {
                read,
                answer: Vec::new(),
                whole: rest.len(),
                rest,
                ends: bytes < request.out_max,
                is_first: false,
                came: Instant::now(),
            });
        }
        if bytes < read.len || given < 0 {
            self.readahead.run = None;
        } else if let Some(run) = &mut self.readahead.run {
            run.last = read;
            run.reads += 1;
            run.requests = self.threads[t].deputy.requests;
            (run.since, run.served) = (call.issued, 1);
        }
        given.min(read.len as i64)
    }

    /// How much of a file the program wants first, others may want, too.
    fn notes_beginning(&mut self, read: &Read, bytes: u64) {
        if let Some(opened) = &mut self.opened
            && (opened.fd as u64, read.nr) == (read.fd, abi::SYS_READ)
        {
            opened.is_read(read.len, bytes);
        }
    }

    /// Throws away what is left of the window: the file's position at home is where the program has it, then.
    pub fn give_back_window(&mut self, t: usize) -> io::Result<()> {
        let Some(window) = self.readahead.window.take() else {
            return Ok(());
        };
        let left = window.rest.len();
        self.threads[t].deputy.reuse(window.answer);
        if left == 0 {
            if !window.is_first {
                self.readahead.patience = FEWEST;
            }
            return Ok(());
        }
        self.readahead.run = None;
        if left > window.whole / 2 && !window.is_first {
            self.readahead.patience = (self.readahead.patience * 2).min(PATIENCE);
        }
        if window.read.nr == abi::SYS_READ {
            let back = (left as i64).wrapping_neg() as u64;
            let args = [window.read.fd, back, abi::SEEK_CUR, 0, 0, 0];
            self.threads[t].deputy.call_later(abi::SYS_LSEEK, args)?;
        }
        Ok(())
    }
}
