//! A guest under construction gets the layout of a later image of the same process: what is the same stays, with its contents.

use std::io;
use std::os::fd::AsFd;

use crate::image::format::error::InvalidImage;
use crate::image::format::gadget::{Chore, DATA, run_list};
use crate::image::format::{areas, ranges};
use crate::image::restore::GuestBuilder;
use crate::image::restore::backing::{AtHand, backing_of};
use crate::image::transfer::layout::{self, Backed, Plot};
use crate::image::{FileArea, Kind, Program};
use crate::sys::mem;
use crate::sys::pagemap::{Pagemap, Want};

const SYS_MPROTECT: u64 = 10;
const SYS_MUNMAP: u64 = 11;
const SYS_RECVMSG: u64 = 47;
/// Bytes that are copied at most, each time, to make areas whole.
const MOST_COPIED: u64 = 16 << 20;

impl GuestBuilder {
    /// Takes the layout of another image, and with `last` all else of it too.
    ///
    /// # Errors
    ///
    /// As for `create`: the guest is of no use any more.
    pub fn adopt(&mut self, program: &Program, last: bool, ready: &AtHand) -> io::Result<()> {
        let mut places = layout::places(program)?;
        let files = areas::files(&program.areas);
        let mut numbers = Vec::with_capacity(files.len());
        for file in files {
            let number = match self.files.of(&file) {
                Some(number) => number,
                None => self.add_file(file, ready)?,
            };
            numbers.push(number);
        }
        for backed in places.iter_mut().filter_map(|place| place.file.as_mut()) {
            *backed = Backed {
                file: numbers[backed.file],
                ..*backed
            };
        }
        let changes = layout::changes(&self.places, &places);
        let mut calls: Vec<Chore> = changes.unmap.iter().map(unmapping).collect();
        calls.extend(changes.map.iter().map(|place| self.mapping(place)));
        calls.extend(changes.protect.iter().map(accessible));
        self.kept = changes.kept;
        let is_other = places != self.places;
        self.places = places;
        self.huge.clone_from(&program.huge);
        calls.extend(self.advice());
        let stub = self.stub;
        run_list(self.injector()?, stub, &calls)?;
        // Untouched, they become one with the watched memory beside them.
        for place in &changes.map {
            self.watch_place(place);
        }
        if is_other {
            self.join()?;
        }
        match last {
            true => self.set_state(program),
            false => Ok(()),
        }
    }

    /// What is one area of the program must be one here, or its `mremap` fails. The kernel keeps pieces apart that have got their first contents apart:
    /// such an area is mapped anew.
    fn join(&mut self) -> io::Result<()> {
        let there = areas::areas(self.pid())?;
        let is_divided = |place: &&Plot| {
            let first = there.partition_point(|area| area.end <= place.start);
            let ends_early = there.get(first).is_some_and(|area| area.end < place.end);
            ends_early && place.kind == Kind::Normal && place.is_anonymous()
        };
        let divided: Vec<Plot> = self.places.iter().filter(is_divided).cloned().collect();
        let mut left = MOST_COPIED;
        for place in divided {
            let map = Pagemap::open(self.pid())?;
            let contents = map.ranges(place.start, place.end, Want::Contents)?;
            if let Some(rest) = left.checked_sub(ranges::total(&contents)) {
                left = rest;
                self.map_anew(&place, &contents)?;
            } else if self.has_inherited(&place) {
                // The kernel never merges a forked VMA with a new one.
                self.map_anew(&place, &contents)?;
            }
        }
        Ok(())
    }

    fn map_anew(&mut self, place: &Plot, contents: &[ranges::Range]) -> io::Result<()> {
        let mut copies = Vec::with_capacity(contents.len());
        for (start, end) in contents {
            let mut bytes = vec![0; (end - start) as usize];
            self.forced.read_exact(*start, &mut bytes)?;
            copies.push((*start, bytes));
        }
        let mut calls = vec![unmapping(&(place.start, place.end)), self.mapping(place)];
        calls.extend(self.advice());
        let stub = self.stub;
        run_list(self.injector()?, stub, &calls)?;
        self.watch_place(place);
        let mut copies = copies.iter();
        copies.try_for_each(|(start, bytes)| self.forced.write_all(*start, bytes))
    }

    /// Makes a file that the process has mapped since it was begun, and gives it to the guest.
    fn add_file(&mut self, file: FileArea, ready: &AtHand) -> io::Result<usize> {
        const VECTOR: u64 = 56;
        const BYTE: u64 = 72;
        const CONTROL: u64 = 80;
        // Length, level and type, descriptor; and what fills the last word.
        const CONTROL_LEN: usize = 24;
        let backing = backing_of(&file, ready)?;
        self.gate.put(backing.as_fd())?;
        let base = self.stub + DATA;
        let message = [
            0,
            0,
            base + VECTOR,
            1,
            base + CONTROL,
            CONTROL_LEN as u64,
            0,
        ];
        let words = message.into_iter().chain([base + BYTE, 1]);
        let bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        let pid = self.pid();
        mem::write_all(pid, base, &bytes)?;
        let args = [self.gate.inner() as u64, base, 0, 0, 0, 0];
        let call = [Chore::must("receive a file", SYS_RECVMSG, args)];
        let stub = self.stub;
        run_list(self.injector()?, stub, &call)?;
        let mut control = [0; CONTROL_LEN];
        mem::read_exact(pid, base + CONTROL, &mut control)?;
        let there = i32::from_le_bytes(control[16..20].try_into().expect("four bytes"));
        if control[0] != 20 {
            return Err(InvalidImage::FdNotPassed.into());
        }
        Ok(self.files.add(file, backing, there))
    }
}

fn unmapping((start, end): &ranges::Range) -> Chore {
    let args = [*start, end - start, 0, 0, 0, 0];
    Chore::must("clear memory", SYS_MUNMAP, args)
}

fn accessible(place: &Plot) -> Chore {
    let (len, prot) = (place.end - place.start, u64::from(place.first_prot()));
    let args = [place.start, len, prot, 0, 0, 0];
    Chore::must("protect memory", SYS_MPROTECT, args)
}
