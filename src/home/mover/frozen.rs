//! Lends the memory of a frozen process to a checkpoint. The process stays frozen, even if the mover dies.

use std::fs::File;
use std::io::{self, Seek};

use crate::home::mover::capture::paused::Paused;
use crate::home::mover::capture::seize::{Held, HeldThread};
use crate::home::mover::freeze::discard_private;
use crate::home::mover::freeze_guest::{make_idle, settle};
use crate::home::mover::inject::stubs;
use crate::home::mover::restore::arrival::{Arrival, Vdso};
use crate::home::mover::store::guest_file::Memory;
use crate::home::mover::store::park;
use crate::home::mover::thaw::{deputies, have};
use crate::image::format::areas;
use crate::image::{Meta, Thread, store};
use crate::migrate::deputy::Deputy;
use crate::migrate::source::FRAME_LIMIT;
use crate::sys::procfs;
use crate::wire::frame::read_frame;
use crate::wire::refusal::Refusal;

/// A frozen process that no other mover can thaw while this exists.
pub(in crate::home) struct FrozenProcess {
    pid: i32,
    file: File,
    /// It was frozen as it left a server.
    is_guest: bool,
    pub image: Meta,
    /// The fds with which it holds its file and its channels.
    pub fds: Vec<i32>,
}

impl FrozenProcess {
    /// Also returns its threads. `None` if it is not frozen.
    pub fn take(pid: i32) -> Result<Option<(FrozenProcess, Paused)>, Refusal> {
        let Some((parked, file)) = have(pid)? else {
            return Ok(None);
        };
        let is_guest = park::guest_mb(pid).is_some();
        let image = match is_guest {
            true => Memory::open(pid, &file)?.0,
            false => open_image(&file)?.0,
        };
        let mut deputies = deputies(pid, &parked, &image)?;
        if is_guest {
            settle(pid, &mut deputies)?;
        }
        let mut threads = paused(pid, &image, deputies)?;
        let fds = parked.fds.iter().map(|fd| *fd as i32).collect();
        let process = FrozenProcess {
            pid,
            file,
            is_guest,
            image,
            fds,
        };
        if !process.image.seat.held.is_empty() {
            // These fds show its shared memory, which is stale or empty until it has been loaded.
            process.with_memory(&mut threads, |_| Ok(()))?;
        }
        Ok(Some((process, threads)))
    }

    /// What those fds and its channels refer to, as `/proc` names it.
    pub fn own_files(&self) -> Vec<String> {
        let channels = self.image.program.threads.iter().map(|it| it.channel_fd);
        let fds = channels.chain(self.fds.iter().copied());
        fds.flat_map(|fd| procfs::descriptor(self.pid, fd))
            .collect()
    }

    /// Calls `read` while the process has its memory. Only shared memory stays loaded afterwards.
    pub fn with_memory<T>(
        &self,
        threads: &mut Paused,
        read: impl FnOnce(&mut Paused) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let loaded = self.with_deputies(threads, |it| self.load(it));
        let result = loaded.map_err(Refusal::from).and_then(|()| read(threads));
        let unloaded = self.with_deputies(threads, |it| self.unload(it));
        result.and_then(|it| Ok(unloaded.map(|()| it)?))
    }

    /// `change` may alter the mappings.
    fn with_deputies(
        &self,
        threads: &mut Paused,
        change: impl FnOnce(&mut [Deputy]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut deputies = threads.take_deputies();
        let result = change(&mut deputies);
        *threads = paused(self.pid, &self.image, deputies)?;
        result
    }

    fn load(&self, deputies: &mut [Deputy]) -> io::Result<()> {
        let mut arrival = Arrival::new(self.pid, self.image.clone(), None)?;
        arrival.check_files()?;
        if self.is_guest {
            Memory::open(self.pid, &self.file)?
                .1
                .load_into(&mut arrival)?;
            arrival.restore(deputies, Vdso::Unchanged)
        } else {
            arrival.receive(&mut open_image(&self.file)?.1)?;
            arrival.restore(deputies, Vdso::FromImage)
        }
    }

    fn unload(&self, deputies: &mut [Deputy]) -> io::Result<()> {
        let program = &self.image.program;
        match self.is_guest {
            true => make_idle(
                &self.image,
                &Memory::open(self.pid, &self.file)?.1.index,
                deputies,
            ),
            false => discard_private(&mut deputies[0], program, &program.areas, &[]),
        }
    }
}

fn open_image(mut file: &File) -> io::Result<(Meta, store::Reader<&File>)> {
    file.rewind()?;
    let mut reader = store::Reader::new(file, store::FROZEN)?;
    let image: Meta = read_frame(&mut reader, FRAME_LIMIT)?;
    image.check().map(|()| (image, reader))
}

fn paused(pid: i32, image: &Meta, deputies: Vec<Deputy>) -> io::Result<Paused> {
    let hold = |(deputy, thread): (Deputy, &Thread)| HeldThread {
        deputy,
        thread: thread.clone(),
    };
    let threads = deputies.into_iter().zip(&image.program.threads).map(hold);
    let mut areas = areas::areas(pid)?;
    stubs::mark_ours(image.program.stub, &mut areas).map_err(io::Error::other)?;
    let threads = threads.collect();
    let mut paused = Paused::new(pid, Held { threads, areas });
    paused.disown();
    Ok(paused)
}
