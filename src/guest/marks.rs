//! What a guest has its kernel keep of its memory: that is done where it is, and at home when it is back.

use std::io;

use crate::guest::memory::Marked;
use crate::guest::process::Guest;
use crate::image::calls::Calls;
use crate::image::marks::{self, Mark, Marks};
use crate::image::{Area, Kind, Meta};
use crate::sys::seccomp::Notification;
use crate::sys::{abi, advice, cpu};
use crate::syscall;
use crate::wire::channel::BIG;

/// Why a call is made at home.
const UNKNOWN: &str = "uses a memory feature that the remote kernel lacks";

impl Marked {
    /// Of a guest that has come with this image.
    pub fn new(came: &Meta) -> Marked {
        let droppable = came
            .program
            .areas
            .iter()
            .any(|area| area.kind == Kind::Droppable);
        Marked {
            any: droppable || came.program.keys != 0 || !came.program.marks.is_empty(),
            locks: !came.program.locked.is_empty(),
            known: Vec::new(),
        }
    }

    /// What a child of the guest has of them: no memory is locked there.
    pub fn inherited(&self) -> Marked {
        Marked {
            any: self.any,
            locks: false,
            known: self.known.clone(),
        }
    }
}

impl Guest {
    /// `madvise`: what drops a process's own pages over a file shows the file again, of which only home has all.
    pub fn madvise(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let [start, len, kind, ..] = notification.args;
        if marks::concerns(kind) {
            return self.mark(t, notification, kind, advice::is_known(kind));
        }
        if !syscall::drops_contents(kind) {
            let refused = self.refused_at_home(t, (abi::SYS_MADVISE, kind))?;
            return match refused < 0 {
                true => self.complete(t, notification, refused),
                false => self.go_home_for(t, notification, "calls madvise on individual pages"),
            };
        }
        if self.maps_file(start, len)? {
            return self.go_home_for(t, notification, "discards its changes to a mapped file");
        }
        self.let_through(t, notification)
    }

    /// `mseal`.
    pub fn seal(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        self.mark(t, notification, 0, advice::seals())
    }

    /// `pkey_alloc` and `pkey_free`: home's kernel gives and takes the same key.
    pub fn protection_key(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let (nr, args) = (notification.nr as u64, notification.args);
        if nr == abi::SYS_PKEY_FREE {
            let freed = self.threads[t].deputy.raw_call(nr, args)?;
            if freed < 0 {
                return self.complete(t, notification, freed);
            }
            self.meta.program.keys &= !(1 << (args[0] & 15));
            return self.let_through(t, notification);
        }
        if !cpu::has_keys() {
            return self.go_home_for(t, notification, "allocates a memory protection key");
        }
        if !self.take_out(t, notification)? {
            return Ok(());
        }
        let result = match self.inject(t, nr, args) {
            Ok(key) if self.home_gives(t, key)? => {
                self.marked.any = true;
                self.meta.program.keys |= 1 << key;
                key as i64
            }
            Ok(key) => {
                self.inject(t, abi::SYS_PKEY_FREE, [key, 0, 0, 0, 0, 0])?;
                -i64::from(abi::ENOSPC)
            }
            Err(error) => -i64::from(error.raw_os_error().unwrap_or(abi::ENOSPC)),
        };
        self.go_on_with(t, result)
    }

    /// Has home's kernel give this key too. It gives the first that is free: those before it are given back.
    fn home_gives(&mut self, t: usize, key: u64) -> io::Result<bool> {
        let deputy = &mut self.threads[t].deputy;
        let mut others = Vec::new();
        let given = loop {
            match deputy.raw_call(abi::SYS_PKEY_ALLOC, [0; 6])? {
                given if given == key as i64 => break true,
                given if given < 0 => break false,
                given => others.push(given as u64),
            }
        };
        for other in others {
            deputy.raw_call(abi::SYS_PKEY_FREE, [other, 0, 0, 0, 0, 0])?;
        }
        Ok(given)
    }

    /// `mmap` of memory of the process's own, by flags that the filter does not let through.
    pub fn map_own(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        match notification.args[3] & abi::MAP_TYPE {
            abi::MAP_DROPPABLE => self.mark(t, notification, abi::MAP_DROPPABLE, advice::drops()),
            _ => self.let_through(t, notification),
        }
    }

    /// A call that leaves a mark, of this `kind`: the guest's kernel makes it, if it can (`here`), and if home's could.
    fn mark(
        &mut self,
        t: usize,
        notification: &Notification,
        kind: u64,
        here: bool,
    ) -> io::Result<()> {
        let call = (notification.nr as u64, kind);
        if !self.marked.known.contains(&call) {
            let refused = self.refused_at_home(t, call)?;
            if refused < 0 {
                return self.complete(t, notification, refused);
            }
            self.marked.known.push(call);
        }
        if !here {
            return self.go_home_for(t, notification, UNKNOWN);
        }
        self.marked.any = true;
        self.let_through(t, notification)
    }

    /// What home's kernel answers to such a call about no memory; negative if it does not know it.
    fn refused_at_home(&mut self, t: usize, (nr, kind): (u64, u64)) -> io::Result<i64> {
        const PAGE: u64 = 4096;
        let deputy = &mut self.threads[t].deputy;
        if nr != abi::SYS_MMAP {
            return deputy.raw_call(nr, [0, 0, kind, 0, 0, 0]);
        }
        // There is nothing for a long way.
        let place = self.meta.program.stub + BIG - PAGE;
        let flags = kind | abi::MAP_ANONYMOUS | abi::MAP_FIXED;
        let mapped = deputy.raw_call(nr, [place, PAGE, abi::PROT_NONE, flags, u64::MAX, 0])?;
        if mapped > 0 {
            deputy.raw_call(abi::SYS_MUNMAP, [place, PAGE, 0, 0, 0, 0])?;
        }
        Ok(mapped)
    }

    /// The marks of the guest, which has stopped; those of its areas are named that may be dropped.
    pub fn marks(&self, areas: &mut Vec<Area>) -> io::Result<Marks> {
        if !self.marked.any {
            return Ok(Marks::default());
        }
        let mut marks = Marks::look(self.guest(), areas, self.meta.program.keys)?;
        if !advice::is_known(abi::MADV_GUARD_INSTALL) {
            let guards = self.meta.program.marks.at(Mark::Guarded);
            marks.uncover(areas, &self.meta.program.areas, guards);
        }
        Ok(marks)
    }
}
