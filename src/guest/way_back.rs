//! The way back of a guest that is to survive its node (`mosrun --survive`). Home has the process as it was when it left, and has it go on from there if the
//! guest's node dies, as long as nobody else can have seen what it did since. What it changes at home meanwhile is put back by a list of calls there.

use std::io;

use crate::guest::files::FileFacts;
use crate::guest::process::Guest;
use crate::image::areas::TASK_END;
use crate::image::calls::Calls;
use crate::image::ranges;
use crate::image::way_back::WayBack;
use crate::migrate::deputy::listed::Given;
use crate::sys::mem::word32;
use crate::sys::seccomp::Notification;
use crate::sys::{abi, procfs, socket, stub};
use crate::syscall::GuestMemory;
use crate::syscall::traces::{self, Trace};
use crate::wire::channel::{LISTED_LEN, UNDO_LEN, UNDO_LIST};
use crate::wire::ctl::FromHost;

/// Entries that the list has room for; behind them is its end.
const MOST: u64 = UNDO_LEN / LISTED_LEN as u64 - 1;
/// Home keeps 32, and a few may come before the next call.
const MOST_SIGNALS: u32 = 24;
const LONGEST_PATH: usize = 4096;
const AT_FDCWD: u64 = abi::AT_FDCWD as u64;

impl Guest {
    /// A call is about to be made: the way back ends if others can learn of it.
    pub fn keep_way_back(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let Some(way_back) = &self.meta.journey.way_back else {
            return Ok(());
        };
        if way_back.signals > MOST_SIGNALS {
            return self.has_no_way_back(t, Some("it received too many signals"));
        }
        let (nr, args) = (notification.nr as u64, &notification.args);
        let is_kept = match traces::trace(nr, args) {
            Trace::Nothing => true,
            Trace::Position(fd) => self.notes_position(t, fd)?,
            Trace::Descriptor(at) => self.opens_plainly(t, args, at)?,
            Trace::Closed(fd) => way_back.opened.contains(&fd),
            Trace::End => return self.has_no_way_back(t, None),
            Trace::Seen => false,
        };
        match is_kept {
            true => Ok(()),
            false => self.has_no_way_back(t, Some(&traces::told(nr, args))),
        }
    }

    pub fn has_way_back(&self) -> bool {
        self.meta.journey.way_back.is_some()
    }

    /// Who has the guest go on at home must not do so while it runs here: a link that is cut ends here first.
    pub fn hears_sooner(&self) -> io::Result<()> {
        let mut channels = self.threads.iter().map(|thread| thread.deputy.end());
        channels.try_for_each(|channel| socket::end_sooner(&channel))
    }

    /// There is no way back to the state at departure from now on; `why`, for who is told of the process's end.
    pub fn has_no_way_back(&mut self, t: usize, why: Option<&str>) -> io::Result<()> {
        let Some(way_back) = self.meta.journey.way_back.take() else {
            // Nobody counted on it.
            return self.threads[t].deputy.commit();
        };
        let pid = self.home_pid();
        log::info!(
            "process {pid} can no longer be rolled back: {}",
            why.unwrap_or("it is exiting")
        );
        if let Some(why) = why {
            self.tells_when_lost(t, why)?;
        }
        let deputy = &mut self.threads[t].deputy;
        deputy.commit()?;
        if way_back.listed > 0 {
            let place = self.meta.program.stub + UNDO_LIST;
            deputy.call(abi::SYS_MUNMAP, [place, UNDO_LEN, 0, 0, 0, 0])?;
        }
        let mut channels = self.threads.iter().map(|thread| thread.deputy.end());
        channels.try_for_each(|channel| socket::tune_tcp(&channel))?;
        self.take_queued_signals(t)?;
        let why = why.unwrap_or_default().to_owned();
        let bytes = procfs::status(self.guest()).map_or(0, |status| status.vm_rss_bytes);
        self.tell(&FromHost::Seen { pid, why, bytes });
        Ok(())
    }

    /// Adds to what its home says if it is lost.
    fn tells_when_lost(&mut self, t: usize, why: &str) -> io::Result<()> {
        let (at, most) = stub::LOST;
        let base = self.meta.program.stub;
        let deputy = &mut self.threads[t].deputy;
        let len = word32(&deputy.read_memory(base + stub::LOST_LEN, 4)?, 0);
        let mut text = deputy.read_memory(base + at, u64::from(len).min(most as u64))?;
        let why = format!("It cannot resume at home: {why}\n");
        text.extend_from_slice(why.as_bytes());
        text.truncate(most);
        deputy.write_memory(base + at, &text)?;
        deputy.write_memory(base + stub::LOST_LEN, &(text.len() as u32).to_le_bytes())
    }

    /// Another call has been answered, which may have opened something that is closed on the way back.
    pub fn has_opened_on_the_way(&mut self, t: usize, fd: i32) -> io::Result<()> {
        match &mut self.meta.journey.way_back {
            Some(way_back) if !way_back.opened.contains(&fd) => way_back.opened.push(fd),
            _ => return Ok(()),
        }
        match self.puts_back(t, (abi::SYS_CLOSE, [fd as u64, 0, 0, 0, 0, 0]))? {
            true => Ok(()),
            false => self.has_no_way_back(t, Some("too many open files")),
        }
    }

    /// Home is about to map a file. That can be put back only where it has nothing.
    pub fn maps_on_the_way(&mut self, t: usize, start: u64, len: u64) -> io::Result<()> {
        if !self.has_way_back() {
            return Ok(());
        }
        let end = start.saturating_add(len).min(TASK_END);
        let whole = [(start, end.next_multiple_of(abi::PAGE).max(start))];
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_FIXED_NOREPLACE;
        for (start, end) in ranges::minus(&whole, &self.files.fresh) {
            let args = [start, end - start, abi::PROT_NONE, flags, u64::MAX, 0];
            if self.threads[t].deputy.raw_call(abi::SYS_MMAP, args)? < 0 {
                return self.has_no_way_back(t, Some("it mapped a file over existing memory"));
            }
            if !self.puts_back(t, (abi::SYS_MUNMAP, args))? {
                return self.has_no_way_back(t, Some("it mapped too many files"));
            }
            self.files.fresh = ranges::union(&self.files.fresh, &[(start, end)]);
        }
        Ok(())
    }

    /// Sees to it that the position of an open file can be put back. False: it has none, or others have it, too.
    fn notes_position(&mut self, t: usize, fd: i32) -> io::Result<bool> {
        let is_noted =
            |way_back: &WayBack| way_back.opened.contains(&fd) || way_back.positions.contains(&fd);
        if self.meta.journey.way_back.as_ref().is_some_and(is_noted) {
            return Ok(true);
        }
        let facts = self.file_facts(t, fd as u64)?;
        let deputy = &mut self.threads[t].deputy;
        if !facts.is_ok_and(|facts| facts.is_plain()) || !deputy.has_alone(fd)? {
            return Ok(false);
        }
        let at = deputy.raw_call(abi::SYS_LSEEK, [fd as u64, 0, abi::SEEK_CUR, 0, 0, 0])?;
        self.take_queued_signals(t)?;
        let (Ok(at), Some(way_back)) = (u64::try_from(at), &mut self.meta.journey.way_back) else {
            return Ok(false);
        };
        way_back.positions.push(fd);
        self.puts_back(t, (abi::SYS_LSEEK, [fd as u64, at, 0, 0, 0, 0]))
    }

    /// Whether an open gives nothing but a descriptor: that of a pipe or a device can do more, and so can the names by which home is asked.
    fn opens_plainly(&mut self, t: usize, args: &[u64; 6], at: usize) -> io::Result<bool> {
        let Ok(path) = self.memory(t).read_cstr(args[at], LONGEST_PATH) else {
            // It fails.
            return Ok(true);
        };
        let directory = if at == 0 { AT_FDCWD } else { args[0] };
        let none = Given::Word(0);
        let room = Given::Room(FileFacts::STAT);
        let line = (
            abi::SYS_NEWFSTATAT,
            [
                Given::Word(directory),
                Given::Text(&path),
                room,
                none,
                none,
                none,
            ],
        );
        let done = self.threads[t].deputy.list(&[line])?;
        self.take_queued_signals(t)?;
        // What is not there is not opened, unless it is a name by which home is asked.
        let asks = path.starts_with(b"/proc/");
        let is_plain = |(found, stat): &(i64, Vec<u8>)| match *found < 0 {
            true => !asks,
            false => FileFacts::of(stat).is_plain(),
        };
        Ok(done.first().is_some_and(is_plain))
    }

    /// Adds a call to the list that leads back. False: there is no room for it.
    fn puts_back(&mut self, t: usize, (nr, args): (u64, [u64; 6])) -> io::Result<bool> {
        let base = self.meta.program.stub;
        let place = base + UNDO_LIST;
        let Some(way_back) = self
            .meta
            .journey
            .way_back
            .as_mut()
            .filter(|one| one.listed < MOST)
        else {
            return Ok(false);
        };
        let deputy = &mut self.threads[t].deputy;
        if way_back.listed == 0 {
            let prot = abi::PROT_READ | abi::PROT_WRITE;
            let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_FIXED;
            deputy.call(abi::SYS_MMAP, [place, UNDO_LEN, prot, flags, u64::MAX, 0])?;
            // Whatever is not written yet is its end.
            deputy.write_memory(place, &[0xff; UNDO_LEN as usize])?;
            deputy.write_memory(base + stub::UNDO, &place.to_le_bytes())?;
        }
        // The list is right at any time: the number of the call, in the place of the end, comes last.
        let at = place + way_back.listed * LISTED_LEN as u64;
        deputy.write_memory(at + 8, &args.map(u64::to_le_bytes).concat())?;
        deputy.write_memory(at, &nr.to_le_bytes())?;
        way_back.listed += 1;
        Ok(true)
    }
}
