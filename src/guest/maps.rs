//! Files mapped into the guest.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use crate::guest::contents::cache_key;
use crate::guest::files::{FileFacts, Given, is_list_of_charsets, is_tied};
use crate::guest::process::Guest;
use crate::guest::thread::{Phase, Thread};
use crate::image::calls::Calls;
use crate::image::fetch::Part;
use crate::image::{Area, FileArea, areas, layout};
use crate::sys::abi::{self, ENOMEM};
use crate::sys::backing::Backing;
use crate::sys::inject::Injector;
use crate::sys::procfs;
use crate::sys::ptrace::Stopped;
use crate::sys::seccomp::Notification;
use crate::wire::channel::{BIG, BIG_AREAS, BIG_SIZE, STUB_SIZE, THREADS};
use crate::wire::control::HomeFile;
use crate::wire::ctl::FromHost;

const PAGE: u64 = 4096;
/// Contents are fetched in parts of this size.
const PART: u64 = 1 << 20;

/// Where the larger staging area of the thread with this stub is.
fn big_area(first: u64, stub: u64) -> Option<u64> {
    let at = if stub == first {
        0
    } else {
        (stub - first - THREADS) / STUB_SIZE + 1
    };
    (at < BIG_AREAS).then(|| first + BIG + at * BIG_SIZE)
}

/// What stands here for a file that is being mapped.
struct Copy {
    backing: Backing,
    /// Its descriptor in the guest.
    there: i32,
    /// Whether it is mapped private or shared.
    kind: u64,
    file: HomeFile,
    /// It has all contents already.
    whole: bool,
}

impl Guest {
    /// `mmap` of a file: the deputy maps it too, at the same address, and the contents come from there.
    pub fn map_file(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let [_, len, prot, flags, fd, offset] = notification.args;
        if self.meta.program.code_is_fixed && prot & abi::PROT_EXEC != 0 {
            // It is mapped in steps here, which would add code.
            return self.go_home_for(t, notification, "maps executable memory under PR_SET_MDWE");
        }
        let facts = match self.facts_to_map(t, fd)? {
            Ok(facts) => facts,
            Err(errno) => return self.complete(t, notification, errno),
        };
        if !facts.regular {
            return self.go_home_for(t, notification, "maps a device");
        }
        if len == 0 || offset % PAGE != 0 {
            return self.complete(t, notification, -i64::from(abi::EINVAL));
        }
        if flags & abi::MAP_SHARED != 0 {
            let path = self.threads[t].deputy.file_behind(fd as i32)?;
            self.take_queued_signals(t)?;
            self.files.has_tied |= is_tied(&path, true);
            if prot & abi::PROT_WRITE != 0 {
                return match areas::is_for_monitors(&path) {
                    true => self.map_regular(t, notification, &facts, Some(path)),
                    false => self.go_home_for(t, notification, "writable shared mapping of a file"),
                };
            }
            if is_list_of_charsets(&path) {
                return self.map_regular(t, notification, &facts, None);
            }
            let (pid, tid) = (self.home_pid(), self.threads[t].home_tid);
            self.threads[t].enter(Phase::Asking(*notification));
            self.tell(&FromHost::View {
                pid,
                tid,
                fd: fd as i32,
            });
            return Ok(());
        }
        self.map_regular(t, notification, &facts, None)
    }

    /// The warden says whether a file may be mapped shared: nobody writes it, and whoever wants to waits for this guest.
    pub fn view_answered(&mut self, home_tid: i32, lent: bool) -> io::Result<()> {
        let asked = |thread: &Thread| match *thread.phase() {
            Phase::Asking(notification) if thread.home_tid == home_tid => Some(notification),
            _ => None,
        };
        let mut threads = self.threads.iter().enumerate();
        let Some((t, notification)) = threads.find_map(|(t, thread)| Some((t, asked(thread)?)))
        else {
            return Ok(());
        };
        if !lent {
            return self.go_home_for(
                t,
                &notification,
                "shared mapping of a file that may be written",
            );
        }
        match self.file_facts(t, notification.args[4])? {
            Ok(facts) => self.map_regular(t, &notification, &facts, None),
            Err(errno) => self.complete(t, &notification, errno),
        }
    }

    /// Nobody can say it: it is so at home in any case.
    pub fn views_unanswered(&mut self) -> io::Result<()> {
        let asking = |thread: &&Thread| matches!(thread.phase(), Phase::Asking(_));
        match self
            .threads
            .iter()
            .find(asking)
            .map(|thread| thread.home_tid)
        {
            Some(tid) => self.view_answered(tid, false),
            None => Ok(()),
        }
    }

    /// `counters`: the name of a file that only monitors look at. The guest has a copy of it, and its home the file itself.
    fn map_regular(
        &mut self,
        t: usize,
        notification: &Notification,
        facts: &FileFacts,
        counters: Option<String>,
    ) -> io::Result<()> {
        if self.comes_home_live() {
            // It is mapped at home as well, where memory is being written.
            return self.go_home_for(t, notification, "maps a file while migrating home");
        }
        let (file, fd) = (facts.at(self.meta.seat.home.node), notification.args[4]);
        let file = cache_key(&mut self.threads[t].deputy, fd, file)?;
        let changed = file.changed;
        let facts = &FileFacts { changed, ..*facts };
        let end = facts.mapped(&notification.args).1;
        let is_given = |given: &Given| (given.fd, &given.file) == (fd, &file) && end <= given.len;
        if self.is_plain_mapping(notification) && self.files.given.as_ref().is_some_and(is_given) {
            return self.map_given(t, notification, (facts, &file));
        }
        let kept = match notification.args[3] & abi::MAP_SHARED {
            0 => self.from_shelf(&file, end)?,
            _ => None,
        };
        let whole = kept.is_some();
        let backing = kept.map_or_else(Backing::new, Ok)?;
        if whole && self.is_plain_mapping(notification) {
            self.machine
                .give(notification.id, backing.as_fd(), fd as i32)?;
            self.knows_file(&backing, facts, None)?;
            let len = backing.size();
            // A private file may take its place.
            let given = Given { fd, file, len };
            self.files.given = Some(given.clone()).filter(|_| !self.private.are_there);
            return self.map_given(t, notification, (facts, &given.file));
        }
        let there =
            self.machine
                .listener
                .add_fd(notification.id, backing.as_fd(), None, true, false)?;
        if !self.take_out(t, notification)? {
            return Ok(());
        }
        let kind = match notification.args[3] & abi::MAP_SHARED {
            0 => abi::MAP_PRIVATE,
            _ if counters.is_some() => abi::MAP_PRIVATE,
            _ => abi::MAP_SHARED,
        };
        let mut copy = Copy {
            backing,
            there,
            kind,
            file,
            whole,
        };
        let result = self.map_here(t, notification.args, facts, &mut copy)?;
        self.inject(t, abi::SYS_CLOSE, [there as u64, 0, 0, 0, 0, 0])?;
        if result > 0 {
            self.knows_file(&copy.backing, facts, counters)?;
            self.files.last = Some((fd, self.threads[t].deputy.requests, *facts));
        }
        self.go_on_with(t, result)
    }

    /// Whether the guest's kernel can make this `mmap` as it is, if it has the file.
    fn is_plain_mapping(&self, notification: &Notification) -> bool {
        const UNUSUAL: u64 = abi::MAP_SHARED | abi::MAP_FIXED_NOREPLACE;
        let [_, _, prot, flags, ..] = notification.args;
        flags & UNUSUAL == 0 && prot & abi::PROT_READ != 0 && self.threads.len() == 1
    }

    /// Maps a file of which all is here: by a descriptor of the same number as home's, which stays open. The guest's kernel makes the call itself; where that
    /// chooses the place, it does so by injection, and home follows.
    fn map_given(
        &mut self,
        t: usize,
        notification: &Notification,
        (facts, file): (&FileFacts, &HomeFile),
    ) -> io::Result<()> {
        let [addr, len, prot, flags, fd, offset] = notification.args;
        self.put_back(t)?;
        let fixed = flags & abi::MAP_FIXED != 0;
        let mut args = [addr, len, prot, flags | abi::MAP_FIXED, fd, offset];
        if !fixed {
            if !self.take_out(t, notification)? {
                return Ok(());
            }
            match self.inject(t, abi::SYS_MMAP, notification.args) {
                Ok(at) => args[0] = at,
                Err(error) => {
                    let errno = error.raw_os_error().unwrap_or(ENOMEM);
                    return self.go_on_with(t, -i64::from(errno));
                }
            }
        }
        let home = self.map_at_home(t, args, file)?;
        if home >= 0
            && let Some(fetched) = &self.missing
        {
            let end = (args[0] + len).next_multiple_of(PAGE);
            fetched.parts().replaced(args[0], end);
        }
        self.files.last = Some((fd, self.threads[t].deputy.requests, *facts));
        match (fixed, home < 0) {
            (true, false) => self.let_through(t, notification)?,
            (true, true) => self.complete(t, notification, home)?,
            (false, false) => self.go_on_with(t, args[0] as i64)?,
            (false, true) => {
                self.inject(t, abi::SYS_MUNMAP, [args[0], len, 0, 0, 0, 0])?;
                self.go_on_with(t, home)?;
            }
        }
        self.take_queued_signals(t)
    }

    /// Has home follow. Nobody waits for what it has done before.
    fn map_at_home(&mut self, t: usize, args: [u64; 6], file: &HomeFile) -> io::Result<i64> {
        self.maps_on_the_way(t, args[0], args[1])?;
        let (deputy, prot) = (&mut self.threads[t].deputy, args[2]);
        if self.machine.shelf.is_mapped(file, prot) {
            return deputy.call_later(abi::SYS_MMAP, args).map(|()| 0);
        }
        let home = deputy.raw_call(abi::SYS_MMAP, args)?;
        if home >= 0 {
            self.machine.shelf.has_mapped(file, prot);
        }
        Ok(home)
    }

    /// What a part of a copy of a file stands for. `counters`: the name of a file that only monitors look at.
    fn knows_file(
        &mut self,
        backing: &Backing,
        facts: &FileFacts,
        counters: Option<String>,
    ) -> io::Result<()> {
        // What the file has become since is in another copy.
        let path = counters.unwrap_or_else(|| format!("{:?}", facts.changed));
        let (dev, inode) = (facts.dev, facts.inode);
        let file = FileArea {
            path,
            offset: 0,
            dev,
            inode,
        };
        self.files.files.insert(backing.inode()?, file);
        Ok(())
    }

    /// As [`Guest::file_facts`], for a program that maps one part of a file after the other.
    fn facts_to_map(&mut self, t: usize, fd: u64) -> io::Result<Result<FileFacts, i64>> {
        let requests = self.threads[t].deputy.requests;
        match self.files.last {
            Some((last, at, facts)) if (last, at) == (fd, requests) => Ok(Ok(facts)),
            _ => self.file_facts(t, fd),
        }
    }

    /// Maps the range at home, and the copy here. The result of the call, or `-errno`.
    fn map_here(
        &mut self,
        t: usize,
        args: [u64; 6],
        facts: &FileFacts,
        copy: &mut Copy,
    ) -> io::Result<i64> {
        let [addr, len, prot, flags, fd, offset] = args;
        let fixed = flags & abi::MAP_FIXED != 0;
        let at = match self.find_place(t, addr, len, flags) {
            Ok(at) => at,
            Err(error) => return Ok(-i64::from(error.raw_os_error().unwrap_or(ENOMEM))),
        };
        self.put_back(t)?;
        self.maps_on_the_way(t, at, len)?;
        let home_flags = flags & !abi::MAP_FIXED_NOREPLACE | abi::MAP_FIXED;
        let readable = prot | abi::PROT_READ;
        let home = self.threads[t]
            .deputy
            .raw_call(abi::SYS_MMAP, [at, len, readable, home_flags, fd, offset])?;
        if home < 0 {
            if !fixed {
                self.inject(t, abi::SYS_MUNMAP, [at, len, 0, 0, 0, 0])?;
            }
            return Ok(home);
        }
        let own = flags & abi::MAP_SHARED == 0;
        let missing = own
            && !copy.whole
            && self.may_be_fetched(len)?
            && !(offset == 0 && self.is_for_shelf(t, (fd, &copy.file), at)?);
        let (from, to) = facts.mapped(&args);
        if missing {
            copy.backing.extend(to)?;
        } else if !copy.whole {
            self.fill(t, &mut copy.backing, (at, from), to - from)?;
        }
        if prot & abi::PROT_READ == 0 {
            self.threads[t]
                .deputy
                .raw_call(abi::SYS_MPROTECT, [at, len, prot, 0, 0, 0])?;
        }
        if !copy.whole {
            copy.backing.seal(missing)?;
        }
        if own && !copy.whole && !missing && from == 0 {
            self.to_shelf(t, (fd, &copy.file), &copy.backing)?;
        }
        let flags = copy.kind | abi::MAP_FIXED | abi::MAP_NORESERVE;
        // Other threads must not find holes that are not held back yet.
        let first = if missing { 0 } else { prot };
        let args = [at, len, first, flags, copy.there as u64, offset];
        self.inject(t, abi::SYS_MMAP, args)?;
        if let Some(fetched) = &self.missing {
            let (start, end) = (at, (at + len).next_multiple_of(PAGE));
            fetched.parts().replaced(start, end);
            if missing {
                let file = Arc::new(copy.backing.file()?);
                fetched.add(Part {
                    start,
                    end,
                    offset,
                    file,
                })?;
                self.inject(t, abi::SYS_MPROTECT, [at, len, prot, 0, 0, 0])?;
            }
        }
        Ok(at as i64)
    }

    /// Whether contents of a file that is being mapped can come when they are needed.
    fn may_be_fetched(&self, len: u64) -> io::Result<bool> {
        if self.missing.is_none() {
            return Ok(false);
        }
        let areas = areas::areas(self.guest())?;
        let files = areas.iter().filter(|area| area.file.is_some());
        Ok(layout::may_be_fetched(len, files.map(Area::len).sum()))
    }

    /// Where a mapping goes: where the program says, or where its kernel here finds room, which is taken at once.
    fn find_place(&mut self, t: usize, addr: u64, len: u64, flags: u64) -> io::Result<u64> {
        if flags & abi::MAP_FIXED != 0 {
            return Ok(addr);
        }
        let kept = abi::MAP_FIXED_NOREPLACE | abi::MAP_32BIT;
        let reserve = flags & kept | abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
        let none = [addr, len, abi::PROT_NONE, reserve, u64::MAX, 0];
        self.inject(t, abi::SYS_MMAP, none)
    }

    /// Copies contents from where the deputy has mapped them, up to the end of the file.
    fn fill(
        &mut self,
        t: usize,
        backing: &mut Backing,
        (at, offset): (u64, u64),
        len: u64,
    ) -> io::Result<()> {
        let mut done = 0;
        while done < len {
            let part = PART.min(len - done);
            let bytes = self.threads[t].deputy.read_memory(at + done, part)?;
            if bytes.is_empty() {
                break;
            }
            backing.write(offset + done, &bytes)?;
            done += bytes.len() as u64;
        }
        Ok(())
    }

    /// Whether the guest maps a file anywhere in a range.
    pub fn maps_file(&self, start: u64, len: u64) -> io::Result<bool> {
        let end = start.saturating_add(len);
        Ok(procfs::file_mapping(self.guest(), start)?.is_some_and(|next| next < end))
    }

    /// Whether a call takes common memory out of the guest that is open at home, where it would be missed.
    pub fn loses_held(&self, notification: &Notification) -> io::Result<bool> {
        let [start, len, _, flags, ..] = notification.args;
        let maps = notification.nr as u64 == abi::SYS_MMAP;
        let unmaps = !maps || flags & abi::MAP_FIXED != 0;
        Ok(unmaps && !self.descriptors.common.is_empty() && self.maps_file(start, len)?)
    }

    /// `mremap`: what maps a file moves, grows and shrinks at home.
    pub fn remap(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let [start, len, ..] = notification.args;
        let [_, _, new_len, flags, new, _] = notification.args;
        let over = flags & abi::MREMAP_FIXED != 0 && !self.descriptors.common.is_empty();
        if self.maps_file(start, len.max(1))? || (over && self.maps_file(new, new_len)?) {
            return self.go_home_for(t, notification, "remaps a mapped file");
        }
        if start.is_multiple_of(PAGE) && len > 0 {
            let end = start
                .checked_add(len)
                .and_then(|end| end.checked_next_multiple_of(PAGE));
            if let Some(end) = end {
                self.unwatch(start, end)?;
            }
        }
        self.let_through(t, notification)
    }

    /// A call injected into the stopped guest, of those that its filter allows its host ([`filter::program`](crate::guest::filter::program)).
    pub fn inject(&mut self, t: usize, nr: u64, args: [u64; 6]) -> io::Result<u64> {
        let gadget = crate::image::restore::gadget(self.meta.program.stub);
        let mut injector = Injector::new(Stopped::known(self.threads[t].tid), gadget)?;
        injector.call(nr, args)
    }

    /// A larger staging area at home, at least `len` bytes. The page behind it cannot be used.
    pub fn grow_big(&mut self, t: usize, len: u64) -> io::Result<Result<(), i64>> {
        let len = len.div_ceil(PAGE) * PAGE;
        // The stub stands where nothing is mapped for a long way, so no mapping of the guest collides with this one.
        let own = big_area(self.meta.program.stub, self.threads[t].deputy.base);
        let own = own.filter(|_| len < BIG_SIZE);
        let thread = &mut self.threads[t];
        // What the kernel still reads stays there for it.
        thread.lent = false;
        let before = thread.big.take().filter(|(addr, _)| own != Some(*addr));
        let before = before.map(|(addr, old)| (addr, old + PAGE));
        let deputy = &mut thread.deputy;
        // Another host may have left a larger one there.
        let there = own.map(|place| (place, BIG_SIZE));
        for (addr, old) in before.into_iter().chain(there) {
            deputy.raw_call(abi::SYS_MUNMAP, [addr, old, 0, 0, 0, 0])?;
        }
        let read_write = abi::PROT_READ | abi::PROT_WRITE;
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
        let (place, whole, flags) = match own {
            Some(place) => (place, len, flags | abi::MAP_FIXED),
            None => (0, len + PAGE, flags),
        };
        let args = [place, whole, read_write, flags, u64::MAX, 0];
        let addr = deputy.raw_call(abi::SYS_MMAP, args)?;
        if addr < 0 {
            return Ok(Err(addr));
        }
        if whole > len {
            deputy.call(abi::SYS_MPROTECT, [addr as u64 + len, PAGE, 0, 0, 0, 0])?;
        }
        self.threads[t].big = Some((addr as u64, len));
        Ok(Ok(()))
    }
}
