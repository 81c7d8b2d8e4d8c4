//! Freezes a process as it leaves a server, without loading its memory at home. To its host, this is
//! an ordinary return.
//!
//! The process is frozen once it holds its file and channels. If the mover dies earlier, the guest
//! continues. If it dies later, the mover that thaws the process repeats [`settle`].

use std::fs::File;
use std::io;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use serde::{Deserialize, Serialize};

use crate::home::mover::error::MoverError;
use crate::home::mover::freeze::{discard_private, handled_signals};
use crate::home::mover::store::directories::Places;
use crate::home::mover::store::guest_file::{self, Index};
use crate::home::mover::store::park;
use crate::home::mover::{FromMover, return_home};
use crate::image::format::areas;
use crate::image::format::ranges::total;
use crate::image::{Meta, Moment};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::mirror::mirrored_all;
use crate::migrate::error::ProtocolError;
use crate::migrate::incoming::{Incoming, Part};
use crate::migrate::{fault, target};
use crate::sys::{abi, mem, nameless, procfs, stub, unix};
use crate::syscall::Resume;
use crate::wire::channel::{UNDO_LEN, UNDO_LIST};
use crate::wire::client::Client;
use crate::wire::control::{Figures, Frozen};
use crate::wire::frame::write_frame;
use crate::wire::node::{Started, Verdict};

/// It follows [`FreezeJob::ARGUMENT`] on the mover's command line. The connection is fd 4.
#[derive(Serialize, Deserialize)]
pub(crate) struct FreezeJob {
    pub pid: i32,
    pub why: Frozen,
    /// The size of the guest.
    pub bytes: u64,
}

impl FreezeJob {
    pub const ARGUMENT: &str = "freeze";
}

pub(crate) fn run(
    job: &FreezeJob,
    mut conn: TcpStream,
    mut warden: UnixStream,
    mut client: Client,
) -> io::Result<()> {
    let result = freeze(job, &mut conn, &mut warden, &mut client);
    let outcome = return_home::outcome(job.pid, result, &mut conn);
    write_frame(&mut warden, &FromMover::Result(outcome))
}

fn freeze(
    job: &FreezeJob,
    conn: &mut TcpStream,
    warden: &mut UnixStream,
    client: &mut Client,
) -> io::Result<Figures> {
    let port = return_home::check_offer(job.pid, conn, client)?;
    let file = create_file(job, client);
    let refusal = file
        .as_ref()
        .err()
        .map(|it| Verdict::Refuse(it.to_string()));
    write_frame(conn, &refusal.unwrap_or(Verdict::Accept))?;
    let (file, image) = (file?, receive_image(conn)?);
    let index = guest_file::write(&file, &image, conn)?;
    let (mut deputies, cost) = target::take_deputies(conn, client, port, &image.program.threads)?;
    fault::point("freeze.park")?;
    let size = Some(total(&index.all_pages()));
    park::hold(
        job.pid,
        Vec::from_iter(&mut deputies),
        &file,
        (job.why, size),
    )
    .map_err(io::Error::other)?;
    // It is frozen, even if its warden or its host is gone.
    let _ = return_home::report_return(&image, warden);
    let finished = fault::point("freeze.parked")
        .and_then(|()| settle(job.pid, &mut deputies))
        .and_then(|()| fault::point("freeze.drop"))
        .and_then(|()| make_idle(&image, &index, &mut deputies));
    if let Err(error) = finished {
        log::info!("process {}: {error}", job.pid);
    }
    let _ = write_frame(conn, &Started::Yes);
    Ok(cost.figures())
}

/// Returns a locked file in the first directory that has enough space.
fn create_file(job: &FreezeJob, client: &mut Client) -> io::Result<File> {
    fault::point("freeze.file")?;
    // Exceeding RLIMIT_FSIZE then counts as a full disk.
    unix::ignore_file_limit();
    // The pages that are still at home may be unchanged.
    let needed = job.bytes.saturating_sub(procfs::own_bytes(job.pid)?);
    let mut directories = Places::of(job.pid, procfs::status(job.pid)?.uid, client)?;
    while let Some(file) = directories.next()? {
        if nameless::room(&file).is_none_or(|free| free > needed) {
            return nameless::have(&file).map(|()| file);
        }
    }
    Err(MoverError::NoSpaceToFreeze.into())
}

fn receive_image(conn: &mut TcpStream) -> io::Result<Box<Meta>> {
    fault::point("freeze.image")?;
    let Part::Round {
        mut image,
        is_last: true,
    } = Incoming::default().next(conn)?
    else {
        return Err(ProtocolError::UnexpectedPart.into());
    };
    if !image.program.locked.is_empty() {
        return Err(MoverError::LockedMemory.into());
    }
    // Its deadlines refer to this node's clock from now on.
    std::thread::sleep(image.arrived(Moment::now(0)));
    image.program.sent = Moment::now(0);
    // `settle` ends its protection, and a failed thaw may change the VMAs at home.
    (image.journey.way_back, image.journey.home_marks) = (None, None);
    Ok(image)
}

/// Leaves the file as the only way to resume the process: drops its recovery point, and closes the
/// channels of an unfinished handover.
pub(super) fn settle(pid: i32, deputies: &mut [Deputy]) -> io::Result<()> {
    let first = deputies[0].base;
    deputies[0].commit()?;
    mem::write_all(pid, first + stub::UNDO, &[0; 8])?;
    deputies[0].call(abi::SYS_MUNMAP, [first + UNDO_LIST, UNDO_LEN, 0, 0, 0, 0])?;
    for deputy in deputies.iter_mut() {
        deputy.close_handover_fds()?;
    }
    deputies[0].begin_hand_over(first)
}

/// Discards the stale pages, and lets the signals without a handler have their effect.
pub(super) fn make_idle(image: &Meta, index: &Index, deputies: &mut [Deputy]) -> io::Result<()> {
    let program = &image.program;
    let handled = handled_signals(&mirrored_all(&program.actions, program.stub));
    for (deputy, thread) in deputies.iter_mut().zip(&program.threads) {
        deputy.give_up_rseq(thread.rseq)?;
        deputy.set_mask(handled | thread.mask)?;
    }
    // A wait that began at home continues there, and reads its arguments again.
    let mut threads = program.threads.iter();
    let kept = match threads.any(|it| matches!(it.resume, Resume::RestartBlock { .. })) {
        true => &index.all_pages(),
        false => &index.at_home,
    };
    discard_private(
        &mut deputies[0],
        program,
        &areas::areas(image.seat.home.pid)?,
        kept,
    )
}
