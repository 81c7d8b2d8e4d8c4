//! A young process leaves for a place where a guest has ended. It is stopped and captured as any other. But nothing is sent: its image is left in its stub,
//! and its warden gives it the channel to that place, whose host fetches what it lacks.

use std::os::unix::net::UnixStream;

use crate::home::mover::capture::complete;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::seize::{self, Held};
use crate::home::mover::shared::Views;
use crate::home::mover::stubs;
use crate::home::mover::{FromMover, OutJob};
use crate::image::HomeId;
use crate::image::digest::Key;
use crate::image::young::Young;
use crate::migrate::fault;
use crate::migrate::mirror::mirrored_all;
use crate::sys::errno::is_cut;
use crate::sys::mem;
use crate::wire::channel::{PLACES, STUB_SIZE};
use crate::wire::cpu::Cpu;
use crate::wire::ctl::{MOVES_IN, SUCCESSOR_AT};
use crate::wire::frame::{LIMIT, read_frame, to_frame, write_frame};
use crate::wire::refusal::Refusal;

/// Whether it has left. If not, it runs on, and needs a host of its own.
pub(super) fn move_in(
    job: &OutJob,
    whose: (HomeId, Cpu),
    warden: &mut UnixStream,
) -> Result<bool, Refusal> {
    write_frame(warden, &FromMover::Key)?;
    let key: Key = read_frame(warden, LIMIT)?;
    stubs::must_be_here(job.pid)?;
    let (lost, begun) = (stubs::lost(job.node), Begun::default());
    let Held {
        mut threads,
        mut areas,
    } = seize::seize(job.pid, Vec::new(), job.filters, warden, &lost, begun)?;
    Views::default().lease(job.pid, &mut areas, warden)?;
    let mut meta = complete(job, whose, &mut threads, areas, None)?;
    meta.program.fit_frames(job.pid, true)?;
    meta.program.fit_state()?;
    let (stub, actions) = (meta.program.stub, meta.program.actions.clone());
    let image = Young::of(job.pid, meta, key)?.map(|young| to_frame(&young));
    let fits =
        |image: &Vec<u8>| stub == PLACES[0] && SUCCESSOR_AT + image.len() as u64 <= STUB_SIZE;
    if let Some(image) = image.filter(fits) {
        let deputy = &mut threads[0].deputy;
        deputy.set_actions(&mirrored_all(&actions, stub))?;
        mem::write_all(job.pid, stub + SUCCESSOR_AT, &image)?;
        fault::point("young.ready")?;
        let about = (image.len() as u64) << 32 | deputy.channel_fd as u64;
        match deputy.ask_warden(MOVES_IN, 0, about) {
            // The answer has gone by the other channel.
            Err(error) if is_cut(&error) => return Ok(true),
            answer => log::info!(
                "process {} was not placed on an idle host: {answer:?}",
                job.pid
            ),
        }
    }
    drop(threads);
    write_frame(warden, &FromMover::RunsOn(job.pid))?;
    Ok(false)
}
