//! A guest under construction gets the layout of a later image of the same process: what is the same stays, with its contents.

use std::io;
use std::os::fd::AsFd;

use crate::image::backing::{AtHand, backing_of};
use crate::image::gadget::{Chore, DATA, run_list};
use crate::image::layout::{self, Backed, Plot};
use crate::image::restore::{GuestBuilder, invalid};
use crate::image::{FileArea, Program, areas};
use crate::sys::mem;

const SYS_MPROTECT: u64 = 10;
const SYS_MUNMAP: u64 = 11;
const SYS_RECVMSG: u64 = 47;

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
        let unmap = changes.unmap.iter().map(|(start, end)| {
            Chore::must(
                "clear memory",
                SYS_MUNMAP,
                [*start, end - start, 0, 0, 0, 0],
            )
        });
        let mut calls: Vec<Chore> = unmap.collect();
        calls.extend(changes.map.iter().map(|place| self.mapping(place)));
        calls.extend(changes.protect.iter().map(accessible));
        self.kept = changes.kept;
        self.places = places;
        self.huge.clone_from(&program.huge);
        calls.extend(self.advice());
        let stub = self.stub;
        run_list(self.injector()?, stub, &calls)?;
        match last {
            true => self.set_state(program),
            false => Ok(()),
        }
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
            return Err(invalid("a file did not get into the guest"));
        }
        Ok(self.files.add(file, backing, there))
    }
}

fn accessible(place: &Plot) -> Chore {
    let (len, prot) = (place.end - place.start, u64::from(place.first_prot()));
    let args = [place.start, len, prot, 0, 0, 0];
    Chore::must("protect memory", SYS_MPROTECT, args)
}
