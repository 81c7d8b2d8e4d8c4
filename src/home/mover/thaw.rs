//! Thaws a frozen process: restores its memory from its file, and resumes it at home or on a node.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use crate::home::mover::capture::process::Process;
use crate::home::mover::error::MoverError;
use crate::home::mover::freeze::drop_memory;
use crate::home::mover::freeze_guest::{make_idle, settle};
use crate::home::mover::inject::stubs;
use crate::home::mover::job::outcome;
use crate::home::mover::restore::arrival::{Arrival, Vdso};
use crate::home::mover::send_saved::send_saved;
use crate::home::mover::store::guest_file::Memory;
use crate::home::mover::store::park::{self, Parked};
use crate::home::mover::{OutJob, register};
use crate::image::format::error::InvalidImage;
use crate::image::{Meta, store};
use crate::migrate::deputy::{Deputy, StubFrame};
use crate::migrate::fault;
use crate::migrate::source::FRAME_LIMIT;
use crate::sys::process::random;
use crate::sys::{nameless, tracked, unix};
use crate::wire::channel::{INLINE_IN, NO_CALL, Request};
use crate::wire::client::Client;
use crate::wire::control::{Figures, Outcome};
use crate::wire::frame::read_frame;
use crate::wire::refusal::Refusal;

/// Has frozen process `pid` go on; on failure it stays frozen, unless its image cannot be read at all.
pub fn thaw(pid: i32) -> Outcome {
    let (parked, file) = match have(pid) {
        Ok(Some(had)) => had,
        Ok(None) => return Outcome::Done,
        Err(_) if tracked::ends(pid) => return Outcome::Gone,
        Err(error) => return Outcome::Stayed(Refusal::lasting(error)),
    };
    match try_thaw(pid, &parked, file) {
        Ok(()) => Outcome::Done,
        Err(error) if tracked::ends(pid) => {
            log::info!("process {pid} exited while being unfrozen: {error}");
            Outcome::Gone
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracked::say(pid, "\nmosrun: Failed decompressing freeze file\n");
            if let Err(error) = unix::kill(pid, unix::SIGKILL) {
                log::warn!("{pid}: {error}");
            }
            Outcome::Stayed(Refusal::lasting(error))
        }
        Err(error) => {
            tracked::say(pid, "\nmosrun: Re-freezing because un-freeze failed\n");
            Outcome::Stayed(Refusal::lasting(error))
        }
    }
}

/// The process and its image, when no other mover deals with it any more: the warden that started one may have been killed.
pub(super) fn have(pid: i32) -> io::Result<Option<(Parked, File)>> {
    while let Some(parked) = park::parked(pid)? {
        let file = File::from(park::take(pid, parked.fds[0])?);
        nameless::have(&file)?;
        let now = match park::parked(pid)? {
            Some(now) if now.fds == parked.fds => File::from(park::take(pid, now.fds[0])?),
            _ => continue,
        };
        let same = now.metadata()?.ino() == file.metadata()?.ino();
        // To close any descriptor of a file is to let go of it: this one stays.
        std::mem::forget(now);
        if same {
            return Ok(Some((parked, file)));
        }
    }
    Ok(None)
}

fn try_thaw(pid: i32, parked: &Parked, mut file: File) -> io::Result<()> {
    fault::point("thaw.begin")?;
    if park::guest_mb(pid).is_some() {
        return guest_at_home(pid, parked, &file);
    }
    file.rewind()?;
    let mut reader = store::Reader::new(file, store::FROZEN)?;
    let meta: Meta = read_frame(&mut reader, FRAME_LIMIT)?;
    let mut deputies = deputies(pid, parked, &meta)?;
    meta.check()?;
    let mut arrival = Arrival::new(pid, meta, None)?;
    arrival.check_files()?;
    let brought = fault::point("thaw.pages")
        .and_then(|()| arrival.receive(&mut reader))
        .and_then(|()| fault::point("thaw.resume"));
    if let Err(error) = brought {
        if let Err(error) = drop_memory(&mut deputies[0], &arrival.meta) {
            log::info!("process {pid}: {error}");
        }
        return Err(error);
    }
    let end = park::take(pid, parked.fds[1])?;
    arrival.restore(&mut deputies, Vdso::FromImage)?;
    arrival.resume(deputies)?;
    has_left(end)
}

fn guest_at_home(pid: i32, parked: &Parked, file: &File) -> io::Result<()> {
    let (image, memory) = Memory::open(pid, file)?;
    let mut deputies = deputies(pid, parked, &image)?;
    settle(pid, &mut deputies)?;
    let mut arrival = Arrival::new(pid, image, None)?;
    arrival.check_files()?;
    let loaded = fault::point("thaw.pages").and_then(|()| memory.load_into(&mut arrival));
    if loaded.is_err() {
        return loaded.and(make_idle(&arrival.meta, &memory.index, &mut deputies));
    }
    let end = park::take(pid, parked.fds[1])?;
    arrival.restore(&mut deputies, Vdso::Unchanged)?;
    arrival.resume(deputies)?;
    has_left(end)
}

/// Sends a process that `freeze_guest` has frozen to the job's node. If that fails, it stays frozen.
pub(crate) fn on_node(job: &OutJob, warden: &mut UnixStream, client: &mut Client) -> Outcome {
    match try_on_node(job, warden, client) {
        Ok(figures) => Outcome::Moved(figures),
        Err(why) => outcome(job.pid, Err(why), "thawed"),
    }
}

fn try_on_node(
    job: &OutJob,
    warden: &mut UnixStream,
    client: &mut Client,
) -> Result<Figures, Refusal> {
    let (parked, file) = have(job.pid)?.ok_or(Refusal::passing(stubs::AWAY))?;
    let (mut image, memory) = Memory::open(job.pid, &file)?;
    // Its last host has left these in the form that home needs.
    let seat = &image.seat;
    if !job.plugs.is_empty() || !seat.held.is_empty() || seat.looks.iter().any(|it| it.read > 0) {
        return Err(MoverError::ThawsAtHome.into());
    }
    image.journey.nmigs = job.nmigs;
    let process = Process::new(job, &register(client)?);
    let deputies = &mut deputies(job.pid, &parked, &image)?;
    settle(job.pid, deputies)?;
    // An earlier mover may have been killed before it discarded the stale pages of mapped files.
    make_idle(&image, &memory.index, deputies)?;
    deputies.iter_mut().try_for_each(|it| it.set_mask(!0))?;
    let at_home = &memory.index.at_home;
    // The stub closes the file when the new host makes the handover final.
    send_saved(
        &process,
        image.clone(),
        (&memory, at_home),
        deputies,
        warden,
        client,
        |_| Ok(()),
    )
    .inspect_err(|_| drop(make_idle(&image, &memory.index, deputies)))
}

/// Waits until the first thread has given up its channel, and with it all that held the process.
fn has_left(end: OwnedFd) -> io::Result<()> {
    let mut end = UnixStream::from(end);
    let mut byte = [0];
    while end.read(&mut byte)? > 0 {}
    Ok(())
}

/// The threads' deputies, by copies of the ends that the process holds.
pub(super) fn deputies(pid: i32, parked: &Parked, meta: &Meta) -> io::Result<Vec<Deputy>> {
    let ends = &parked.fds[1..];
    if ends.len() != meta.program.threads.len() || meta.program.threads.is_empty() {
        return Err(InvalidImage::ThreadMismatch.into());
    }
    let mut deputies = Vec::with_capacity(ends.len());
    for (thread, end) in meta.program.threads.iter().zip(ends) {
        let mut deputy = Deputy::new(park::take(pid, *end)?, thread.stub, thread.channel_fd);
        synchronize(&mut deputy)?;
        deputies.push(deputy);
    }
    Ok(deputies)
}

/// Makes sure that the next answer is to the next request: who asked before may have ended without waiting for answers.
fn synchronize(deputy: &mut Deputy) -> io::Result<()> {
    let mut mark = [0; 16];
    random(&mut mark)?;
    let request = Request {
        flags: NO_CALL,
        in_len: mark.len() as u64,
        out_ptr: deputy.base + INLINE_IN,
        out_fixed: mark.len() as u64,
        ..Request::default()
    };
    deputy.send(&request, &mark)?;
    loop {
        match deputy.read_frame()? {
            StubFrame::Reply { out, .. } if out == mark => return Ok(()),
            StubFrame::Reply { .. } => {}
            StubFrame::Signal(info) => deputy.signals.push_back(info),
        }
    }
}
